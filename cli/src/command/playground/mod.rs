//! A local playground cluster: `caskd` processes on loopback, stopped at the end.
//!
//! The directory holds `playground.json` (ports), `cluster.secret`, and the data directory and log of each
//! node. A temporary directory is removed at the end; one named with `--keep` stays and starts again with the
//! same ports. With the dashboard the cluster gets sample keys, a history and a load. Without it the cluster
//! stays as `caskd` starts it, because scripts count on that; the user kills and adds nodes by hand.

mod ask;
mod caskd;
mod console;
mod director;
mod failover;
mod fleet;
mod flush;
mod folder;
mod ledger;
mod load;
mod process;
mod samples;

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use self::ask::CHECK_EVERY;
use self::fleet::Fleet;
use self::folder::{Folder, Plan};
use self::ledger::Counts;
use self::process::NodeProcess;
use crate::args::PlaygroundArgs;
use crate::exit::Exit;
use crate::output::Output;

/// Starts the cluster, shows the dashboard or waits for a signal, and stops the cluster.
pub(crate) async fn run(args: &PlaygroundArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let has_dashboard = out.is_terminal && !out.json && !args.no_dashboard;
    let caskd = caskd::find()?;
    let folder = Folder::open(args.keep.as_deref())?;
    let plan = folder.plan(args.nodes, args.ip)?;
    let mut stop = Stop::new()?;
    let mut fleet = Fleet::new(caskd, folder, plan, has_dashboard, args);
    let result = play(&mut fleet, has_dashboard, out, &mut stop).await;
    // A user who leaves the dashboard need not wait for a hand-over of data that are deleted next.
    if fleet.folder.is_kept() || !has_dashboard {
        // A second signal kills the nodes at once.
        tokio::select! {
            () = fleet.stop() => {}
            () = stop.wait() => {}
        }
    }
    fleet.kill().await;
    result.map(|()| Exit::Done)
}

async fn play(
    fleet: &mut Fleet,
    has_dashboard: bool,
    out: &mut Output,
    stop: &mut Stop,
) -> anyhow::Result<()> {
    let began = Instant::now();
    if has_dashboard {
        show_step(out, &format!("starting the nodes in {}", fleet.folder.path().display()))?;
    }
    tokio::select! {
        started = start(fleet, has_dashboard, out) => started?,
        () = stop.wait() => return Ok(()),
    }
    let counts = if has_dashboard {
        director::run(fleet).await.map(Some)
    } else {
        print_started(out, fleet, began.elapsed())?;
        watch(&mut fleet.nodes, stop).await;
        Ok(None)
    };
    // `stop` received the signal that ended the dashboard too: discard it, so that it does not count as the
    // second.
    stop.forget().await;
    report_ended(&mut fleet.nodes);
    if let Some(Counts { acknowledged, checked, lost, .. }) = counts? {
        out.line(&format!("writes: {acknowledged} acknowledged, {checked} read back, {lost} lost"))?;
    }
    if !out.json {
        let kept = if fleet.folder.is_kept() { "; the directory stays" } else { "" };
        out.line(&format!("stopping the nodes{kept}"))?;
    }
    Ok(out.flush()?)
}

/// Starts the nodes, and prepares them for the dashboard.
async fn start(fleet: &mut Fleet, has_dashboard: bool, out: &mut Output) -> anyhow::Result<()> {
    fleet.start().await?;
    fleet.check_together().await?;
    if !has_dashboard {
        return Ok(());
    }
    show_step(out, "waiting until every partition has its copies")?;
    fleet.settle().await;
    // Only once, so that a sample which the user has deleted stays deleted.
    if !fleet.plan.has_samples {
        show_step(out, "writing the sample data")?;
        fleet.begin_history().await.context("cannot turn the history on; --no-dashboard starts without")?;
        samples::write(fleet.plan.first_addr()).await?;
        fleet.plan.has_samples = true;
        fleet.folder.store(&fleet.plan)?;
    }
    Ok(())
}

fn show_step(out: &mut Output, step: &str) -> io::Result<()> {
    out.line(step)?;
    out.flush()
}

/// Waits for a signal, and reports nodes that end meanwhile.
async fn watch(nodes: &mut [NodeProcess], stop: &mut Stop) {
    loop {
        tokio::select! {
            () = stop.wait() => return,
            () = tokio::time::sleep(CHECK_EVERY) => {}
        }
        report_ended(nodes);
    }
}

/// Reports nodes that have ended since the last call, on standard error because programs read standard
/// output.
fn report_ended(nodes: &mut [NodeProcess]) {
    for death in nodes.iter_mut().filter_map(NodeProcess::death) {
        // A closed standard error must not stop the other nodes.
        let _ = writeln!(io::stderr(), "{death}");
    }
}

/// Prints the addresses of the cluster and commands to try.
fn print_started(out: &mut Output, fleet: &Fleet, took: Duration) -> anyhow::Result<()> {
    let Fleet { plan, folder, nodes, .. } = fleet;
    let pids: Vec<u32> = nodes.iter().map(NodeProcess::pid).collect();
    let join = fleet.join_command()?;
    if out.json {
        let nodes: Vec<_> = plan
            .nodes
            .iter()
            .zip(&pids)
            .map(|(node, pid)| json!({ "name": node.name, "pid": pid, "resp": node.resp, "peer": node.peer }))
            .collect();
        let line = json!({ "dir": folder.path().display().to_string(), "nodes": nodes, "join": join });
        out.line(&line.to_string())?;
    } else {
        out.line(&format!(
            "{} nodes serve after {:.1} s, in {}",
            plan.nodes.len(),
            took.as_secs_f64(),
            folder.path().display()
        ))?;
        for (node, pid) in plan.nodes.iter().zip(&pids) {
            out.line(&format!("  {:<7} {:<21} pid {pid}", node.name, node.resp))?;
        }
        out.line(&hints(plan, &pids, &join))?;
    }
    out.flush()?;
    Ok(())
}

fn hints(plan: &Plan, pids: &[u32], join: &str) -> String {
    let first = plan.first_addr();
    let (redis_cli, _) = plan.clients();
    let victim = pids.last().copied().unwrap_or_default();
    format!(
        "try:\n\
         \x20 {redis_cli} set hello world\n\
         \x20 caskctl --addr {first} status\n\
         \x20 caskctl --addr {first} bench -t RW -n 10000\n\
         \x20 caskctl --addr {first} top\n\
         kill a node:\n\
         \x20 kill -9 {victim}\n\
         add a node:\n\
         \x20 {join}\n\
         Ctrl-C stops the cluster."
    )
}

/// Receiver of SIGINT, SIGTERM and SIGHUP (the terminal was closed).
struct Stop {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    hangup: tokio::signal::unix::Signal,
}

impl Stop {
    fn new() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Discards signals received so far.
    async fn forget(&mut self) {
        while tokio::time::timeout(Duration::ZERO, self.wait()).await.is_ok() {}
    }

    async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hangup.recv() => {}
        }
    }
}

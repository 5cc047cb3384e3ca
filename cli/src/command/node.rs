//! `node` and `logs`: operations on one node, and its log.

mod can_stop;

use anyhow::bail;
use caskade_api::{Accepted, MemberStatus, PartitionView, RingView, Task, WorkAnswer, advice, escape};
use caskade_client::units;
use redis::cmd;

use crate::args::{LogsArgs, NodeCommand, WorkArgs};
use crate::client::{Addr, Client, ClientError};
use crate::exit::Exit;
use crate::members;
use crate::output::{Output, count};
use crate::waiting::{self, Present};

/// Runs one command of `caskctl node`.
pub(crate) async fn run(addr: &Addr, command: &NodeCommand, out: &mut Output) -> anyhow::Result<Exit> {
    match command {
        NodeCommand::CanStop { node } => return can_stop::run(addr, node, out).await,
        NodeCommand::Rebuild { node, wait } => {
            accept(addr, "CASK.REBUILD", node, out).await?;
            if wait.wait {
                waiting::with_progress(async || rebuilt(addr).await).await?;
            }
        }
        NodeCommand::Drain { node, wait } => {
            let id = accept(addr, "CASK.DRAIN", node, out).await?;
            if wait.wait {
                waiting::with_progress(async || drained(addr, &id).await).await?;
            }
        }
        NodeCommand::Undrain { node } => drop(accept(addr, "CASK.UNDRAIN", node, out).await?),
        NodeCommand::Merge(args) => work(addr, "merge", "compaction", args, out).await?,
        NodeCommand::Scrub(args) => work(addr, "scrub", "scrub", args, out).await?,
        NodeCommand::Repair(args) => work(addr, "repair", "repair", args, out).await?,
    }
    Ok(Exit::Done)
}

/// Sends a command about a node to the node at `addr`, which commits a change. Returns the id of the node, or
/// the end of it.
async fn accept(addr: &Addr, command: &str, node: &str, out: &mut Output) -> anyhow::Result<String> {
    let mut client = Client::connect(addr).await?;
    let mut id = node.to_owned();
    members::replace_by_id(&members::names(&mut client).await, &mut id)?;
    let json = client.question(cmd(command).arg(&id)).await?;
    let text = if out.json { json } else { client.read::<Accepted>(&json)?.message };
    out.line(&text)?;
    out.flush()?;
    Ok(id)
}

/// Returns whether all partitions have their copies again.
async fn rebuilt(addr: &Addr) -> Result<Present, ClientError> {
    let status = members::status(&mut Client::connect(addr).await?).await?;
    let left = u64::from(status.partitions_under_replicated);
    let with_data = || status.members.iter().filter(|member| member.weight > 0 && !member.waiting);
    let wanted = with_data().count().min(status.replication_factor.into());
    let lacks_node = with_data().filter(|member| member.state == "up").count() < wanted;
    let remedy = match left {
        0 => "",
        _ if lacks_node => {
            "no node is left to take it; start or replace the node, as `caskctl doctor` describes"
        }
        _ if status.partitions_unavailable > 0 => advice::REGAIN_PRIMARIES,
        _ => "",
    };
    let text = match left {
        0 => "all partitions have their copies".to_owned(),
        _ => format!("{} partitions lack a copy", count(left)),
    };
    let is_stuck = !remedy.is_empty();
    Ok(Present { holds: left == 0, text, left, remedy: remedy.to_owned(), is_stuck, ..Present::default() })
}

/// Returns whether a node is primary of nothing.
async fn drained(addr: &Addr, node: &str) -> Result<Present, ClientError> {
    let mut client = Client::connect(addr).await?;
    let ring = client.question(&cmd("CASK.RING")).await?;
    let (ring, status): (RingView, _) = (client.read(&ring)?, members::names(&mut client).await);
    let Some((at, share)) = ring.shares.iter().enumerate().find(|(_, share)| share.id.ends_with(node)) else {
        return Ok(Present {
            holds: true,
            text: format!("node {node} is not a member"),
            ..Present::default()
        });
    };
    let can_succeed = |other: &usize| {
        let is_it =
            |member: &MemberStatus| ring.shares.get(*other).is_some_and(|share| share.id == member.id);
        *other != at && !status.members.iter().any(|member| member.draining && is_it(member))
    };
    let is_own = |partition: &&PartitionView| partition.replicas.first().is_some_and(|(of, _)| *of == at);
    let mut own = ring.partitions.iter().filter(is_own);
    let left = u64::from(share.primaries);
    let is_stuck = left > 0 && !own.any(|partition| partition.target.iter().any(can_succeed));
    let name = status.name_of(&share.id);
    let text = format!("node {name} is primary of {} partitions", count(left));
    let remedy = format!(
        "no other node can take them; add a node, or end this with `caskctl node undrain {}`",
        advice::quoted(name)
    );
    Ok(Present { holds: left == 0, text, left, remedy, is_stuck, ..Present::default() })
}

/// Asks a node about background work, and begins it with `--now`. Commands name the work by `kind`, and
/// sentences by `noun`.
async fn work(addr: &Addr, kind: &str, noun: &str, args: &WorkArgs, out: &mut Output) -> anyhow::Result<()> {
    if args.wait.wait && !args.now {
        bail!("--wait needs --now: without it nothing begins");
    }
    let node = members::named(addr, &args.node).await?;
    let mut client = Client::connect(&node).await?;
    let mut asked = cmd("CASK.WORK");
    asked.arg(kind);
    let mut begin = asked.clone();
    if args.now {
        begin.arg("NOW");
    }
    let json = client.question(&begin).await?;
    let answer: WorkAnswer = client.read(&json)?;
    let text = match (answer.begun, answer.running) {
        (true, _) => format!("the {noun} has begun; `caskctl tasks` shows it while it runs"),
        (false, true) => format!("a {noun} is running already: {}", progress(noun, answer.task.as_ref())),
        (false, false) => {
            let name = &args.node;
            format!("{}.\nto begin it now: caskctl node {kind} {name} --now", answer.message)
        }
    };
    out.line(if out.json { &json } else { &text })?;
    out.flush()?;
    if args.wait.wait {
        let ended = async || {
            let json = Client::connect(&node).await?.question(&asked).await?;
            let answer: WorkAnswer = client.read(&json)?;
            if !answer.running {
                return Ok(Present {
                    holds: true,
                    text: format!("the {noun} has ended"),
                    ..Present::default()
                });
            }
            let task = answer.task.as_ref();
            let left = task.map_or(0, |task| match task.partitions_total {
                0 => task.bytes_total.saturating_sub(task.bytes_done),
                total => total.saturating_sub(task.partitions_done).into(),
            });
            Ok(Present { text: progress(noun, task), left, ..Present::default() })
        };
        waiting::with_progress(ended).await?;
    }
    Ok(())
}

fn progress(noun: &str, task: Option<&Task>) -> String {
    match task {
        Some(task) if task.partitions_total > 0 => {
            format!("{noun}: {} of {} partitions", task.partitions_done, task.partitions_total)
        }
        Some(task) => {
            let [done, total] = [task.bytes_done, task.bytes_total].map(|bytes| units::bytes(bytes as f64));
            format!("{noun}: {done} of {total}")
        }
        None => format!("{noun}: about to begin or to end"),
    }
}

/// Runs `caskctl logs`.
pub(crate) async fn logs(addr: &Addr, args: &LogsArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let mut client = Client::connect(&members::named(addr, &args.node).await?).await?;
    let json = client.question(cmd("CASK.LOGS").arg(args.max)).await?;
    if out.json {
        out.line(&json)?;
    } else {
        client.read::<Vec<String>>(&json)?.iter().try_for_each(|line| out.line(&escape::line(line)))?;
    }
    out.flush()?;
    Ok(Exit::Done)
}

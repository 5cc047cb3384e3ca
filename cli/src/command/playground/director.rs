//! The playground behind the dashboard: performs its requests, and explains in one line what happens.
//!
//! No request waits for a node, so the panel stays current whichever nodes are dead.

use std::sync::Arc;
use std::time::{Duration, Instant};

use caskade_api::escape;
use caskade_tui::Options;
use caskade_tui::playground::{Controls, Panel, PanelNode, Request, Verdict};
use caskade_tui::theme::Level;
use tokio::sync::{Mutex, MutexGuard, mpsc, watch};
use tokio::task::JoinHandle;

use super::ask::CHECK_EVERY;
use super::console::Console;
use super::failover::Outage;
use super::fleet::Fleet;
use super::flush::flush_and_undo;
use super::ledger::Counts;
use super::load::{self, Demand, Recovery, Report};
use super::samples;
use crate::args::PlaygroundArgs;
use crate::output::note;

/// Steps of the load, in writes a second.
const LOADS: [u32; 6] = [0, 10, 50, 200, 1000, 2500];
/// Index of the load at the start.
const FIRST_LOAD: usize = 2;
/// Requests that wait at one time.
const REQUESTS_MAX: usize = 16;
/// Time for which the panel shows one piece of news or one tip.
const NOTICE_FOR: Duration = Duration::from_secs(12);

/// Shows the dashboard, with a load on the cluster, until the user leaves it. Returns the load's totals.
pub(super) async fn run(fleet: &mut Fleet) -> anyhow::Result<Counts> {
    let options = Options::from(fleet.plan.addrs().as_str());
    let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
    let (demands, demanded) = watch::channel(Demand::default());
    let (reports, reported) = watch::channel(Report::default());
    let mut director = Director {
        fleet,
        load: FIRST_LOAD,
        report: Report::default(),
        dead: Vec::new(),
        starting: Vec::new(),
        news: None,
        began: Instant::now(),
        console: Console::default(),
        verdict: watch::Sender::default(),
        killed_at: None,
        outage: None,
        flush: None,
        pause: Arc::default(),
    };
    let (panels, panel) = watch::channel(director.panel());
    // A task of its own, so that drawing does not slow the load down.
    let load = tokio::spawn(load::run(demanded, reports, Arc::clone(&director.pause)));
    let shown = tokio::select! {
        shown = caskade_tui::playground::run(options, Controls { panel, requests }) => shown,
        never = director.direct(inbox, &reported, &demands, &panels) => match never {},
    };
    load.abort();
    director.finish().await;
    let counts = reported.borrow().counts.clone();
    shown.map(|()| counts)
}

struct Director<'a> {
    fleet: &'a mut Fleet,
    /// Index into [`LOADS`].
    load: usize,
    report: Report,
    /// Indexes of the nodes that were killed or have ended, the newest last.
    dead: Vec<usize>,
    /// Indexes of the nodes that were started and do not serve yet.
    starting: Vec<usize>,
    /// The last event or answer to a request, and its time.
    news: Option<(String, Instant)>,
    began: Instant,
    console: Console,
    /// Progress or result of the last kill or flush.
    verdict: watch::Sender<Option<Verdict>>,
    /// Time of the newest kill.
    killed_at: Option<Instant>,
    outage: Option<Outage>,
    /// The task of the last flush and its undo.
    flush: Option<JoinHandle<()>>,
    /// The lock that stops the load, which would count the flushed keys as lost.
    pause: Arc<Mutex<()>>,
}

impl Director<'_> {
    async fn direct(
        &mut self,
        mut inbox: mpsc::Receiver<Request>,
        reports: &watch::Receiver<Report>,
        demands: &watch::Sender<Demand>,
        panels: &watch::Sender<Panel>,
    ) -> ! {
        loop {
            let report = reports.borrow().clone();
            self.observe(report);
            demands.send_replace(self.demand());
            let panel = self.panel();
            if *panels.borrow() != panel {
                panels.send_replace(panel);
            }
            tokio::select! {
                Some(request) = inbox.recv() => self.perform(request).await,
                () = tokio::time::sleep(CHECK_EVERY) => {}
            }
        }
    }

    /// Performs a request, and announces its outcome. The prompt and the verdict show their own.
    async fn perform(&mut self, request: Request) {
        let outcome: anyhow::Result<String> = match request {
            Request::Run(line) => return self.console.run(&line, &self.demand().addrs).await,
            Request::Interrupt => return self.console.interrupt(),
            Request::MoreLoad => Ok(self.set_load((self.load + 1).min(LOADS.len() - 1))),
            Request::LessLoad => Ok(self.set_load(self.load.saturating_sub(1))),
            Request::ReviveNode => self.revive(),
            _ if self.is_flushing() => Ok("wait until the flush is undone".to_owned()),
            Request::AddNode => self.add(),
            Request::KillNode { client_addr } => Ok(self.kill(&client_addr).await),
            Request::FlushAndUndo => Ok(self.begin_flush()),
        };
        self.announce(outcome.unwrap_or_else(|error| format!("{error:#}")));
    }

    fn is_flushing(&self) -> bool {
        self.flush.as_ref().is_some_and(|flush| !flush.is_finished())
    }

    fn begin_flush(&mut self) -> String {
        if self.fleet.folder.is_kept() {
            return "nothing flushed: --keep may hold your data; try F without it".to_owned();
        }
        if self.outage.is_some() {
            return "nothing flushed: wait until every key serves again".to_owned();
        }
        let addrs: Vec<String> = self.demand().addrs;
        let verdict: watch::Sender<Option<Verdict>> = self.verdict.clone();
        let pause: Arc<Mutex<()>> = Arc::clone(&self.pause);
        self.flush = Some(tokio::spawn(async move {
            let _paused: MutexGuard<'_, ()> = pause.lock().await;
            let show = |text: String| drop(verdict.send_replace(Some(Verdict { level: Level::Busy, text })));
            verdict.send_replace(Some(flush_and_undo(&addrs, show).await));
        }));
        "F runs FLUSHALL, then: caskctl restore --prefix '' --at TIME --yes".to_owned()
    }

    /// Ends a running undo, and prints the last verdict in full.
    async fn finish(mut self) {
        if let Some(flush) = self.flush.take() {
            flush.abort();
            let _ = flush.await;
        }
        if let Some(verdict) = self.verdict.borrow().as_ref().filter(|verdict| verdict.level != Level::Busy) {
            note(&verdict.text);
        }
    }

    fn add(&mut self) -> anyhow::Result<String> {
        if self.fleet.nodes.len() >= usize::from(PlaygroundArgs::NODES_MAX) {
            return Ok(format!("no node added: a playground has at most {}", PlaygroundArgs::NODES_MAX));
        }
        if self.lost_majority().is_some() {
            return Ok("no node added: only a majority could admit it".to_owned());
        }
        let index = self.fleet.add()?;
        self.starting.push(index);
        Ok(format!("{} starts and asks to join", self.name(index)))
    }

    async fn kill(&mut self, addr: &str) -> String {
        let Some(index) = self.fleet.plan.nodes.iter().position(|node| node.resp == addr) else {
            return format!("the playground did not start {addr}, and does not kill it");
        };
        if self.dead.contains(&index) {
            return format!("{} is dead already; B brings a node back", self.name(index));
        }
        let began: Instant = *self.killed_at.insert(Instant::now());
        self.outage.get_or_insert(Outage { began, had_restart: false });
        self.fleet.nodes[index].crash().await;
        self.starting.retain(|other| *other != index);
        self.dead.push(index);
        format!("killed {} with SIGKILL; B brings it back", self.name(index))
    }

    /// Starts the node that died last: it may have writes that no other node has.
    fn revive(&mut self) -> anyhow::Result<String> {
        let Some(&index) = self.dead.last() else {
            return Ok("all nodes run; K kills one".to_owned());
        };
        self.fleet.revive(index)?;
        self.dead.pop();
        self.outage = self.outage.map(|outage| Outage { had_restart: true, ..outage });
        self.starting.push(index);
        Ok(format!("{} starts again on its data", self.name(index)))
    }

    fn set_load(&mut self, load: usize) -> String {
        self.load = load;
        match LOADS[load] {
            0 => "no load; M starts it again".to_owned(),
            rate => format!("the load is up to {rate} writes a second"),
        }
    }

    /// Takes note of the load's report, and of nodes that have begun to serve or have ended by themselves.
    fn observe(&mut self, report: Report) {
        for index in 0..self.fleet.nodes.len() {
            let node = &mut self.fleet.nodes[index];
            node.bound_log();
            let news = if !node.is_running() && !self.dead.contains(&index) {
                self.dead.push(index);
                format!("{} has ended; B starts it again, q shows its log", node.name())
            } else if node.is_ready() && self.starting.contains(&index) {
                format!("{} serves; it gets its share of the keys while clients continue", node.name())
            } else {
                continue;
            };
            self.starting.retain(|other| *other != index);
            self.announce(news);
        }
        if report.counts.lost > self.report.counts.lost {
            let key = &report.counts.lost_key;
            self.announce(format!("lost: {key} lacks its last write; did you change or delete it?"));
        }
        if let Some(outage) = self.outage {
            let recovery: Option<Recovery> =
                report.recovery.filter(|it| Some(it.killed_at) == self.killed_at);
            self.verdict
                .send_replace(Some(recovery.map_or_else(|| outage.progress(), |it| outage.verdict(&it))));
            self.outage.take_if(|_| recovery.is_some());
        }
        self.report = report;
    }

    fn announce(&mut self, news: String) {
        self.news = Some((news, Instant::now()));
    }

    fn name(&self, index: usize) -> &str {
        self.fleet.nodes[index].name()
    }

    fn demand(&self) -> Demand {
        let serves = |index: &usize| !self.dead.contains(index) && !self.starting.contains(index);
        let serving = (0..self.fleet.nodes.len()).filter(serves);
        let addrs = serving.map(|index| self.fleet.plan.nodes[index].resp.clone()).collect();
        Demand { writes_per_s: LOADS[self.load], addrs, killed_at: self.killed_at }
    }

    /// Returns the numbers of dead voters and of all voters, if the others are no majority.
    fn lost_majority(&self) -> Option<(usize, usize)> {
        let voters = &self.report.voters;
        let is_voter = |index: &&usize| voters.contains(&self.fleet.plan.nodes[**index].resp);
        let dead = self.dead.iter().filter(is_voter).count();
        (dead > 0 && 2 * dead >= voters.len()).then_some((dead, voters.len()))
    }

    /// Returns the most urgent of: an outage, news, a failing load, a dead node, a tip.
    fn notice(&self) -> String {
        if let Some((dead, voters)) = self.lost_majority() {
            return format!(
                "no majority ({dead} of {voters} voters dead): no service, no loss; B brings one back"
            );
        }
        if self.report.failure.is_some() && !self.dead.is_empty() {
            return "some keys are unavailable, not lost; B brings a node back".to_owned();
        }
        if let Some((news, _)) = self.news.as_ref().filter(|(_, at)| at.elapsed() < NOTICE_FOR) {
            return news.clone();
        }
        match (&self.report.failure, self.dead.last()) {
            (Some(failure), _) => format!("the load fails: {failure}"),
            (None, Some(&index)) => format!("{} is dead; B brings it back", self.name(index)),
            (None, None) => self.tip(),
        }
    }

    fn tip(&self) -> String {
        let key = samples::WITH_HISTORY;
        let (redis_cli, _) = self.fleet.plan.clients();
        match self.began.elapsed().as_secs() / NOTICE_FOR.as_secs() % 7 {
            0 => "try K: it kills a node under load, and measures the failover".to_owned(),
            1 if !self.fleet.folder.is_kept() => {
                "try F: it deletes all keys with FLUSHALL, and restores them".to_owned()
            }
            2 => "try : and Tab for commands on a ranking, a queue and sessions".to_owned(),
            3 => "try A, then 3: a new node takes over its share of the ring".to_owned(),
            4 => "try 9, then / user:* to browse sample keys and their history".to_owned(),
            5 => format!("in another terminal: {redis_cli} GET {key}"),
            _ => "test the counter: press : and type DEL playground:000".to_owned(),
        }
    }

    fn panel(&self) -> Panel {
        let nodes = self.fleet.plan.nodes.iter().enumerate().map(|(index, node)| PanelNode {
            name: node.name.clone(),
            client_addr: node.resp.clone(),
            is_running: !self.dead.contains(&index),
        });
        let Counts { acknowledged, checked, lost, .. } = self.report.counts;
        Panel {
            nodes: nodes.collect(),
            acknowledged,
            checked,
            lost,
            writes_per_s: LOADS[self.load],
            notice: escape::line(&self.notice()).into_owned(),
            verdict: self.verdict.borrow().clone(),
            transcript: self.console.transcript(),
            examples: &samples::EXAMPLES,
        }
    }
}

//! The task of one monitor: asks all nodes for their lines, and queues them for the monitor's connection.
//!
//! It keeps at most one call at a node, and a node that hangs delays no round by more than [`ROUND`]. It goes
//! on while the connection takes nothing: the queue then drops its oldest lines, and counts them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::NodeId;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::recorder::Recorder;
use super::ring::Ring;
use crate::message::{Answer, MonitorCursor, MonitorLine, MonitorPage, Request};
use crate::shared::Shared;

/// Pause between two rounds, and longest wait for the answers of one.
const ROUND: Duration = Duration::from_millis(25);
/// Time after which a node counts as not answering.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A line or notice for a monitor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sighting {
    /// A command of a client.
    Command {
        /// Wall clock of the client's node, in microseconds since 1970.
        at_us: u64,
        /// The line, as that node recorded it.
        text: Bytes,
    },
    /// The number of lines that were dropped since the last such notice.
    Dropped(u64),
    /// The commands of a node are missing from here on.
    Missing(NodeId, Absence),
    /// The commands of a node are shown from here on; earlier ones may be missing.
    Shown(NodeId),
}

/// Reason why the commands of a node are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// The committed state counts the node as down.
    Down,
    /// A call failed or took too long.
    Silent,
}

/// The lines and notices that a monitor's connection has not taken yet.
#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    /// The newest notice about each member. Apart from the lines, so that a flood drops none.
    notices: BTreeMap<NodeId, Sighting>,
    dropped: u64,
    lines: Ring,
}

impl Queue {
    pub(super) fn new(shared: &Shared) -> Self {
        let waiting = Waiting { lines: Ring::within(shared.kept.of_client()), ..Waiting::default() };
        Self { waiting: Mutex::new(waiting), filled: Notify::new() }
    }

    pub(super) fn take(&self) -> Option<Sighting> {
        let mut waiting = self.waiting.lock();
        if let Some((_, notice)) = waiting.notices.pop_first() {
            return Some(notice);
        }
        if waiting.dropped > 0 {
            return Some(Sighting::Dropped(std::mem::take(&mut waiting.dropped)));
        }
        waiting.lines.pop().map(|MonitorLine { at_us, text }| Sighting::Command { at_us, text })
    }

    pub(super) async fn arrived(&self) {
        while self.is_empty() {
            self.filled.notified().await;
        }
    }

    fn is_empty(&self) -> bool {
        let waiting = self.waiting.lock();
        waiting.notices.is_empty() && waiting.dropped == 0 && waiting.lines.is_empty()
    }

    fn change(&self, change: impl FnOnce(&mut Waiting)) {
        change(&mut self.waiting.lock());
        self.filled.notify_one();
    }
}

/// A node, as one monitor follows it.
#[derive(Default)]
struct Source {
    cursor: Option<MonitorCursor>,
    is_called: bool,
    absence: Option<Absence>,
}

/// The state of a monitor's task.
pub(super) struct Collector {
    shared: Arc<Shared>,
    recorder: Arc<Recorder>,
    queue: Arc<Queue>,
    sources: BTreeMap<NodeId, Source>,
    calls: FuturesUnordered<BoxFuture<'static, (NodeId, Option<MonitorPage>)>>,
    /// Whether the first round is over: a node that begins to record later may have served commands before.
    has_started: bool,
    /// The lines of this round, each with the time by which it is sorted.
    round: Vec<(u64, MonitorLine)>,
}

impl Collector {
    /// Asks all nodes once, and waits for their answers, at most [`ANSWER_TIMEOUT`].
    pub(super) async fn start(shared: &Arc<Shared>, recorder: &Arc<Recorder>, queue: &Arc<Queue>) -> Self {
        let mut collector = Self {
            shared: Arc::clone(shared),
            recorder: Arc::clone(recorder),
            queue: Arc::clone(queue),
            sources: BTreeMap::new(),
            calls: FuturesUnordered::new(),
            has_started: false,
            round: Vec::new(),
        };
        collector.ask_all();
        while let Some((node, page)) = collector.calls.next().await {
            collector.on_answer(node, page);
        }
        collector.has_started = true;
        collector
    }

    /// Runs rounds until the task is aborted.
    pub(super) async fn run(mut self) {
        loop {
            tokio::time::sleep(ROUND).await;
            self.ask_all();
            let end = Instant::now() + ROUND;
            while let Ok(Some((node, page))) = timeout_at(end, self.calls.next()).await {
                self.on_answer(node, page);
            }
            self.round.sort_by_key(|(at_us, _)| *at_us);
            if !self.round.is_empty() {
                let lines = std::mem::take(&mut self.round).into_iter();
                self.queue.change(|waiting| {
                    lines.for_each(|(_, line)| waiting.dropped += waiting.lines.push(line));
                });
            }
        }
    }

    fn ask_all(&mut self) {
        let (state, here) = (self.shared.state(), self.shared.node);
        let is_member = |node: &NodeId| *node == here || state.member(*node).is_some();
        self.sources.retain(|node, _| is_member(node));
        self.queue.waiting.lock().notices.retain(|node, _| is_member(node));
        let page = self.recorder.read(self.sources.get(&here).and_then(|source| source.cursor));
        self.on_answer(here, Some(page));
        for &node in state.members.keys().filter(|node| **node != here) {
            if !state.is_up(node) {
                self.note_absence(node, Absence::Down);
            } else {
                self.call(node);
            }
        }
    }

    fn call(&mut self, node: NodeId) {
        let source = self.sources.entry(node).or_default();
        if std::mem::replace(&mut source.is_called, true) {
            return;
        }
        let (shared, request) = (Arc::clone(&self.shared), Request::Monitor(source.cursor));
        let call = async move {
            match timeout(ANSWER_TIMEOUT, shared.ask(node, &request)).await {
                Ok(Answer::Monitor(page)) => (node, Some(page)),
                _ => (node, None),
            }
        };
        self.calls.push(call.boxed());
    }

    fn on_answer(&mut self, node: NodeId, page: Option<MonitorPage>) {
        let source = self.sources.entry(node).or_default();
        source.is_called = false;
        let Some(page) = page else {
            if source.absence.is_none() {
                self.note_absence(node, Absence::Silent);
            }
            return;
        };
        let former = source.cursor.replace(page.next);
        let continues = former.map_or(!self.has_started, |former| former.recording == page.next.recording);
        if source.absence.take().is_some() || !continues {
            self.queue.change(|waiting| drop(waiting.notices.insert(node, Sighting::Shown(node))));
        }
        if page.dropped > 0 {
            self.queue.change(|waiting| waiting.dropped += page.dropped);
        }
        // The latest time so far, so that a clock that steps back keeps the order of its node's lines.
        let mut latest_us = 0;
        self.round.extend(page.lines.into_iter().map(|line| {
            latest_us = line.at_us.max(latest_us);
            (latest_us, line)
        }));
    }

    fn note_absence(&mut self, node: NodeId, absence: Absence) {
        if self.sources.entry(node).or_default().absence.replace(absence) != Some(absence) {
            self.queue.change(|waiting| drop(waiting.notices.insert(node, Sighting::Missing(node, absence))));
        }
    }
}

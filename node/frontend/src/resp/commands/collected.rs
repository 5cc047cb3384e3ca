//! The parts of a transaction while EXEC collects them from its commands, and their execution.
//!
//! Invariant: the commands get their results only if the whole transaction is committed.

use std::sync::{Arc, OnceLock};

use caskade_base::channels::Message;
use caskade_base::databases::Numbering;
use caskade_base::exchange::Ticket;
use caskade_data::{Body, Done, InFlight, Part, Slice, Work};
use caskade_kv::{Answer, Failure, Step, check_not_refused};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::bodies;
use super::stopping::execute_with_flush;
use super::walk::Listed;
use crate::monitor::ScriptLines;
use crate::resp::reply::{Later, Refusal, abandoned_task};
use crate::resp::state::ServerState;
use crate::resp::watched::Watches;

/// Upper bound of the parts before each command on all keys, summed over these commands.
// docs/limits.md#transactions: Commands that one MULTI looks back at, in total | error; nothing is changed
const REVIEWED_MAX: usize = 1 << 22;

/// The commands that the last run of a body has called, for monitors.
pub(super) type Called = Arc<Mutex<ScriptLines>>;
/// The result of the flushes within a transaction, once that is committed.
pub(super) type Flushed = Arc<OnceLock<Result<(), Refusal>>>;

/// The parts of a transaction, and the receivers of their results.
#[derive(Default)]
pub(in crate::resp) struct Collected {
    pub(super) work: Work,
    answers: Vec<oneshot::Sender<Answer>>,
    replies: Vec<(oneshot::Sender<Later>, Called)>,
    /// The receivers of the messages' counts of subscribers.
    counts: Vec<oneshot::Sender<u64>>,
    /// If it has a flush: the numbering of its stored keys, and the result.
    flushed: Option<(Arc<Numbering>, Flushed)>,
    pub(super) listed: Listed,
    /// See [`REVIEWED_MAX`].
    reviewed: usize,
    /// Of the newest body, until its command takes it.
    pub(super) called: Option<Called>,
    /// The first refusal that Redis would not make.
    pub(super) refused: Option<Refusal>,
    /// Whether the messages of PUBLISH leave with the commit, and not after the reply's other commands.
    pub(super) takes_messages: bool,
}

impl Collected {
    /// Adds a step.
    pub(super) fn add(&mut self, step: Step) -> Ticket {
        let (sender, answer) = oneshot::channel();
        self.work.parts.push(Part::Step(step));
        self.answers.push(sender);
        Ticket::Waiting { answer, ordered: false }
    }

    /// Adds a body, and returns the reply of its last run.
    pub(super) fn add_body(&mut self, body: Arc<dyn Body>) -> BoxFuture<'static, Later> {
        let (reply, replied) = oneshot::channel();
        self.work.parts.push(Part::Body(body));
        self.replies.push((reply, Arc::clone(self.called.insert(Called::default()))));
        Box::pin(async move { replied.await.unwrap_or_else(|_| abandoned_task()) })
    }

    /// Adds a message, and returns the number of its receivers.
    pub(super) fn add_message(&mut self, message: Message) -> oneshot::Receiver<u64> {
        let (sender, count) = oneshot::channel();
        self.work.parts.push(Part::Message(message));
        self.counts.push(sender);
        count
    }

    /// Counts a command on all keys, which looks at each key that the transaction has written before it.
    pub(super) fn count_review(&mut self) {
        self.reviewed += self.work.parts.len();
        if self.reviewed > REVIEWED_MAX {
            let text =
                "ERR too many keys for the commands on all keys of one transaction; nothing was executed";
            self.refused.get_or_insert(text.into());
        }
    }

    /// Adds the flush of a stored database, or of all.
    pub(super) fn add_flush(&mut self, database: Option<u16>, numbering: &Arc<Numbering>) -> Flushed {
        self.count_review();
        self.work.parts.push(Part::Flush(database));
        Arc::clone(&self.flushed.get_or_insert_with(|| (Arc::clone(numbering), Flushed::default())).1)
    }

    /// Executes the transaction, and gives the commands their results. Returns `false` if a watched key has
    /// changed.
    ///
    /// # Errors
    /// The transaction had no effect, or its outcome is unknown.
    pub(super) async fn execute(mut self, server: &ServerState, watches: Watches) -> Result<bool, Refusal> {
        self.refused.take().map_or(Ok(()), Err)?;
        let only_step = self.only_step();
        let watched = watches.versions.into_iter().collect();
        let work = Work { watched, absences: watches.absences, ..std::mem::take(&mut self.work) };
        let done = match &self.flushed {
            Some((numbering, flushed)) => {
                Box::pin(execute_with_flush(server, work, numbering, flushed)).await?
            }
            None => server.driver.execute(work).await?,
        };
        let Some(done) = done else { return Ok(false) };
        self.hand_out(done, only_step).map(|()| true)
    }

    /// Does the same as a part of the connection's slice.
    ///
    /// # Errors
    /// A command was refused, so nothing has started.
    pub(super) fn join_slice(
        mut self,
        server: &ServerState,
        slice: &Slice,
        in_flight: &mut InFlight,
    ) -> Result<impl Future<Output = Result<(), Refusal>> + use<>, Refusal> {
        self.refused.take().map_or(Ok(()), Err)?;
        let only_step = self.only_step();
        let parts = std::mem::take(&mut self.work.parts);
        let done = (!parts.is_empty()).then(|| slice.add_parts(&server.sequencer, parts, in_flight));
        Ok(async move {
            let Some(done) = done else { return Ok(()) };
            self.hand_out(done.await?, only_step)
        })
    }

    fn only_step(&self) -> Option<Step> {
        if let [Part::Step(step)] = &self.work.parts[..] { Some(step.clone()) } else { None }
    }

    fn hand_out(self, done: Done, only_step: Option<Step>) -> Result<(), Refusal> {
        let Done { outcomes, bodies, receivers, .. } = done;
        // The only step has its refusal as its outcome. The commands without keys must not run after it.
        if let (Some(step), [result]) = (only_step, &outcomes[..]) {
            check_not_refused(&step, result)?;
        }
        // The receivers are gone if the client has disconnected.
        for (sender, outcome) in self.answers.into_iter().zip(outcomes) {
            drop(sender.send(outcome.map_err(Failure::Action)));
        }
        for ((sender, shown), output) in self.replies.into_iter().zip(bodies) {
            let (reply, called) = bodies::ran(Ok(output));
            *shown.lock() = called;
            drop(sender.send(reply));
        }
        for (sender, count) in self.counts.into_iter().zip(receivers) {
            let _ = sender.send(count);
        }
        Ok(())
    }
}

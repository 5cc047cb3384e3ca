//! The entrance of the driver. Transactions of steps alone need it only if no single primary can execute
//! them.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use caskade_base::exchange::{AnswerSender, Ticket, abandoned};
use caskade_kv::{Action, ActionError, Answer, Failure, Operation, Outcome, Step, Transaction};
use futures::future::BoxFuture;

use super::groups::Member;
use super::handle::Driver;
use super::work::{Done, Ended, Part, Piece, Work};
use super::workspace::Abort;
use crate::cells::Cells;
use crate::heal::Healer;
use crate::partition::{check_size, check_step_count};
use crate::route::commit::committer::Committer;
use crate::route::commit::ordered::Fate;
use crate::route::commit::permits::is_short;
use crate::route::forward::router::Router;
use crate::route::presence::Origin;
use crate::shared::{Waiting, full};

pub(super) type Outcomes = Vec<Result<Outcome, ActionError>>;

impl Driver {
    /// Executes a transaction. Returns `None` if a watched key has changed.
    ///
    /// # Errors
    /// A part was refused, the keys cannot be read or written, or other transactions keep taking them.
    pub fn execute(&self, work: Work) -> BoxFuture<'_, Result<Option<Done>, Abort>> {
        // An `async fn` would be compiled again, with all that it awaits, in each crate that calls it.
        Box::pin(self.execute_piece(work, None))
    }

    /// Does the same. A piece of a pipeline may end when it is [ordered](Done::ordered).
    pub(in crate::route) async fn execute_piece(&self, work: Work, piece: Option<Piece>) -> Ended {
        if work.watched.is_empty()
            && work.early_reads.is_empty()
            && work.parts.iter().all(|part| matches!(part, Part::Message(_)))
        {
            let message = |part| if let Part::Message(it) = part { Some(it) } else { None };
            let messages = Vec::from_iter(work.parts.into_iter().filter_map(message));
            let receivers = self.shared().publish(&messages).await?;
            return Ok(Some(Done { receivers, ..Done::default() }));
        }
        let committer = &self.committer;
        if work.is_plain() && work.early_reads.is_empty() && !work.spans_partitions() {
            let step = |part| if let Part::Step(step) = part { Some(step) } else { None };
            let steps = work.parts.into_iter().filter_map(step).collect();
            let transaction = Transaction { watched: work.watched, steps };
            let outcomes = if !is_short(transaction.keys().count()) {
                outcomes_of(self.submit_in_turn(transaction).wait().await?)?
            } else {
                self.submit(transaction).await?
            };
            return Ok(outcomes.map(|outcomes| Done { outcomes, ..Done::default() }));
        }
        let _waiting = begin_queueing(committer).ok_or_else(full)?;
        if work.follows_runs {
            for run in committer.router.runs.queue_several(work.keys()) {
                // The sender is dropped without a message.
                let _ = run.await;
            }
        }
        if piece.as_ref().is_some_and(|piece| piece.after.is_none())
            && let Some(done) = Self::delegate(committer, &work).await?
        {
            return Ok(Some(done));
        }
        match piece {
            Some(piece) => self.order(Arc::new(work), piece).await,
            None => self.execute_locked(work).await,
        }
    }

    pub(super) async fn execute_locked(&self, work: Work) -> Ended {
        let work = Arc::new(work);
        let stopper = match self.until_published(&work).await {
            Err(Abort::NeedsStandstill(stopper)) => stopper,
            ended => return ended,
        };
        work.has_standstill.store(true, Ordering::Relaxed);
        stopper.in_standstill(Box::pin(self.until_published(&work))).await
    }

    async fn until_published(&self, work: &Arc<Work>) -> Ended {
        loop {
            let mut done = self.order(Arc::clone(work), Piece::default()).await?;
            let Some(ordered) = done.as_mut().and_then(|done| done.ordered.take()) else { return Ok(done) };
            match ordered.fate().await {
                Fate::Published => return Ok(done),
                Fate::Lost => {}
                Fate::Failed(failure) => return Err(failure.into()),
            }
        }
    }

    async fn order(&self, work: Arc<Work>, piece: Piece) -> Ended {
        check_step_count(work.parts.len())?;
        self.shared().await_time().await?;
        let (member, ended) = Member::new(work, piece);
        self.enqueue(member);
        ended.await.unwrap_or_else(|_| Err(abandoned().into()))
    }

    /// Queues a transaction of one partition. It gets a task, so that a stalled client keeps no permits.
    fn submit_in_turn(&self, transaction: Transaction) -> Ticket {
        let key = transaction.keys().next().cloned().unwrap_or_default();
        let operation = Operation { key, action: Action::Transaction(transaction) };
        let (sender, answer) = AnswerSender::new();
        let committer = Arc::clone(&self.committer);
        self.shared().host.spawn(async move {
            sender.send(committer.in_turn(operation, |it| committer.router.submit(it)).await);
        });
        Ticket::Waiting { answer, ordered: false }
    }

    /// Executes a transaction of steps alone: at its primary, if its keys are of one partition.
    async fn submit(&self, transaction: Transaction) -> Result<Option<Outcomes>, Failure> {
        let Some(key) = transaction.keys().next().cloned() else { return Ok(Some(Vec::new())) };
        let operation = Operation { key, action: Action::Transaction(transaction) };
        outcomes_of(self.committer.router.submit(operation).wait().await?)
    }
}

pub(super) fn outcomes_of(outcome: Outcome) -> Result<Option<Outcomes>, Failure> {
    if let Outcome::Transaction(outcomes) = outcome {
        Ok(outcomes)
    } else {
        Err(ActionError::Impossible.into())
    }
}

/// Creates the parts of a node that execute requests. The router hands the transactions that no primary
/// executes to the driver.
pub(crate) fn request_path(cells: &Arc<Cells>, healer: &Arc<Healer>) -> Arc<Committer> {
    Arc::new_cyclic(|committer: &Weak<Committer>| {
        let committer = Weak::clone(committer);
        Committer::new(Router::new(cells, healer, move |transaction, origin| {
            committer
                .upgrade()
                .map_or_else(|| Ticket::Ready(Err(abandoned())), |it| begin(&it, transaction, origin))
        }))
    })
}

/// Counts a transaction without its bytes, which are no pending writes yet.
fn begin_queueing(committer: &Committer) -> Option<Waiting> {
    committer.shared.in_flight.begin_waiting(0)
}

fn begin(committer: &Arc<Committer>, transaction: Transaction, origin: Origin) -> Ticket {
    let Some(waiting) = begin_queueing(committer) else {
        return Ticket::Ready(Err(full()));
    };
    let (sender, answer) = AnswerSender::new();
    let driver = Driver::of(committer);
    committer.shared.host.spawn(async move {
        let presence = origin.presence.clone();
        let result = presence.watch(execute(&driver, transaction, origin), || sender.is_closed()).await;
        drop(waiting);
        sender.send(result);
    });
    Ticket::Waiting { answer, ordered: false }
}

async fn execute(driver: &Driver, transaction: Transaction, origin: Origin) -> Answer {
    check_size(&transaction)?;
    let Transaction { watched, steps } = transaction;
    let shows_versions =
        !watched.is_empty() || steps.iter().any(|step| matches!(step, Step::One(_)) && !step.is_call());
    let work = Work {
        watched,
        shows_versions,
        arrival: origin.arrival,
        presence: Some(origin.presence),
        ..Work::of(steps.into_iter().map(Part::Step).collect())
    };
    match driver.execute_locked(work).await {
        Ok(done) => Ok(Outcome::Transaction(done.map(|done| done.outcomes))),
        Err(Abort::Failed(failure)) => Err(failure),
        // Only a body gives these.
        Err(Abort::Reply(_) | Abort::NeedsStandstill(_)) => Err(ActionError::Impossible.into()),
    }
}

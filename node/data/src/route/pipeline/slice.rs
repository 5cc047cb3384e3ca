//! A *slice*: the commands that a connection has received, and could not execute at once.
//!
//! Their handlers run as always, but add their operations here. Invariant: one slice of a connection runs at
//! a time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use caskade_base::exchange::{Ticket, abandoned};
use caskade_kv::{Answer, Operation, Outcome};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::here::Sequencer;
use super::intake::Intake;
use super::item::{Alone, Item, What, as_one, behind_failure, impossible};
use super::running::{Flow, Running, Tail};
use super::unpublished::Unpublished;
use crate::route::driver::{Abort, Body, Done, Output, Part};
use crate::route::presence::Presence;
use crate::route::way::Kind;

/// The commands on keys that a connection has in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InFlight {
    /// There are none.
    #[default]
    Nothing,
    /// Commands that are ordered by their claims on keys.
    Claimed,
    /// Commands that have their places in the log of the only copies.
    Logged,
    /// A slice that further scripts may follow.
    Scripts,
    /// Commands for which all further ones wait.
    Closed,
}

/// The slice that a connection collects.
#[derive(Default)]
pub struct Slice {
    items: Mutex<VecDeque<Item>>,
    /// Their number, which most commands read.
    count: AtomicUsize,
    /// The end of the started slice, while further scripts may follow it.
    tail: Option<Arc<Mutex<Tail>>>,
    flow: Arc<Flow>,
}

impl std::fmt::Debug for Slice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Slice").field("count", &self.count).finish_non_exhaustive()
    }
}

impl Slice {
    /// Returns whether it has no command.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    /// Returns the state of its client.
    pub fn presence(&self) -> &Presence {
        &self.flow.presence
    }

    /// Returns the pace of its client.
    pub fn intake(&self) -> &Arc<Intake> {
        &self.flow.intake
    }

    fn push(&self, item: Item) {
        self.items.lock().push_back(item);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Executes an operation at once if that keeps the order, or else adds it.
    #[inline]
    pub fn submit(&self, sequencer: &Sequencer, operation: Operation) -> Ticket {
        let here = self.is_empty().then(|| sequencer.try_here(&operation)).flatten();
        here.unwrap_or_else(|| Ticket::Waiting { answer: self.add(operation, None), ordered: false })
    }

    /// Adds an operation that watches no key, and whose reply shows no version.
    pub fn add(&self, operation: Operation, alone: Option<Alone>) -> oneshot::Receiver<Answer> {
        let (sender, answer) = oneshot::channel();
        self.push(Item::of_operation(operation, sender, alone));
        answer
    }

    /// Adds a script.
    pub fn add_script(&self, body: Arc<dyn Body>) -> oneshot::Receiver<Result<Output, Abort>> {
        let (sender, ran) = oneshot::channel();
        self.push(Item::of(Kind::Script, What::Script(body, sender)));
        ran
    }

    /// Adds a message, or the parts of a MULTI that watches no key, flushes nothing, and shows no version.
    /// There is at least one. Closes `in_flight` if they have started at once, without a place in the log.
    pub fn add_parts(
        &self,
        sequencer: &Sequencer,
        parts: Vec<Part>,
        in_flight: &mut InFlight,
    ) -> BoxFuture<'static, Result<Done, Abort>> {
        if !parts.iter().all(|part| matches!(part, Part::Step(_))) {
            let has_script = parts.iter().any(|part| matches!(part, Part::Body(_)));
            let (sender, done) = oneshot::channel();
            self.push(Item::of(
                if has_script { Kind::Script } else { Kind::Message },
                What::Parts(parts, sender),
            ));
            return Box::pin(async move { done.await.unwrap_or_else(|_| Err(abandoned().into())) });
        }
        let operation = as_one(
            parts
                .into_iter()
                .filter_map(|it| if let Part::Step(step) = it { Some(step) } else { None })
                .collect(),
        );
        let may_start = self.is_empty() && operation.action.writes();
        let here = may_start.then(|| sequencer.try_here(&operation)).flatten();
        if here
            .as_ref()
            .is_some_and(|it| !matches!(it, Ticket::Waiting { ordered: true, .. } | Ticket::Ready(Ok(_))))
        {
            *in_flight = InFlight::Closed;
        }
        let ticket = here.unwrap_or_else(|| {
            let (sender, answer) = oneshot::channel();
            let mut item = Item::of_operation(operation, sender, None);
            if let What::Steps(steps) = &mut item.what {
                steps.is_multi = true;
            }
            self.push(item);
            Ticket::Waiting { answer, ordered: false }
        });
        Box::pin(async move {
            let Outcome::Transaction(Some(outcomes)) = ticket.wait().await? else { return Err(impossible()) };
            Ok(Done { outcomes, ..Done::default() })
        })
    }

    /// Starts the collected commands behind those in flight, and returns what is in flight then. `bytes_max`
    /// bounds the values that are read together.
    pub fn start(&mut self, sequencer: &Arc<Sequencer>, before: InFlight, bytes_max: usize) -> InFlight {
        let items = std::mem::take(self.items.get_mut());
        *self.count.get_mut() = 0;
        if let Some(shared) = self.tail.as_ref().filter(|_| before == InFlight::Scripts) {
            let mut tail = shared.lock();
            match tail.ended {
                None => {
                    tail.items.extend(items);
                    tail.arrivals.notify_one();
                    return before;
                }
                Some(false) => {
                    items.into_iter().for_each(|item| item.fail(behind_failure()));
                    return InFlight::Closed;
                }
                Some(true) => {}
            }
        }
        self.tail = items.back().is_some_and(|last| matches!(last.what, What::Script(..))).then(Arc::default);
        let running = Running {
            sequencer: Arc::clone(sequencer),
            flow: Arc::clone(&self.flow),
            items,
            tail: self.tail.clone(),
            unpublished: Unpublished::default(),
            is_behind: before == InFlight::Logged,
            bytes_max,
        };
        sequencer.host.spawn_here(running.run());
        if self.tail.is_some() { InFlight::Scripts } else { InFlight::Closed }
    }
}

//! A *slice*: the commands that a connection has received, and could not execute at once.
//!
//! Their handlers run as always, but add their operations here. Invariant: one slice of a connection runs at
//! a time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::here::Sequencer;
use super::item::{Alone, Item, What, behind_failure};
use super::running::{Flow, Running, Tail};
use crate::data::route::driver::{Abort, Body, Output, Presence};
use crate::data::route::way::Kind;
use crate::exchange::Ticket;
use crate::kv::{Answer, Operation};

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

    fn push(&self, item: Item) {
        self.items.lock().push_back(item);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Executes an operation at once if that keeps the order, or else adds it.
    #[inline]
    pub fn submit(&self, sequencer: &Sequencer, operation: Operation) -> Ticket {
        let here = self.is_empty().then(|| sequencer.try_here(&operation, false)).flatten();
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
                    return before;
                }
                Some(false) => {
                    items.into_iter().for_each(|item| item.fail(behind_failure()));
                    return InFlight::Closed;
                }
                Some(true) => {}
            }
        }
        self.tail = items.back().is_some_and(|last| last.kind == Kind::Script).then(Arc::default);
        let running = Running {
            sequencer: Arc::clone(sequencer),
            flow: Arc::clone(&self.flow),
            items,
            tail: self.tail.clone(),
            is_behind: before == InFlight::Logged,
            bytes_max,
        };
        sequencer.host.spawn_here(running.run());
        if self.tail.is_some() { InFlight::Scripts } else { InFlight::Closed }
    }
}

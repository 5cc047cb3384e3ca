//! The scripts that wait for the locks of their keys. Those of one queue run in its order, and commit
//! together.
//!
//! Invariant: a queue has an entry while one task serves it. The limits on clients and pipelines bound it.

use std::any::Any;
use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;

/// Upper bound of the scripts that commit together.
const GROUP_MAX: usize = 64;

/// A waiting script. Its type is that of the commands, which are above the state of the server.
pub(super) type Waiting = Box<dyn Any + Send>;

/// The queues by name.
#[derive(Default)]
pub(super) struct ScriptQueues(Mutex<HashMap<Bytes, VecDeque<Waiting>>>);

impl ScriptQueues {
    /// Adds a script. Returns whether the caller has to start the task that serves its queue.
    pub(super) fn push(&self, name: &Bytes, script: Waiting) -> bool {
        let mut queues = self.0.lock();
        let is_new = !queues.contains_key(name);
        queues.entry(name.clone()).or_default().push_back(script);
        is_new
    }

    /// Takes the next group. `None`: the queue was empty and is removed, so its serving task must exit.
    pub(super) fn take(&self, name: &Bytes) -> Option<Vec<Waiting>> {
        let mut queues = self.0.lock();
        let queue = queues.get_mut(name)?;
        if queue.is_empty() {
            queues.remove(name);
            return None;
        }
        Some(queue.drain(..queue.len().min(GROUP_MAX)).collect())
    }
}

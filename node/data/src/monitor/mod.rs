//! MONITOR: collects the commands that clients send to all nodes.
//!
//! A node records its clients' commands only while a monitor asks for them (`recorder`). Each monitor has a
//! task that asks all nodes in rounds (`collector`), and a queue from which its connection takes lines.
//!
//! Invariants: no client waits for a monitor. A monitor gets a line at most once, and the lines of one node
//! in their order. It gets a count for lines that were dropped, and a notice for a node that it cannot ask.

mod collector;
mod recorder;
mod ring;

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;

pub use self::collector::{Absence, Sighting};
use self::collector::{Collector, Queue};
use self::recorder::Recorder;
use super::message::{MonitorCursor, MonitorPage};
use super::shared::Shared;

/// Monitors that one node serves at a time.
// docs/limits.md#administration-and-monitoring: MONITOR connections of one node | error
pub const MONITORS_MAX: usize = 16;

/// The commands that this node records, and the monitors that it serves.
pub struct Monitors {
    shared: Arc<Shared>,
    recorder: Arc<Recorder>,
    places: Arc<Semaphore>,
}

impl Monitors {
    /// Creates the state of a node without monitors.
    pub(super) fn new(shared: &Arc<Shared>) -> Arc<Self> {
        let places = Arc::new(Semaphore::new(MONITORS_MAX));
        let recorder = Arc::new(Recorder::new(shared.host.wall_ms()));
        Arc::new(Self { shared: Arc::clone(shared), recorder, places })
    }

    /// Returns whether a monitor on any node asks for the commands of this one. One relaxed load.
    #[inline]
    pub fn is_recording(&self) -> bool {
        self.recorder.is_on()
    }

    /// Records the lines of commands, with no other line between them. `at_us`: microseconds since 1970.
    pub fn record(&self, at_us: u64, lines: impl IntoIterator<Item = Bytes>) {
        self.recorder.record(at_us, lines);
    }

    /// Returns the lines after a cursor, for a monitor on another node.
    pub(super) fn read(&self, from: Option<MonitorCursor>) -> MonitorPage {
        self.recorder.read(from)
    }

    /// Starts a monitor. Returns when every node records or has a notice; `None` if this node serves
    /// [`MONITORS_MAX`] monitors already.
    pub async fn start(&self) -> Option<Monitor> {
        let place = Arc::clone(&self.places).try_acquire_owned().ok()?;
        let queue = Arc::new(Queue::new(&self.shared));
        let collector = Collector::start(&self.shared, &self.recorder, &queue).await;
        Some(Monitor { queue, task: self.shared.host.spawn(collector.run()), _place: place })
    }
}

/// A monitor. Dropping it ends its task.
#[derive(Debug)]
pub struct Monitor {
    queue: Arc<Queue>,
    task: AbortHandle,
    _place: OwnedSemaphorePermit,
}

impl Monitor {
    /// Takes the next line or notice.
    pub fn take(&self) -> Option<Sighting> {
        self.queue.take()
    }

    /// Waits until there is a line or notice to take. Cancel safe.
    pub async fn arrived(&self) {
        self.queue.arrived().await;
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

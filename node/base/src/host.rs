//! The source of a node's clocks and tasks: the real machine, or a simulated one.
//!
//! Invariant: the data plane and the node's loops read clocks and start tasks through [`Host`] only. So a
//! simulation can run many nodes in one process, all from one seed. Each has a clock that drifts, and tasks
//! that the simulation can pause or end at any moment. Timers are tokio's; a simulation runs them on virtual
//! time.

mod heavy;
mod readers;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{AbortHandle, JoinError};

pub use self::heavy::Heavy;
use crate::clock;
use crate::supervise::{Part, Supervisor, Task};

/// Time that a simulated disk takes for a read: so long that other writes and faults fall into it.
const SIMULATED_READ: Duration = Duration::from_millis(15);

/// A simulated machine.
pub trait Machine: Send + Sync + 'static {
    /// Returns milliseconds of a clock that never runs backwards and counts suspended time.
    fn monotonic_ms(&self) -> u64;
    /// Returns the wall clock, milliseconds since 1970. It may be wrong: see [`Host::wall_ms`].
    fn wall_ms(&self) -> u64;
    /// Returns an id of the machine's boot: readings of the monotonic clock are comparable within one boot.
    fn boot(&self) -> u64;
    /// Wraps a task so that it makes no progress while the machine is paused, nor after it died.
    fn guard(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;
    /// Returns a number that follows from the seed of the simulation.
    fn random(&self) -> u64 {
        0
    }
    /// Returns the time that this computation takes. Virtual time stands still while a task computes.
    fn time_of(&self, _work: Work) -> Duration {
        Duration::ZERO
    }
}

/// A computation whose time a simulated machine chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// The instructions of a script between two checks of its time.
    ScriptStep,
    /// A call on another thread.
    Thread,
}

/// Handle to a node's clocks and task starter. Clones share both.
#[derive(Clone)]
pub struct Host {
    /// `None`: the real machine.
    machine: Option<Arc<dyn Machine>>,
    runtime: Handle,
    supervisor: Supervisor,
}

impl Host {
    /// Creates a host of the real machine. The caller must be within the tokio runtime that drives the tasks.
    pub fn real(supervisor: Supervisor) -> Self {
        Self { machine: None, runtime: Handle::current(), supervisor }
    }

    /// Creates a host of a simulated machine. The caller must be within the tokio runtime that drives the
    /// tasks.
    pub fn simulated(machine: Arc<dyn Machine>) -> Self {
        Self { machine: Some(machine), runtime: Handle::current(), supervisor: Supervisor::default() }
    }

    /// Returns the supervisor that watches the node's tasks.
    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Returns milliseconds of a clock that never runs backwards and counts suspended time (rule R9).
    /// `Instant` does not count suspended time, and leases depend on it.
    #[inline]
    pub fn monotonic_ms(&self) -> u64 {
        match &self.machine {
            None => clock::monotonic_ms(),
            Some(machine) => machine.monotonic_ms(),
        }
    }

    /// Returns the wall clock, milliseconds since 1970. It may be wrong, so it serves only for texts that
    /// people read and as one of the inputs of cluster time. No expiry may depend on it: see
    /// `cluster::time`.
    pub fn wall_ms(&self) -> u64 {
        match &self.machine {
            None => clock::wall_ms(),
            Some(machine) => machine.wall_ms(),
        }
    }

    /// Returns an id of the machine's boot: readings of the monotonic clock are comparable within one boot.
    pub fn boot(&self) -> u64 {
        match &self.machine {
            None => clock::boot(),
            Some(machine) => machine.boot(),
        }
    }

    /// Starts a task that may return. If it panics, the node ends. Callable from any thread.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.start(self.supervisor.watched(task))
    }

    /// Starts a task that must never return. If it returns or panics, the node ends. Callable from any
    /// thread.
    pub fn spawn_essential(
        &self,
        part: Part,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        self.start(self.supervisor.essential(part, task))
    }

    /// Returns the machine, if it is simulated.
    #[inline]
    pub fn simulation(&self) -> Option<&dyn Machine> {
        self.machine.as_deref()
    }

    /// Starts a task like [`Host::spawn`], on the caller's runtime.
    pub fn spawn_here(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.supervisor.watched(task);
        match &self.machine {
            None => tokio::spawn(task),
            Some(machine) => tokio::spawn(machine.guard(task)),
        };
    }

    /// Runs a long computation on another thread. A simulated machine waits, and then runs it on this one.
    ///
    /// # Errors
    /// It has panicked, or the runtime ends.
    pub async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let Some(machine) = &self.machine else { return tokio::task::spawn_blocking(work).await };
        tokio::time::sleep(machine.time_of(Work::Thread)).await;
        Ok(work())
    }

    /// Starts work that waits for the disk, on a thread of its own. Callable from any thread.
    pub fn spawn_reader(&self, work: impl FnOnce() + Send + 'static) {
        if self.machine.is_none() {
            // The task is ready when it is first polled.
            let task = self.supervisor.watched(async { work() });
            return readers::spawn(&self.runtime, || _ = task.now_or_never());
        }
        self.spawn(async {
            tokio::time::sleep(SIMULATED_READ).await;
            work();
        });
    }

    fn start(&self, task: Task) -> AbortHandle {
        match &self.machine {
            None => self.runtime.spawn(task).abort_handle(),
            Some(machine) => self.runtime.spawn(machine.guard(task)).abort_handle(),
        }
    }
}

/// Returns the time of the runtime's timers, which is virtual in a simulation.
#[inline]
pub fn instant() -> std::time::Instant {
    tokio::time::Instant::now().into_std()
}

/// Runs `work`, which waits for the disk, on the calling thread. A worker of the node's runtime first hands
/// its tasks to another thread: otherwise links, leases and timers could all wait for that disk. A runtime of
/// one thread (clients, simulation) has no other thread, and waits.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.machine.is_some() { "Host(simulated)" } else { "Host(real)" })
    }
}

//! Threads that serve the connections of clients. Each has a runtime of its own, and a connection stays on
//! its thread: a request wakes that thread only. In a runtime that divides its tasks among threads, each
//! wake-up also wakes a second thread, which looks for work and mostly finds none.

use std::io;
use std::sync::Arc;

use caskade_base::exchange::Home;
use caskade_base::host::Host;
use caskade_base::supervise::{Part, Supervisor};
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;

use super::batched;

/// The right to write a long output, which one connection of a thread has at a time.
type Turn = Arc<tokio::sync::Mutex<()>>;

/// The client threads. Dropping it ends them, and what still runs on them.
#[derive(Debug)]
pub struct ClientThreads {
    threads: Vec<ClientThread>,
    supervisor: Supervisor,
    /// Of a simulated machine, which shares its thread with others: its host, and its own turn.
    simulated: Option<(Host, Turn)>,
    _running: watch::Sender<()>,
}

#[derive(Debug)]
struct ClientThread {
    runtime: Handle,
    /// Each connection on the thread holds a clone.
    open: Arc<()>,
}

impl ClientThreads {
    /// Starts this number of threads.
    ///
    /// # Errors
    /// The system refuses a thread or its resources.
    pub fn start(count: usize, supervisor: &Supervisor) -> io::Result<Self> {
        let (running, until) = watch::channel(());
        let start_one = |number| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let handle = runtime.handle().clone();
            runtime.spawn(supervisor.essential(Part::ClientThreads, Home::run()));
            runtime.spawn(supervisor.essential(Part::ClientThreads, batched::run()));
            let mut until = until.clone();
            let stopped = async move {
                // An error means that the sender was dropped.
                while until.changed().await.is_ok() {}
                Ok(())
            };
            let run = supervisor.essential_until(Part::ClientThreads, stopped);
            let name = format!("clients-{number}");
            std::thread::Builder::new().name(name).spawn(move || runtime.block_on(run))?;
            Ok(ClientThread { runtime: handle, open: Arc::default() })
        };
        let threads = (0..count).map(start_one).collect::<io::Result<_>>()?;
        Ok(Self { threads, supervisor: supervisor.clone(), simulated: None, _running: running })
    }

    /// Starts no thread: the connections are tasks of a simulated machine.
    pub fn simulated(host: &Host) -> Self {
        let (supervisor, simulated) = (host.supervisor().clone(), Some((host.clone(), Turn::default())));
        Self { threads: Vec::new(), supervisor, simulated, _running: watch::channel(()).0 }
    }

    /// Returns the host of the connections. The caller must be within a runtime.
    pub(crate) fn host(&self) -> Host {
        self.simulated.as_ref().map_or_else(|| Host::real(self.supervisor.clone()), |(host, _)| host.clone())
    }

    /// Waits for this thread's next poll of the sockets that no other long output has waited for. So a short
    /// request waits for one long write, not for all that are ready.
    pub(crate) async fn turn_of_long_output(&self) {
        thread_local! {
            static TURN: Turn = Turn::default();
        }
        let own = self.simulated.as_ref().map(|(_, turn)| Arc::clone(turn));
        let _turn = own.unwrap_or_else(|| TURN.with(Arc::clone)).lock_owned().await;
        tokio::task::yield_now().await;
    }

    /// Serves all connections on the runtime of the caller.
    #[cfg(test)]
    pub(crate) fn on_this_runtime() -> Self {
        let thread = ClientThread { runtime: Handle::current(), open: Arc::default() };
        Self {
            threads: vec![thread],
            supervisor: Supervisor::default(),
            simulated: None,
            _running: watch::channel(()).0,
        }
    }

    /// Returns the runtime with the fewest connections, and the token that a new connection holds while it is
    /// open. `None` if there are no threads.
    pub(crate) fn least_used(&self) -> Option<(&Handle, Arc<()>)> {
        let thread = self.threads.iter().min_by_key(|thread| Arc::strong_count(&thread.open))?;
        Some((&thread.runtime, Arc::clone(&thread.open)))
    }
}

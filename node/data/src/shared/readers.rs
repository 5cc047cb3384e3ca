//! Runs the steps of walks and copies that need the disk on a bounded number of reader threads, so that no
//! thread of clients or links waits for them.

use std::sync::Arc;

use caskade_base::host::Host;
use caskade_cluster::net::{Responder, wire};
use caskade_engine::cold::if_cached;
use serde::Serialize;
use tokio::sync::{Semaphore, oneshot};

/// Upper bound of the steps that wait for the disk at once.
const WAITING_STEPS_MAX: usize = 8;

/// The reader threads of walks.
#[derive(Clone)]
pub(crate) struct Readers {
    host: Host,
    permits: Arc<Semaphore>,
}

impl Readers {
    pub(super) fn new(host: &Host) -> Self {
        Self { host: host.clone(), permits: Arc::new(Semaphore::new(WAITING_STEPS_MAX)) }
    }

    /// Returns the result of a step: at once if its records are cached. The step may run twice.
    pub(crate) async fn read<T: Send + 'static>(&self, step: impl Fn() -> T + Send + 'static) -> T {
        match if_cached(&step) {
            Some(result) => result,
            None => self.run(step).await,
        }
    }

    /// Answers a peer with the result of a step, like [`Readers::read`]. Its link bounds the open calls.
    pub(crate) fn answer<T: Serialize>(&self, reply: Responder, step: impl Fn() -> T + Send + 'static) {
        if let Some(answer) = if_cached(&step) {
            return reply.send(wire::encode(&answer).into());
        }
        let readers = self.clone();
        self.host.spawn(async move { readers.run(move || reply.send(wire::encode(&step()).into())).await });
    }

    /// Runs a step on a reader thread.
    pub(crate) async fn run<T: Send + 'static>(&self, step: impl FnOnce() -> T + Send + 'static) -> T {
        let (permit, (sender, result)) =
            (Arc::clone(&self.permits).acquire_owned().await, oneshot::channel());
        self.host.spawn_reader(move || drop((sender.send(step()), permit)));
        match result.await {
            Ok(result) => result,
            // The node is ending.
            Err(_) => std::future::pending().await,
        }
    }
}

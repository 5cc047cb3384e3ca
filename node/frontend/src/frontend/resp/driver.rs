//! The transaction driver of a keyspace.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::channels::Message;
use crate::data::{Driver, Sequencer, Store};
use crate::exchange::Ticket;
use crate::frontend::keyspace::{Keyspace, Pages};
use crate::host::Host;
use crate::kv::{Correction, Failure, Operation};

/// Returns the driver of a node, or one without locks for any other implementation of [`Keyspace`].
pub(super) fn driver_of(keyspace: &Arc<dyn Keyspace>, value_bytes_max: usize) -> Driver {
    keyspace.driver().unwrap_or_else(|| {
        let store = Arc::new(AsStore(Arc::clone(keyspace)));
        Driver::without_locks(store, caskade_commands::function, value_bytes_max as u64)
    })
}

/// Returns the part that executes the pipelines of a keyspace's clients.
pub(super) fn sequencer_of(keyspace: &Arc<dyn Keyspace>, driver: &Driver, host: &Host) -> Arc<Sequencer> {
    Sequencer::new(driver.clone(), Arc::new(AsStore(Arc::clone(keyspace))), host.clone())
}

struct AsStore(Arc<dyn Keyspace>);

impl Store for AsStore {
    fn submit(&self, operation: Operation) -> Ticket {
        self.0.submit(operation)
    }

    fn publish(&self, message: Message) -> BoxFuture<'_, u64> {
        self.0.publish(message)
    }

    fn cluster_ms(&self) -> u64 {
        self.0.cluster_ms()
    }

    fn correction(&self) -> Correction {
        self.0.correction()
    }

    fn page_at_hand(&self, page: &Bytes) -> Option<Option<Bytes>> {
        self.0.page_at_hand(page)
    }

    fn pages(&self, owner: Bytes, page: Bytes, bytes_max: u64) -> BoxFuture<'static, Result<Pages, Failure>> {
        self.0.pages(owner, page, bytes_max)
    }
}

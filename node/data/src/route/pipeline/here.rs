//! The commands of a pipeline that this node executes at once: reads of its own keys, and all commands while
//! it holds the only copies.
//!
//! Invariant: such a node publishes the writes of all partitions in the order of its log.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::exchange::Ticket;
use caskade_base::host::Host;
use caskade_base::id::Partition;
use caskade_kv::{Call, Operation, is_long};

use super::item::impossible;
use crate::route::commit::here::Started;
use crate::route::driver::{Abort, Body, Driver, Output, Part, Work};
use crate::route::presence::Presence;
use crate::route::shape::as_command;
use crate::route::way::{Command, Kind, starts_here};

/// The part of a node that executes the pipelines of its clients.
pub struct Sequencer {
    pub(super) driver: Driver,
    pub(super) host: Host,
}

impl Sequencer {
    /// Creates it for the clients of a node.
    pub fn new(driver: Driver, host: Host) -> Arc<Self> {
        Arc::new(Self { driver, host })
    }

    /// Executes an operation on this node, if it ends at once or enters the log of the only copies. Its
    /// ticket is *ordered* if operations on any key may follow it now. Returns `None` if nothing was done.
    #[inline]
    pub fn try_here(&self, operation: &Operation) -> Option<Ticket> {
        let committer = &self.driver.committer;
        let (partition, kind) = as_command(operation, |command| {
            starts_here(&command, &**committer).then_some((command.partitions[0], command.kind))
        })?;
        let Started { ticket, has_written, .. } = committer.start_here(partition, operation)?;
        let counts = match &ticket {
            Ticket::Ready(result) => !is_long(result),
            Ticket::Waiting { ordered, .. } => *ordered || has_written && kind == Kind::Write,
        };
        counts.then_some(ticket)
    }

    /// Returns whether a script of a pipeline may run at once, because the log orders its write.
    pub fn tries_scripts_here(&self) -> bool {
        let script =
            Command { kind: Kind::Script, partitions: &[], key: None, is_call: false, is_long: false };
        starts_here(&script, &*self.driver.committer)
    }

    /// Reads strings in their order, with one check of the lease, while this node has their values at hand
    /// and `take` accepts them. Returns their number. If that is 0, the values that `take` got may be stale.
    pub fn read_here(&self, keys: &[&[u8]], take: &mut dyn FnMut(Option<&[u8]>) -> bool) -> usize {
        self.driver.committer.router.cells.read_strings(keys, take)
    }

    /// Returns whether this node is the primary of a partition.
    #[inline]
    pub fn is_primary(&self, partition: Partition) -> bool {
        self.driver.committer.is_primary(partition)
    }

    /// Returns the reply of a call that reads one key of a partition, if this node has that at hand, the
    /// work is small, and the reply is no error.
    pub fn call_here(&self, partition: Partition, call: Call) -> Option<caskade_kv::Reply> {
        self.driver.committer.router.cells.read_call(partition, &call.into())
    }

    /// Returns whether a command on a stored key would repeat a wait that has timed out in its pipeline.
    pub fn would_wait_again(&self, key: &Bytes) -> bool {
        !self.driver.can_serve([key])
    }

    /// Executes a body as a transaction of its own.
    ///
    /// # Errors
    /// As [`Driver::execute`].
    pub async fn run_body(&self, body: Arc<dyn Body>, presence: Option<Presence>) -> Result<Output, Abort> {
        let done = self.driver.execute(Work { presence, ..Work::of(vec![Part::Body(body)]) }).await?;
        done.and_then(|mut done| done.bodies.pop()).ok_or_else(impossible)
    }
}

impl Driver {
    /// Waits until the writes in this node's log have ended. Returns `false` after the request time-out.
    pub(crate) async fn wait_for_log(&self) -> bool {
        let (sender, appended) = tokio::sync::oneshot::channel();
        self.shared().engine.append(Vec::new(), move |result| drop(sender.send(result)));
        tokio::time::timeout(self.timeout(), appended).await.is_ok()
    }
}

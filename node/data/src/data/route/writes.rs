//! Small writes that this node forwards leave together, at the end of the thread's batch.
//!
//! Only writes whose partitions have the same copies share a call, so none waits for a node that it does not
//! need itself. Invariant: the writes of a partition reach their link in the order of their arrival.

use std::cell::RefCell;
use std::sync::Arc;

use parking_lot::ReentrantMutex;
use smallvec::SmallVec;

use crate::exchange::{self, Sleeper};
use crate::id::NodeId;
use crate::kv::{Action, Operation};

/// Maximum number of writes of one call.
const WRITES_MAX: usize = 256;
/// Maximum bytes of key and value of a write that shares a call.
const WRITE_BYTES_MAX: u64 = 4 << 10;

/// The nodes of a partition's copies, the primary first.
pub(super) type Copies = SmallVec<[NodeId; 3]>;

/// Returns whether an operation is a small write whose result is small too.
pub(super) fn can_share_call(Operation { key, action }: &Operation) -> bool {
    matches!(action, Action::Set { return_old: false, .. } | Action::Delete | Action::Expire(..))
        && key.len() as u64 + action.bytes() <= WRITE_BYTES_MAX
}

/// The writes of one call, with the receivers of their results.
pub(super) struct Call<R> {
    pub(super) copies: Copies,
    pub(super) operations: Vec<Operation>,
    pub(super) receivers: Vec<R>,
}

/// The calls that are not sent yet.
pub(super) struct Writes<R> {
    /// Locked while they are sent. A call that fails at once may add the next write of its key meanwhile.
    unsent: ReentrantMutex<RefCell<Vec<Call<R>>>>,
    send: Box<dyn Fn(Call<R>) + Send + Sync>,
}

impl<R: Send + 'static> Writes<R> {
    pub(super) fn new(send: impl Fn(Call<R>) + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { unsent: ReentrantMutex::default(), send: Box::new(send) })
    }

    /// Adds a write to the next call for these copies.
    pub(super) fn add(self: &Arc<Self>, copies: Copies, operation: Operation, receiver: R) {
        {
            let unsent = self.unsent.lock();
            let mut calls = unsent.borrow_mut();
            match calls.iter_mut().find(|call| call.copies == copies && call.operations.len() < WRITES_MAX) {
                Some(call) => {
                    call.operations.push(operation);
                    call.receivers.push(receiver);
                }
                None => calls.push(Call { copies, operations: vec![operation], receivers: vec![receiver] }),
            }
        }
        exchange::wake(self);
    }

    /// Sends all calls now.
    pub(super) fn flush(&self) {
        let unsent = self.unsent.lock();
        unsent.take().into_iter().for_each(&self.send);
    }
}

impl<R: Send + 'static> Sleeper for Writes<R> {
    fn wake(&self) {
        exchange::batch(|| self.flush());
    }
}

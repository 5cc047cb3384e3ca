//! Makes KEYS and its kin atomic with their transaction, although they lock no keys (rule R37).
//!
//! One *walk* under the locks of a transaction that only reads is atomic with it: its keys keep their records
//! during the walk. Any other transaction with a walk aborts, and runs again in a standstill.

use std::sync::Arc;

use futures::future::BoxFuture;

use super::work::Done;
use super::workspace::{Abort, Workspace};
use crate::partition::DataBug;

/// The execution of a transaction.
pub type Execution<'a> = BoxFuture<'a, Result<Option<Done>, Abort>>;

/// The means to stop the commands of all other clients.
pub trait Stopper: Send + Sync {
    /// Polls an execution only while no other client uses keys. Its caller is the only command of its
    /// connection that runs.
    fn in_standstill<'a>(&'a self, execution: Execution<'a>) -> Execution<'a>;
}

impl std::fmt::Debug for dyn Stopper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Stopper")
    }
}

impl PartialEq for dyn Stopper {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::addr_eq(self, other)
    }
}

impl Eq for dyn Stopper {}

/// The walks of one transaction.
#[derive(Default)]
pub(super) struct Walks {
    /// Whether the other clients are stopped.
    has_standstill: bool,
    /// The question of the first walk, and the means of its command.
    first: Option<(Vec<u8>, Arc<dyn Stopper>)>,
    /// Whether there was one with another question.
    are_several: bool,
    /// Whether a SCAN has had the cursor 0.
    has_begun_scan: bool,
}

impl Walks {
    pub(super) fn new(has_standstill: bool) -> Self {
        Self { has_standstill, ..Self::default() }
    }
}

impl Workspace {
    /// Notes a walk whose result must be atomic with the transaction. Equal questions share one answer.
    /// Aborts the transaction if it already needs a standstill.
    pub fn note_walk(&mut self, question: &[u8], stopper: &Arc<dyn Stopper>) {
        let (first, _) = self.walks.first.get_or_insert_with(|| (question.to_vec(), Arc::clone(stopper)));
        self.walks.are_several |= first != question;
        if let Err(abort) = self.check_walks(false) {
            self.abort(abort);
        }
    }

    /// Notes the cursor of a SCAN. Returns whether it continues an iteration that this transaction has begun.
    pub fn continues_scan(&mut self, cursor: u64) -> bool {
        self.walks.has_begun_scan |= cursor == 0;
        self.walks.has_begun_scan && cursor != 0
    }

    /// Checks that the walks so far are atomic with the transaction.
    ///
    /// # Errors
    /// It needs a standstill.
    pub(super) fn check_walks(&self, has_messages: bool) -> Result<(), Abort> {
        let Some((_, stopper)) = self.walks.first.as_ref().filter(|_| !self.walks.has_standstill) else {
            return Ok(());
        };
        // A key that the transaction finds while it runs is locked only after the walk.
        let has_late_keys = self.is_later_round || !self.inputs.guessed.is_empty();
        let has_effects = has_messages || self.written().next().is_some();
        let is_atomic = !(self.walks.are_several || has_late_keys || has_effects);
        if is_atomic || DataBug::WalksBesideWriters.is_planted() {
            return Ok(());
        }
        Err(Abort::NeedsStandstill(Arc::clone(stopper)))
    }
}

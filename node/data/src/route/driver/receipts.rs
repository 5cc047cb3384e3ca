//! The receipts that commit with a transaction, so that its result outlasts its entry node.
//!
//! That of a blocking pop has its elements (rule R21), and that of a transaction with a flush has the keys
//! which the flush must keep (rule R34). Invariant: a receipt is read and written under its guard's lock.

use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::replicated::position_of;
use caskade_engine::spaces::receipt_key;
use caskade_kv::{
    Action, Answer, Effect, Failure, Once, Operation, Outcome, Purpose, Reply, Transaction, beyond_limit,
};

use super::attempt::{Attempt, Results};
use super::handle::Driver;
use super::work::{Done, Part, Work};
use super::workspace::Abort;
use crate::partition::{RECEIPT_BYTES_MAX, bars_request, guard_of, popped, receipt_of};
use crate::route::commit::two_phase::UNNUMBERED;

/// Time for which the receipt of a flush lasts. The flush ends it, however long that is stuck.
const FLUSH_RECEIPT_MS: u64 = 365 * 24 * 3_600_000;
/// Bytes of such a receipt beside its positions.
const OVERHEAD_BYTES: u64 = 32;
const LANE_TAKEN: &str = "an earlier pop is not settled; nothing was done; retry";

fn is_pop(receipt: &Once) -> bool {
    matches!(receipt.purpose, Purpose::Execute { undo: Some(_), .. })
}

impl Driver {
    /// Executes a blocking pop that watches keys of other partitions. Answers as its primary would.
    pub(in crate::route) async fn pop(&self, receipt: Box<Once>) -> Answer {
        let Some(Transaction { watched, steps }) = receipt.transaction().cloned() else {
            return Ok(Outcome::Unmet);
        };
        let parts = steps.into_iter().map(Part::Step).collect();
        match self.execute(Work { watched, receipt: Some(receipt), ..Work::of(parts) }).await {
            Ok(done) => Ok(Outcome::Transaction(done.map(|done| done.outcomes))),
            Err(Abort::Failed(Failure::Refused(why))) if why == LANE_TAKEN => Ok(Outcome::Unmet),
            Err(Abort::Failed(failure)) => Err(failure),
            Err(Abort::Reply(_) | Abort::NeedsStandstill(_)) => {
                Err(caskade_kv::ActionError::Impossible.into())
            }
        }
    }

    /// Returns the outcome in a receipt, once no commit of it is under way; `None` if it has none.
    ///
    /// # Errors
    /// Its partition cannot tell now.
    pub(in crate::route) async fn stored_outcome(&self, receipt: &Once) -> Result<Option<Outcome>, Failure> {
        let transaction = Transaction { watched: vec![(guard_of(receipt), 0)], steps: Vec::new() };
        let purpose = Purpose::Execute { transaction, is_repeat: false, undo: None };
        let once = Box::new(Once { key: receipt.key.clone(), purpose, ..*receipt });
        let asked = Operation { key: guard_of(receipt), action: Action::Once(once) };
        let outcome = self.committer.router.submit_now(asked).wait().await?;
        Ok(Some(outcome).filter(|it| matches!(it, Outcome::Transaction(Some(steps)) if !steps.is_empty())))
    }

    /// Returns the receipt for the transaction of a flush with this name.
    pub fn receipt_of_flush(&self, name: &str) -> Box<Once> {
        let key = receipt_key(0, name.as_bytes()).into();
        let until_ms = self.shared().time.now_ms() + FLUSH_RECEIPT_MS;
        Box::new(Once { key, number: 1, until_ms, purpose: Purpose::Confirm })
    }

    /// Returns its [`Done::kept`]; `None` if that transaction has written nothing, or the flush has ended.
    ///
    /// # Errors
    /// The partition of the receipt cannot tell now.
    pub async fn kept_by_flush(&self, name: &str) -> Result<Option<Vec<u64>>, Failure> {
        let stored = self.stored_outcome(&self.receipt_of_flush(name)).await?;
        let Some(Outcome::Transaction(Some(outcomes))) = stored else { return Ok(None) };
        let [Ok(Outcome::Reply(Reply::Bulk(bytes)))] = &outcomes[..] else { return Ok(None) };
        Ok(Some(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()))
    }

    /// Frees the space of that receipt. A failure costs only this space.
    pub async fn forget_flush(&self, name: &str) {
        let once = Once { until_ms: self.shared().time.now_ms(), ..*self.receipt_of_flush(name) };
        let router = Arc::clone(&self.committer.router);
        drop(
            router
                .submit_now(Operation { key: once.key.clone(), action: Action::Once(Box::new(once)) })
                .wait()
                .await,
        );
    }
}

impl Attempt<'_> {
    /// Completes the result of an evaluated member, and refuses one that cannot have its receipt.
    pub(super) fn prepare_receipt(&self, work: &Work, done: &mut Done) -> Result<(), Failure> {
        if work.has_flush() {
            let workspace = self.workspace.lock();
            let has_value = |key: &&Bytes| workspace.state(key).flatten().is_some();
            done.kept = workspace.written().filter(has_value).map(|key| position_of(key)).collect();
            let room = self.driver.shared().limits.value_bytes_max.min(RECEIPT_BYTES_MAX as u64);
            let most = room.saturating_sub(OVERHEAD_BYTES) as usize / size_of::<u64>();
            let text = || format!("a transaction with a flush writes more than {most} keys");
            return if done.kept.len() <= most { Ok(()) } else { Err(beyond_limit(&text())) };
        }
        match &work.receipt {
            Some(receipt) if !is_pop(receipt) => self.check_delegated(receipt, done),
            Some(receipt) if bars_request(self.workspace.lock().stored(&receipt.key), receipt) => {
                Err(Failure::Refused(LANE_TAKEN.to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Returns the writes of the receipts of the members with these results.
    pub(super) fn receipts(&self, results: &Results) -> Vec<(Bytes, Effect)> {
        let value_bytes_max = self.driver.shared().limits.value_bytes_max;
        Vec::from_iter(self.group.members.iter().zip(results).filter_map(|(member, done)| {
            let (receipt, done) = (member.work.receipt.as_deref()?, done.as_ref()?);
            let outcomes = if member.work.has_flush() {
                // A flush by itself must work on a full disk.
                self.workspace.lock().written().next()?;
                let positions = done.kept.iter().flat_map(|position| position.to_le_bytes());
                vec![Ok(Outcome::Reply(Reply::Bulk(positions.collect())))]
            } else {
                done.outcomes.clone()
            };
            let mut outcome = Outcome::Transaction(Some(outcomes));
            outcome.renumber(&|version| if version < UNNUMBERED { version } else { 0 });
            let is_needed = !is_pop(receipt) || popped(&outcome).is_some();
            is_needed.then(|| (receipt.key.clone(), receipt_of(receipt, outcome, value_bytes_max)))
        }))
    }
}

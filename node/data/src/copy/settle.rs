//! Reconciles with an in-sync replica: after a failover, and when repair finds that two copies differ.
//!
//! An in-sync replica may become the primary at any moment, so it must never hold half of an atomic write.
//! All keys of such a write are of one partition. So the primary settles all differences by one ordered write
//! of several records (rule R14). The write carries the primary's own state of each key under the primary's
//! term: a tombstone if the primary has no record. A syncing replica never becomes primary before its digest
//! is equal, so it receives the records as they are.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::id::{Partition, Term};
use caskade_kv::Effect;

use super::differences::Differences;
use super::reconciler::Reconciler;
use super::transfer::{CopyError, ROOM_PAUSE, Transfer};
use crate::partition::{BATCH_BYTES_MAX, DataBug, Phase, SEQUENCE_MAX, batch_bytes, record};

impl Reconciler {
    /// Settles the differences between this primary and an in-sync replica.
    pub(crate) async fn settle_differences(
        self: &Arc<Self>,
        transfer: Transfer,
        differences: &Differences,
    ) -> Result<(), CopyError> {
        let Transfer { partition, term, .. } = transfer;
        let mut keys = self.differing_keys(transfer, differences).await?;
        if !keys.is_empty() && !DataBug::SettlesCopiesApart.is_planted() {
            keys.extend(self.differing_keys_of_others(transfer).await?);
        }
        // Two keys at one position are found at each of its differences.
        keys.sort_unstable();
        keys.dedup();
        self.transfers.warm(&keys).await;
        while self.shared.has_many_writes() {
            tokio::time::sleep(ROOM_PAUSE).await;
        }
        if !keys.is_empty() {
            self.doubt_history(transfer).await?;
        }
        self.order_again(partition, term, &keys)
    }

    /// Returns the keys in which the two copies differ.
    async fn differing_keys(
        &self,
        transfer: Transfer,
        differences: &Differences,
    ) -> Result<Vec<Bytes>, CopyError> {
        let Differences { send, supersede, supersede_unknown, .. } = differences;
        // Even with empty keys and values, so many records exceed one write: none of them is read.
        let least_bytes = batch_bytes(&record(Bytes::new(), Effect::Remove));
        if (send.len() + supersede.len() + supersede_unknown.len()) as u64 * least_bytes > BATCH_BYTES_MAX {
            return Err(CopyError::TooMuch);
        }
        let mut keys = self.transfers.own_keys(transfer.partition, send).await?;
        keys.extend(self.transfers.own_keys(transfer.partition, supersede).await?);
        keys.extend(self.transfers.keys_of(transfer, supersede_unknown).await?);
        Ok(keys)
    }

    /// Returns the keys in which the other in-sync replicas of a new primary differ. The write reaches
    /// them, too, and without these keys it would replace a part of an atomic write there.
    async fn differing_keys_of_others(
        self: &Arc<Self>,
        Transfer { partition, term, node, .. }: Transfer,
    ) -> Result<Vec<Bytes>, CopyError> {
        let unreconciled = self.cells.with_primary(partition, term, |primary| primary.unreconciled());
        let mut keys: Vec<Bytes> = Vec::new();
        for other in unreconciled.ok_or(CopyError::Void)?.into_iter().filter(|other| *other != node) {
            let transfer = self.transfers.begin(partition, term, other)?;
            let digests = self.transfers.compare_digests(partition, term, other).await?;
            if digests.mine != digests.theirs {
                let differences = self.differences_of_in_sync(transfer, digests).await?;
                keys.extend(self.differing_keys(transfer, &differences).await?);
                self.doubt_history(transfer).await?;
            }
        }
        Ok(keys)
    }

    /// Orders this primary's own state of these keys again, as one write.
    fn order_again(
        self: &Arc<Self>,
        partition: Partition,
        term: Term,
        keys: &[Bytes],
    ) -> Result<(), CopyError> {
        let done = self.cells.with_primary(partition, term, |primary| {
            // During a hand-over nothing may be ordered: the write could come after its settlement.
            if primary.phase() == Phase::Stopped || primary.last() + keys.len() as u64 > SEQUENCE_MAX {
                return Err(CopyError::Void);
            }
            let (mut records, mut bytes) = (Vec::with_capacity(keys.len()), 0);
            for key in keys {
                let record = self.transfers.newest_state(primary, key)?;
                bytes += batch_bytes(&record);
                records.push(record);
                if bytes > BATCH_BYTES_MAX && records.len() > 1 {
                    return Err(CopyError::TooMuch);
                }
            }
            self.rejoiner.origins.keep(primary, partition, &mut records)?;
            if keys.len() > 1 && records.iter().map(batch_bytes).sum::<u64>() > BATCH_BYTES_MAX {
                return Err(CopyError::TooMuch);
            }
            if !records.is_empty() {
                self.transfers.order(primary, records);
            }
            Ok(())
        });
        done.unwrap_or(Err(CopyError::Void))
    }
}

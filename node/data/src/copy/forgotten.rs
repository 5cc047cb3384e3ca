//! Lets the newest copy decide in a merge by value, also where its tombstones are gone (rule R32).
//!
//! A copy drops a tombstone only while it is complete. So a key that it lacks was deleted, if the key's
//! record is no newer than that tombstone and of the same history.

use caskade_base::id::{Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::{OlderGeneration, StoreCondition};
use caskade_engine::SyncPolicy;

use super::transfer::{CopyError, Transfer, Transfers, unexpected};
use crate::message::{BulkAction, BulkAnswer};
use crate::partition::{SEQUENCE_MAX, version};
use crate::recovery::TombstoneHorizon;
use crate::shared::Shared;

impl Transfers {
    /// Asks an unmerged copy for the versions up to which it has dropped tombstones.
    pub(super) async fn forgotten(&self, transfer: Transfer) -> Result<TombstoneHorizon, CopyError> {
        if planted(Mutation::OlderBaseDecides) {
            return Ok(TombstoneHorizon::default());
        }
        match self.bulk(transfer, BulkAction::Forgotten).await? {
            BulkAnswer::Forgotten { own, shared } => Ok(TombstoneHorizon { own, shared }),
            other => Err(unexpected(&other)),
        }
    }
}

impl Shared {
    /// Answers [`BulkAction::Forgotten`].
    pub(crate) fn forgotten(&self, partition: Partition) -> BulkAnswer {
        let TombstoneHorizon { own, shared } = self.bounds_of_deletions(partition).unwrap_or_default();
        BulkAnswer::Forgotten { own, shared }
    }

    fn bounds_of_deletions(&self, partition: Partition) -> Option<TombstoneHorizon> {
        let view = self.view.load_full();
        let entry = view.state.partition(partition).filter(|_| !self.damage.is_in(partition))?;
        let collected = self.engine.collected(partition);
        if view.absences.is_base(partition, self.node)
            && !view.state.is_of_another_branch(self.node, partition)
        {
            // With weak sync, the store may have lost a part of what its source had sent.
            let is_synced = self.engine.sync_policy() == SyncPolicy::Always;
            let own = collected.max(if is_synced { entry.collected } else { 0 });
            return Some(TombstoneHorizon { own, shared: own });
        }
        let (copy, common) = self.standing.as_ref()?.continuation(&view.state, self.node, partition)?;
        // The standing lacks the failover behind a newer record. After a fork, the other side may have had
        // more.
        if collected > version(copy.term, SEQUENCE_MAX)
            && view.state.common_term(self.node, partition).is_some()
        {
            return None;
        }
        let own = copy.collected.max(collected).max(version(copy.emptied, 0));
        Some(TombstoneHorizon {
            own,
            shared: own.min(version(common, SEQUENCE_MAX)).min(copy.continued_from(common)),
        })
    }

    /// Returns the version up to which this primary has had every record of a term, although its directory
    /// went back. An awaited copy may have been outdated, so that its keys' tombstones are gone.
    pub(super) fn forgotten_after_restore(&self, partition: Partition, term: Term) -> u64 {
        let highest: u64 = self.state().continued_from(partition, term);
        if highest == u64::MAX { 0 } else { highest.min(self.engine.collected(partition)) }
    }

    /// Answers [`BulkAction::ContinuedFrom`].
    pub(crate) fn continued_from(&self, partition: Partition, term: Term) -> BulkAnswer {
        let state = self.state();
        let kept = self.standing.as_ref().and_then(|it| it.continuation(&state, self.node, partition));
        BulkAnswer::ContinuedFrom(kept.map_or(u64::MAX, |(copy, _)| copy.continued_from(term)))
    }

    /// Returns the version up to which this primary has had every record of a copy that a takeover gave up.
    /// After other losses its own store may be the one that lacks records.
    pub(super) fn forgotten_before(&self, partition: Partition, unmerged: &OlderGeneration) -> u64 {
        let state = self.state();
        let is_whole =
            state.member(self.node).is_some_and(|it| it.announcement.store != StoreCondition::Damaged);
        let collected = self.engine.collected(partition);
        let is_given_up = state.given_up().get(usize::from(partition)) == Some(unmerged);
        if is_whole && is_given_up && collected < version(unmerged.first_term, 0) { collected } else { 0 }
    }
}

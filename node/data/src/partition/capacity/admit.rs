//! Decides, before a write is ordered, whether its databases have room for it.
//!
//! Invariants: a write that adds nothing always passes. So do the elements that return to their queue (R21),
//! and a share that is prepared: it was admitted with its vote (R14).

use caskade_base::mutation::{Mutation, planted};
use caskade_engine::Record;
use caskade_engine::spaces::Database;
use caskade_kv::{Action, NewEntry, Share, TransactionId, TwoPhase, adds_no_elements, is_head};
use smallvec::SmallVec;

use super::gate::{Denial, Gate};
use super::usage::{counted_bytes, database_of};
use crate::partition::DataBug;
use crate::partition::execute::{Stopped, Waiter, record};
use crate::partition::primary::Primary;
use crate::partition::surroundings::{Conditions, Surroundings, Unknown};

/// Returns the records that a share writes to the keys of clients.
pub(super) fn records_of(share: &Share) -> impl Iterator<Item = Record> {
    let of_clients = share.writes.iter().filter(|(key, _)| database_of(key).is_some());
    of_clients.map(|(key, effect)| record(key.clone(), effect.clone()))
}

fn content(Record { value, user_flags, expiry_ms, .. }: Record) -> Option<NewEntry> {
    Some(NewEntry { value: value?, user_flags, expiry_ms })
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Admits the share of a message that would prepare or commit it.
    pub(in crate::partition) fn admit_share<N: Surroundings>(
        &self,
        (node, now): (&N, &Conditions),
        id: TransactionId,
        message: &TwoPhase,
    ) -> Result<(), Stopped<N::Damage>> {
        match (node.gate(), message) {
            (
                Some(gate),
                TwoPhase::Vote { share, .. }
                | TwoPhase::Prepare { share, .. }
                | TwoPhase::PrepareAt { share, .. }
                | TwoPhase::Commit { share, .. }
                | TwoPhase::CommitAt { share, .. },
            ) if self.locks.is_locked(id) && !planted(Mutation::SharesIgnoreLimit) => {
                self.admit((node, now), gate, &Vec::from_iter(records_of(share)))
            }
            _ => Ok(()),
        }
    }

    /// Admits the records that any other action has decided.
    #[inline]
    pub(in crate::partition) fn admit_write<N: Surroundings>(
        &self,
        (node, now): (&N, &Conditions),
        action: &Action,
        records: &[Record],
    ) -> Result<(), Stopped<N::Damage>> {
        let Some(gate) = node.gate() else { return Ok(()) };
        let returns = matches!(action, Action::Once(once) if once.transaction().is_none());
        if returns && !planted(Mutation::LimitStopsReturn)
            || DataBug::UnlockedWriteIgnoresLimit.is_planted() && matches!(action, Action::Evaluated(_))
        {
            return Ok(());
        }
        self.admit((node, now), gate, records)
    }

    fn admit<N: Surroundings>(
        &self,
        (node, now): (&N, &Conditions),
        gate: &dyn Gate,
        records: &[Record],
    ) -> Result<(), Stopped<N::Damage>> {
        let mut databases = SmallVec::<Database, 2>::new();
        for database in records.iter().filter_map(|record| database_of(&record.key)) {
            if !databases.contains(&database) && gate.policy(database).is_some() {
                databases.push(database);
            }
        }
        for database in databases {
            let own = records.iter().filter(|record| database_of(&record.key) == Some(database));
            let (mut added, mut removed) = (0, 0);
            for record in own.clone() {
                added += counted_bytes(record);
                removed += self.least_bytes_before(node, gate, record)?;
            }
            if added > removed
                && let Err(denial) = gate.take(database, added - removed, now.now_ms)
                && (removed == 0 || self.adds_data(node, own)?)
            {
                return Err(match denial {
                    Denial::Wait => Stopped::Locked,
                    Denial::Refuse(failure) => Stopped::Failed(failure),
                });
            }
        }
        Ok(())
    }

    /// Returns a close lower bound of the bytes of the key that a record replaces. Reads no string.
    fn least_bytes_before<N: Surroundings>(
        &self,
        node: &N,
        gate: &dyn Gate,
        new: &Record,
    ) -> Result<u64, Stopped<N::Damage>> {
        if let Some(pending) = self.newest_pending(&new.key) {
            return Ok(counted_bytes(pending));
        }
        let in_pages = self.usage.as_ref().and_then(|usage| usage.page_bytes_of(&new.key));
        if in_pages.is_none() && is_head(new.user_flags) {
            return Ok(self.replaced(node, new)?.as_ref().map_or(0, counted_bytes));
        }
        // The keydir rounds a length up by at most a thousandth, and includes the record's time in the
        // history. Otherwise small appends would pass any limit.
        let stored = gate.live_bytes(&new.key);
        Ok(stored.saturating_sub(stored / 1000 + size_of::<u64>() as u64) + in_pages.unwrap_or(0))
    }

    /// Returns whether records add data, by those that they replace. A head may grow without that, by a pop
    /// or a delivery.
    fn adds_data<'a, N: Surroundings>(
        &self,
        node: &N,
        records: impl Iterator<Item = &'a Record>,
    ) -> Result<bool, Stopped<N::Damage>> {
        let (mut added, mut removed) = (0, 0);
        for new in records {
            let old = self.replaced(node, new)?;
            let (before, after) = (old.as_ref().map_or(0, counted_bytes), counted_bytes(new));
            let both = old.and_then(content).zip(content(new.clone()));
            if after <= before || !both.is_some_and(|(old, new)| adds_no_elements(&old, &new)) {
                (added, removed) = (added + after, removed + before);
            }
        }
        Ok(added > removed)
    }

    /// Returns the record that a new one replaces. A damaged record counts as absent.
    fn replaced<N: Surroundings>(
        &self,
        node: &N,
        new: &Record,
    ) -> Result<Option<Record>, Stopped<N::Damage>> {
        match self.newest(node, &new.key) {
            Err(Unknown::Cold) => Err(Stopped::Cold(new.key.clone())),
            Err(Unknown::NoMemory) => Err(Stopped::NoMemory),
            found => Ok(found.ok().and_then(|(old, _)| old)),
        }
    }
}

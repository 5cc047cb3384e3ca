//! Decides, before a write is ordered, whether the disks of its copies have room for it. Pure.
//!
//! Invariants: a deletion passes any disk, and so does a small write that adds no data while the store's
//! reserve lasts. A share is prepared only while this node has room to apply it, because its transaction may
//! be acknowledged before that write (rule R14).

use caskade_base::mutation::{Mutation, planted};
use caskade_engine::Record;
use caskade_engine::spaces::{is_internal, is_receipt};
use caskade_kv::collection::shrinks;
use caskade_kv::{Action, NewEntry, Share};

use super::execute::{Stopped, Waiter, entry};
use super::need::{KeptRoom, Need};
use super::pages::records_of;
use super::pending::records_bytes;
use super::primary::Primary;
use super::surroundings::{Surroundings, Unknown};
use super::two_phase::write_bytes;

/// Upper bound of the bytes of a write that needs [`Need::Little`]. Such a write fails with `MISCONF` below
/// half of `disk_minimum`.
const SMALL_WRITE_BYTES_MAX: u64 = 64 << 10;

impl Need {
    /// Returns the need of a write that adds no data, and has values.
    fn of_values(records: &[Record]) -> Self {
        if records_bytes(records) > SMALL_WRITE_BYTES_MAX { Self::Much } else { Self::Little }
    }
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Checks the room for the records of an action other than a message of a transaction.
    #[inline]
    pub(super) fn check_room_of_write<N: Surroundings>(
        &self,
        node: &N,
        action: &Action,
        records: &[Record],
    ) -> Result<(), Stopped<N::Damage>> {
        let Err(full) = node.check_room(self, Need::Data) else { return Ok(()) };
        if records.iter().all(|record| record.value.is_none()) {
            return Ok(node.check_room(self, Need::Nothing)?);
        }
        // A full disk must take the confirmation of a pop, or its elements would return.
        let settles = matches!(action, Action::Once(once) if once.transaction().is_none());
        if settles || matches!(action, Action::Expire(..)) || self.adds_nothing(node, records)? {
            Ok(node.check_room(self, Need::of_values(records))?)
        } else {
            Err(full.into())
        }
    }

    /// Checks the room for a share. Its entry in the journal does not count as data.
    pub(super) fn check_room_of_share<N: Surroundings>(
        &self,
        node: &N,
        share: &Share,
    ) -> Result<(), Stopped<N::Damage>> {
        let Err(full) = node.check_room(self, Need::Data) else { return Ok(()) };
        let records = records_of(share);
        if self.adds_nothing(node, &records)? {
            let has_values = records.iter().any(|record| record.value.is_some());
            Ok(node.check_room(self, if has_values { Need::of_values(&records) } else { Need::Little })?)
        } else {
            Err(full.into())
        }
    }

    /// Checks the room for preparing a share and for applying it, and keeps that room if space is short.
    pub(super) fn keep_room_for_share<N: Surroundings>(
        &self,
        node: &N,
        share: &Share,
    ) -> Result<Option<KeptRoom>, Stopped<N::Damage>> {
        self.check_room_of_share(node, share)?;
        if share.writes.is_empty() || planted(Mutation::VoteWithoutRoom) {
            return Ok(None);
        }
        // A share is written twice. For each follower, this node receives about as much from other primaries.
        let copies = 1 + self.followers().len() as u64;
        let Some(kept) = node.keep_room(2 * copies * write_bytes(share)) else { return Ok(None) };
        // The disk may count as full now.
        self.check_room_of_share(node, share)?;
        Ok(Some(kept))
    }

    /// Returns whether a write only deletes keys, removes elements and sets expiries.
    fn adds_nothing<N: Surroundings>(
        &self,
        node: &N,
        records: &[Record],
    ) -> Result<bool, Stopped<N::Damage>> {
        if records.iter().all(|record| is_internal(&record.key)) {
            // A repeated request stores its receipt even if it finds nothing to delete.
            return Ok(records.iter().all(|record| record.value.is_none() || is_receipt(&record.key)));
        }
        for record in records.iter().filter(|record| !is_internal(&record.key)) {
            let Some(new) = entry(record.clone()).map(NewEntry::from) else { continue };
            let old = match self.newest(node, &record.key) {
                Err(Unknown::Cold) => return Err(Stopped::Cold(record.key.clone())),
                Err(Unknown::NoMemory) => return Err(Stopped::NoMemory),
                found => found.ok().and_then(|(old, _)| entry(old?)).map(NewEntry::from),
            };
            if !old.is_some_and(|old| shrinks(&old, &new) || only_expires(&old, &new)) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn only_expires(old: &NewEntry, new: &NewEntry) -> bool {
    new.expiry_ms != 0 && new.expiry_ms != old.expiry_ms && new.value == old.value
}

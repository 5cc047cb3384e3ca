//! Keeps the versions and cursors of clients valid when a number gets other stored keys (rule R28).
//!
//! Each partition counts its own versions, so clients see them with an offset of their database. Invariant: a
//! write gets a higher version than all that its key has had under that number. Each stored database orders
//! its keys otherwise, so a cursor carries a mark, and one of another mark begins again.

use std::num::NonZeroU32;
use std::ops::Range;

use caskade_api::databases::{DATABASES_MAX, Databases};
use caskade_base::databases::Numbering;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_data::{ChangesQuery, Plane};
use caskade_engine::scan::FREE_BITS;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::home_of;
use caskade_kv::Failure;
use futures::{StreamExt as _, TryStreamExt as _};

/// Upper bound of an offset, so that versions stay positive integers of RESP. A change beyond it is refused.
const OFFSET_MAX: u64 = 1 << 62;
/// A version that is below those of all terms, and that no record has.
const OUTDATED: u64 = (1 << 40) - 1;
/// Partitions whose versions are asked for at one time.
const ASKED_TOGETHER: usize = 128;
const MARK_MASK: u64 = (1 << FREE_BITS) - 1;

/// Returns the stored version that a client means by one that it has seen.
pub(crate) fn stored_version(seen: u64, offset: u64) -> u64 {
    seen.checked_sub(offset).unwrap_or(OUTDATED)
}

/// The mark in the cursors of a database; `None`: they have no mark.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark(Option<u64>);

impl Mark {
    pub(crate) fn of(numbering: &Numbering, number: u16) -> Self {
        let changes = numbering.changes.get(&number).filter(|_| !planted(Mutation::CursorOutlivesSwitch));
        Self(changes.map(|changes| changes & MARK_MASK))
    }

    /// Returns the place at which a client's cursor continues.
    pub(crate) fn place(self, cursor: u64) -> u64 {
        self.0.map_or(cursor, |mark| if cursor & MARK_MASK == mark { cursor - mark } else { 0 })
    }

    /// Returns the place after the last page, which began at `place`: 0 for the end. A walk does not hold the
    /// numbering, so a mover may have deleted its keys meanwhile. The client then has to ask again.
    pub(crate) fn after_end(self, plane: &Plane, number: u16, place: u64) -> u64 {
        let now = plane.directory().present();
        let may_switch = now.is_held && now.paused() == Some(number);
        if may_switch || Self::of(&now, number) != self { place.max(MARK_MASK + 1) } else { 0 }
    }

    /// Returns the cursor of a place.
    pub(crate) fn cursor(self, place: u64) -> u64 {
        self.0.filter(|_| place != 0).map_or(place, |mark| place & !MARK_MASK | mark)
    }
}

fn partitions_of(databases: &Databases, number: u16) -> Range<Partition> {
    let home = home_of(databases.stored(number));
    if databases.is_together(number) { home..home + 1 } else { all_partitions() }
}

/// Raises the offsets of the numbers whose keys get other partitions. No command on keys is in flight.
/// `switched`: the present versions of all partitions, if the change is the switch of a move.
///
/// # Errors
/// A primary does not answer, or the offsets are used up.
pub(super) async fn raise_offsets(
    plane: &Plane,
    held: &Numbering,
    after: &mut Databases,
    switched: Option<&[u64]>,
) -> Result<(), String> {
    let floors = &plane.numberings().term_floors();
    let newest = async |partitions: Range<Partition>| {
        let asked = futures::stream::iter(partitions).map(|partition| async move {
            let at = usize::from(partition);
            let query = ChangesQuery { partition, after: None, count: NonZeroU32::MIN, wait_ms: 0 };
            let version = match switched.and_then(|versions| versions.get(at)) {
                Some(version) => *version,
                None => plane.changes(query).await?.up_to,
            };
            Ok::<_, Failure>(version.max(floors.get(at).copied().unwrap_or(0)))
        });
        asked.buffered(ASKED_TOGETHER).try_collect::<Vec<u64>>().await.map_err(|why| why.to_string())
    };
    for number in 0..DATABASES_MAX {
        let former = partitions_of(&held.databases, number);
        let next = partitions_of(after, number);
        if former == next || planted(Mutation::VersionsOfNewPartition) {
            continue;
        }
        let seen = after.version_offset(number) + newest(former).await?.into_iter().max().unwrap_or(0);
        let lowest = match switched {
            Some(_) => held.copied_after,
            None => newest(next).await?.into_iter().min().unwrap_or(0),
        };
        // The keys that a swap brings have older versions. They must not equal those that clients have seen.
        let scatter = held.since.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32 | 1 << 31;
        let offset = seen.saturating_sub(lowest) + scatter;
        if offset > OFFSET_MAX {
            return Err(format!("database {number} has used up its versions, so use another number"));
        }
        after.version_offsets.insert(number, offset);
    }
    Ok(())
}

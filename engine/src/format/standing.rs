//! Standing of a record in the history, in the two highest bits of its era.
//!
//! A record with one of these bits never has the present era of its partition. So a start, the keydir and
//! merges treat it like a record of a dropped partition, and only lookups of the past read it.

use super::Era;

/// Lowest bit of an era that holds the standing.
const STANDING_AT: u32 = 30;

/// Highest era of a partition.
pub(crate) const ERA_MAX: Era = 1_073_741_823;

const _: () = assert!(ERA_MAX < 1 << STANDING_AT);

/// Meaning of a record for the history of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// A record that this store has published, or will publish.
    Own = 0,
    /// A former record that another copy has sent.
    Inherited = 1,
    /// A tombstone with the version of an inherited value, and the time at which that value was replaced. The
    /// two are removed together, so the value ends even if its successor is removed first.
    End = 2,
    /// A tombstone with the version of an own record that is no part of the history.
    Void = 3,
}

impl Standing {
    /// Returns the era of a record of this standing, in a partition whose era is `present`.
    pub(crate) fn era(self, present: Era) -> Era {
        present ^ (self as Era) << STANDING_AT
    }

    /// Returns the standing of a record of this era; `None` if its partition was dropped since.
    pub(crate) fn of(era: Era, present: Era) -> Option<Self> {
        let all = [Self::Own, Self::Inherited, Self::End, Self::Void];
        all.into_iter().find(|standing| standing.era(present) == era)
    }
}

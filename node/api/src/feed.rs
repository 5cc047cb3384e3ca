//! The position of a reader of `CASK.CHANGES`, and the rule by which it detects a gap.
//!
//! Each page names the partition's *horizon*: the version after which the node knows every change. Up to the
//! horizon, merges may have collected tombstones, or the cluster may have lost writes (in a takeover, for
//! instance). A reader has a gap if the horizon passes its position. A horizon that the reader found when it
//! began is no gap: it never received the keys that were deleted before.

use serde::{Deserialize, Serialize};

/// The position of a reader in the changes of one partition. The default is that of a reader without any key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Version up to which the reader has all changes.
    pub after: u64,
    /// The highest horizon of its pages.
    horizon: u64,
}

impl Position {
    /// Returns whether a horizon hides changes after this position.
    pub fn is_passed_by(self, horizon: u64) -> bool {
        horizon > self.after.max(self.horizon)
    }

    /// Returns the position after a page that was requested at this one.
    ///
    /// Returns `None` if the reader may have missed changes. It then discards the page and its keys of the
    /// partition, and begins at the default position.
    #[must_use]
    pub fn after_page(self, up_to: u64, horizon: u64) -> Option<Self> {
        let has_gap = self.after > 0 && self.is_passed_by(horizon);
        (!has_gap).then_some(Self { after: up_to.max(self.after), horizon: horizon.max(self.horizon) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_horizon_that_passes_the_reader_is_a_gap() {
        let first = Position::default().after_page(5, 20).unwrap();
        assert_eq!(first.after_page(30, 21), None, "a key of the first page may be deleted");
        let last = first.after_page(30, 20).unwrap();
        assert_eq!(last.after_page(40, 30).map(|position| position.after), Some(40));
        assert_eq!(last.after_page(40, 31), None);
    }
}

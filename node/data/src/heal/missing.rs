//! The damaged records of this node's store that no copy that answers has whole.
//!
//! A record is noted when healing finds no source for it, and stays noted until the keydir has another
//! version of its key or the record is whole again. So a report of damage ends with its cause.

use std::collections::BTreeMap;

use caskade_base::id::Partition;
use parking_lot::Mutex;

use crate::message::DamagedRecord;

/// Maximum number of noted records; others are noted when these are mended.
const NOTED_MAX: usize = 65_536;

/// The records that are noted, by place; the value is the version.
#[derive(Debug, Default)]
pub(crate) struct Missing(Mutex<BTreeMap<(Partition, u64), u64>>);

impl Missing {
    /// Notes that no other copy has the record at this place.
    pub(crate) fn is_missing(&self, partition: Partition, position: u64, version: u64) {
        let mut noted = self.0.lock();
        if noted.len() < NOTED_MAX || noted.contains_key(&(partition, position)) {
            noted.insert((partition, position), version);
        }
    }

    /// Forgets what was noted of this place.
    pub(crate) fn is_there(&self, partition: Partition, position: u64) {
        self.0.lock().remove(&(partition, position));
    }

    /// Returns the noted records, and forgets those for which `is_needed` returns false.
    pub(crate) fn retain(&self, is_needed: impl Fn(Partition, u64, u64) -> bool) -> Vec<DamagedRecord> {
        let mut noted = self.0.lock();
        noted.retain(|(partition, position), version| is_needed(*partition, *position, *version));
        noted.iter().map(|((partition, position), version)| (*partition, *position, *version)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(missing: &Missing) -> Vec<DamagedRecord> {
        missing.retain(|_, _, _| true)
    }

    #[test]
    fn record_is_noted_once_and_within_bounds() {
        let missing = Missing::default();
        missing.is_missing(7, 1, 5);
        missing.is_missing(7, 1, 6);
        missing.is_missing(8, 1, 5);
        assert_eq!(all(&missing), [(7, 1, 6), (8, 1, 5)]);
        missing.is_there(7, 1);
        assert_eq!(all(&missing), [(8, 1, 5)]);
        (0..2 * NOTED_MAX as u64).for_each(|position| missing.is_missing(9, position, 1));
        assert_eq!(all(&missing).len(), NOTED_MAX);
        missing.is_missing(8, 1, 9);
        assert_eq!(all(&missing).first(), Some(&(8, 1, 9)), "what is noted is kept up");
    }
}

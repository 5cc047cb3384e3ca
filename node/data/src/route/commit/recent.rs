//! A bounded cache of the recent writes of this node's transactions. Its entries may be stale.

use std::collections::HashMap;

use bytes::Bytes;
use caskade_kv::Entry;
use parking_lot::Mutex;

/// Upper bound of the bytes of one of the two generations of recent writes.
const GENERATION_BYTES_MAX: usize = 8 << 20;
/// Upper bound of the bytes of a value that is remembered.
pub(super) const VALUE_BYTES_MAX: usize = 16 << 10;
/// Bytes that a remembered write takes besides its key and value.
const OVERHEAD_BYTES: usize = 128;

/// The newest writes of this node's transactions in partitions of which it has no copy.
#[derive(Default)]
pub(super) struct RecentWrites(pub(super) Mutex<Generations>);

#[derive(Default)]
pub(super) struct Generations {
    /// `None`: the key was removed.
    young: HashMap<Bytes, Option<Entry>>,
    young_bytes: usize,
    old: HashMap<Bytes, Option<Entry>>,
}

impl Generations {
    pub(super) fn insert(&mut self, key: &Bytes, entry: Option<Entry>) {
        let bytes = |entry: &Option<Entry>| {
            OVERHEAD_BYTES + key.len() + entry.as_ref().map_or(0, |entry| entry.value.len())
        };
        if self.young_bytes + bytes(&entry) > GENERATION_BYTES_MAX {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
        self.young_bytes += bytes(&entry);
        // Copies, because a slice would keep its client's whole buffer in memory.
        let entry = entry.map(|entry| Entry { value: Bytes::copy_from_slice(&entry.value), ..entry });
        let former = self.young.insert(Bytes::copy_from_slice(key), entry);
        self.young_bytes -= former.as_ref().map_or(0, bytes);
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Entry> {
        self.young.get(key).or_else(|| self.old.get(key)).cloned().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_write_of_a_key_is_returned_until_two_generations_have_passed() {
        let value = Bytes::from(vec![0; VALUE_BYTES_MAX]);
        let at = |version| Some(Entry { value: value.clone(), user_flags: 0, expiry_ms: 0, version });
        let (mut recent, key) = (Generations::default(), Bytes::from("key"));
        let fill = |recent: &mut Generations, round: usize| {
            for number in 0..GENERATION_BYTES_MAX / VALUE_BYTES_MAX {
                recent.insert(&format!("{round}:{number}").into(), at(0));
            }
        };
        (1..10_000).for_each(|version| recent.insert(&key, at(version)));
        assert!(recent.old.is_empty(), "a key that is written again takes no further room");
        fill(&mut recent, 0);
        assert_eq!(recent.get(&key), at(9_999));
        recent.insert(&key, None);
        assert_eq!(recent.get(&key), None);
        recent.insert(&key, at(1));
        (1..3).for_each(|round| fill(&mut recent, round));
        assert_eq!(recent.get(&key), None);
    }
}

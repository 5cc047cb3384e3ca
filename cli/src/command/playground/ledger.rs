//! The account of the playground's load: the acknowledged writes, and the result of reading them back.
//!
//! The load rewrites [`KEYS`] keys in turn. It reads a key first, and writes the next number on the condition
//! that the key is unchanged. So no write hides a loss or replaces a user's value, and a write that arrives
//! late cannot undo a newer one. A write is lost if a read returns neither it nor a successor. A write
//! without an acknowledgement and a read without an answer count for nothing.

/// Number of keys of the load; it bounds the memory here and the live data of the nodes.
pub(super) const KEYS: usize = 500;
/// Length of a value of the load.
const VALUE_BYTES: usize = 200;

/// Totals since the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) acknowledged: u64,
    /// Acknowledged writes that were read back, the lost ones included.
    pub(super) checked: u64,
    pub(super) lost: u64,
    /// Key of the newest lost write.
    pub(super) lost_key: String,
}

/// A conditional write of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Write {
    index: usize,
    /// Number that the key must have; 0: it must be absent.
    former: u64,
}

impl Write {
    pub(super) fn command(self) -> redis::Cmd {
        let mut command = redis::cmd("SET");
        command.arg(key(self.index)).arg(value(self.former + 1));
        match self.former {
            0 => command.arg("NX"),
            former => command.arg("IFEQ").arg(value(former)),
        };
        command
    }
}

/// State of one key.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// Number of the newest acknowledged write, unless that was counted as lost.
    acknowledged: Option<u64>,
    /// Whether that write has never been read back.
    is_unchecked: bool,
    /// Whether the next round must read the key.
    is_due: bool,
}

/// The state of all keys, and the totals.
pub(super) struct Ledger {
    slots: Vec<Slot>,
    /// The key whose turn is next.
    next: usize,
    counts: Counts,
}

impl Ledger {
    pub(super) fn new() -> Self {
        Self { slots: vec![Slot::default(); KEYS], next: 0, counts: Counts::default() }
    }

    pub(super) fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Returns the keys that a round reads, each once, and whether it then writes them. It writes the next
    /// `writes` keys.
    pub(super) fn next_round(&mut self, writes: usize) -> Vec<(usize, bool)> {
        let first = self.next;
        self.next = (first + writes) % KEYS;
        let all = (0..KEYS).map(|index| (index, (index + KEYS - first) % KEYS < writes));
        all.filter(|&(index, is_written)| is_written || self.slots[index].is_due).collect()
    }

    /// Makes the next round read every acknowledged write again.
    pub(super) fn doubt_all(&mut self) {
        for slot in &mut self.slots {
            slot.is_due = slot.acknowledged.is_some();
        }
    }

    /// Records the answer to a read. Returns the write that may follow; `None` if the value is a user's.
    pub(super) fn on_read(&mut self, index: usize, found: Option<&[u8]>) -> Option<Write> {
        let number = found.map_or(Some(0), number_of);
        let slot = &mut self.slots[index];
        self.counts.checked += u64::from(slot.is_unchecked);
        (slot.is_unchecked, slot.is_due) = (false, false);
        if slot.acknowledged.is_some_and(|acknowledged| number.is_none_or(|number| number < acknowledged)) {
            slot.acknowledged = None;
            self.counts.lost += 1;
            self.counts.lost_key = key(index);
        }
        number.map(|former| Write { index, former })
    }

    pub(super) fn on_acknowledged(&mut self, write: Write) {
        self.slots[write.index] =
            Slot { acknowledged: Some(write.former + 1), is_unchecked: true, is_due: true };
        self.counts.acknowledged += 1;
    }
}

pub(super) fn key(index: usize) -> String {
    format!("playground:{index:03}")
}

fn value(number: u64) -> String {
    format!("{:.<VALUE_BYTES$}", format!("write {number} of the playground's load "))
}

/// Returns the number in a value of the load; `None` for any other value.
fn number_of(found: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(found).ok()?;
    let number = text.split(' ').nth(1)?.parse().ok()?;
    ((1..u64::MAX).contains(&number) && text == value(number)).then_some(number)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn read(ledger: &mut Ledger, index: usize, number: u64) -> Option<Write> {
        ledger.on_read(index, (number > 0).then(|| value(number)).as_deref().map(str::as_bytes))
    }

    /// Returns a ledger in which write 5 of key 7 is acknowledged and was read back.
    fn with_one_write() -> Ledger {
        let mut ledger = Ledger::new();
        let write = read(&mut ledger, 7, 4).unwrap();
        ledger.on_acknowledged(write);
        assert_eq!(ledger.next_round(0), [(7, false)]);
        read(&mut ledger, 7, 5);
        assert_eq!(ledger.next_round(0), []);
        ledger
    }

    #[test]
    fn absent_older_or_foreign_value_is_one_lost_write() {
        for found in [None, Some(value(4)), Some("write 9 by a user".to_owned())] {
            let mut ledger = with_one_write();
            ledger.doubt_all();
            assert_eq!(ledger.next_round(0), [(7, false)]);
            for _ in 0..2 {
                ledger.on_read(7, found.as_deref().map(str::as_bytes));
            }
            let lost_key = "playground:007".to_owned();
            assert_eq!(ledger.counts(), &Counts { acknowledged: 1, checked: 1, lost: 1, lost_key });
        }
    }

    #[test]
    fn value_of_a_user_is_never_replaced() {
        for found in [b"".as_slice(), b"mine", b"\xff", b"write 3", value(0).as_bytes()] {
            assert_eq!(Ledger::new().on_read(0, Some(found)), None);
        }
    }

    /// The store is a model: reads fail, answers get lost, and writes without an answer arrive late.
    #[test]
    fn store_that_keeps_acknowledged_writes_loses_none_whatever_else_fails() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut ledger, mut store, mut late) = (Ledger::new(), vec![0; KEYS], Vec::new());
        let apply = |store: &mut [u64], write: Write| {
            let fits = store[write.index] == write.former;
            store[write.index] += u64::from(fits);
            fits
        };
        for _ in 0..200 {
            for (index, is_written) in ledger.next_round(random.random_range(0..300)) {
                if random.random_bool(0.2) {
                    continue;
                }
                let write = read(&mut ledger, index, store[index]).unwrap();
                if is_written && random.random_bool(0.3) {
                    late.push(write);
                } else if is_written && apply(&mut store, write) {
                    ledger.on_acknowledged(write);
                }
            }
            for write in late.extract_if(.., |_| random.random_bool(0.3)) {
                apply(&mut store, write);
            }
        }
        for (index, _) in ledger.next_round(0) {
            read(&mut ledger, index, store[index]);
        }
        let counts = ledger.counts();
        assert!(counts.acknowledged > 10_000 && store.iter().sum::<u64>() > counts.acknowledged);
        assert_eq!((counts.checked, counts.lost), (counts.acknowledged, 0));
    }
}

//! The records that keep a partition's transactions: its journal, and the shares that are stored apart. Pure.
//!
//! ```text
//! layout 1   1 | entries | times                      all peer protocols
//! layout 2   2 | urgency | entries | times            from 3 on; the entries may be votes and notes
//! layout 3   3 | urgency | slots | entries | times    from 4 on
//! ```
//!
//! The lists are in bincode. The times follow only if an entry has one; a node of peer protocol 1 ignores
//! them. `urgency` is a place in [`URGENCIES`], so that all copies sync alike. A *slot* names a reserved key
//! whose value has one further entry, in layout 1 or 2, and the checksum of that value.
//!
//! Invariants: only the journal decides which entries exist. A slot's record is written with the first
//! journal that names it, and removed with the first one that does not.

use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_engine::Record;
use caskade_engine::replicated::Urgency;
use caskade_engine::slots::{RESERVED, partition_of, reserved_key};
use caskade_kv::{Failure, TransactionId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::execute::{Stopped, Waiter};
use super::locks::{Held, Locks, Slot, UNFINISHED_MS, is_journal, journal_key};
use super::pending::Records;
use super::primary::Primary;
use super::surroundings::{Conditions, Surroundings, Unknown};
use super::two_phase::JOURNAL_BYTES_MAX;

const FIRST_LAYOUT: u8 = 1;
const VOTES_LAYOUT: u8 = 2;
const SLOTS_LAYOUT: u8 = 3;
const URGENCIES: [Urgency; 3] = [Urgency::Now, Urgency::Soon, Urgency::Late];

/// Upper bound of the bytes of a decoded journal: several times the longest record, whose numbers are short.
const DECODED_BYTES_MAX: usize = 256 << 20;
/// Upper bound of the attempts to restore a damaged journal from other copies.
const DAMAGED_TRIES: u32 = 5;
/// Beginning of the name of a slot's reserved key; its number follows.
const SLOT_NAME: &str = "share-";
/// Number of the slots of a partition: one for each bit of a set of slots.
const SLOTS: u8 = u64::BITS as u8;

impl Slot {
    fn of(record: &Record) -> Option<Self> {
        let number = (0..SLOTS).find(|number| slot_key(partition_of(&record.key), *number) == record.key)?;
        Some(Self { number, checksum: xxh3_64(record.value.as_ref()?) })
    }

    fn holds(self, record: &Record) -> bool {
        record.key == slot_key(partition_of(&record.key), self.number)
            && record.value.as_ref().is_some_and(|value| xxh3_64(value) == self.checksum)
    }
}

fn slot_key(partition: Partition, number: u8) -> Bytes {
    reserved_key(partition, &format!("{SLOT_NAME}{number}")).into()
}

/// Returns the keys that the slots of a partition may have.
pub(crate) fn all_slot_keys(partition: Partition) -> impl Iterator<Item = Bytes> {
    (0..SLOTS).map(move |number| slot_key(partition, number))
}

/// Returns whether a key is that of a slot. Its record has a meaning only through the journal.
pub(crate) fn is_slot(key: &[u8]) -> bool {
    key.strip_prefix(RESERVED).is_some_and(|name| name.starts_with(SLOT_NAME.as_bytes()))
}

fn record_of(key: Bytes, value: Option<Bytes>) -> Record {
    Record { key, version: 0, expiry_ms: 0, user_flags: 0, value }
}

/// Returns the urgency of a write's sync.
#[inline]
pub(crate) fn urgency_of(records: &[Record]) -> Urgency {
    let Some(journal) = records.last().filter(|record| is_journal(&record.key)) else { return Urgency::Now };
    match journal.value.as_deref() {
        Some([VOTES_LAYOUT | SLOTS_LAYOUT, place, ..]) => {
            URGENCIES.get(usize::from(*place)).copied().unwrap_or(Urgency::Now)
        }
        // Mostly it only drops forgotten notes.
        None if records.len() == 1 => Urgency::Late,
        _ => Urgency::Now,
    }
}

fn slots_of(journal: &Record) -> Vec<Slot> {
    match journal.value.as_deref() {
        Some([SLOTS_LAYOUT, _, rest @ ..]) if is_journal(&journal.key) => {
            decode_slots(&mut &rest[..]).unwrap_or_default()
        }
        _ => Vec::new(),
    }
}

/// Returns the keys of the slots that a journal names; none for any other record.
pub(crate) fn slot_keys(journal: &Record) -> Vec<Bytes> {
    slots_of(journal).iter().map(|slot| slot_key(partition_of(&journal.key), slot.number)).collect()
}

/// Returns whether a journal names this record of a slot.
pub(crate) fn names_slot(journal: &Record, record: &Record) -> bool {
    slots_of(journal).iter().any(|slot| slot.holds(record))
}

/// Returns a journal that contains the entries of these slots, and still refers to its other slots.
pub(crate) fn with_slots_inline(journal: Record, slots: &[Record]) -> Record {
    let mut locks = Locks::default();
    if slots.is_empty() || locks.take_journal(journal.value.as_deref(), 0).is_err() {
        return journal;
    }
    slots.iter().for_each(|record| locks.take_slot(record, 0));
    locks.held.iter_mut().for_each(|held| held.slot = None);
    Record { value: locks.journal(partition_of(&journal.key), Urgency::Now).value, ..journal }
}

/// Undoes [`with_slots_inline`] for the entries that are unchanged since. If the journal is still too long,
/// moves its other shares into slots that are not among these. Returns the records of the new slots.
pub(crate) fn fit_journal(journal: &mut Record, slots: &[Record], value_bytes_max: u64) -> Vec<Record> {
    let partition = partition_of(&journal.key);
    let mut locks = Locks::default();
    if locks.take_journal(journal.value.as_deref(), 0).is_err() {
        return Vec::new();
    }
    let stored = Vec::from_iter(slots.iter().filter_map(|record| Some((Slot::of(record)?, record))));
    for held in &mut locks.held {
        let value = Some(encode(&[], &[held], Urgency::Now));
        held.slot = stored.iter().find(|(_, record)| record.value == value).map(|(slot, _)| *slot);
    }
    let mut moved = Vec::new();
    if locks.inline_bytes() > value_bytes_max.min(JOURNAL_BYTES_MAX) / 2 {
        // The stored journal names them until the new one is written.
        let taken = stored.iter().fold(0, |set, (slot, _)| set | slot.bit());
        let inline = locks.held.iter().filter(|held| held.slot.is_none() && held.stage.share().is_some());
        let ids = Vec::from_iter(inline.map(|held| held.id));
        moved.extend(ids.into_iter().filter_map(|id| locks.move_to_slot(partition, id, taken)));
    }
    journal.value = locks.journal(partition, Urgency::Now).value;
    moved
}

impl Locks {
    /// Adds the transactions of a journal, except those in its slots.
    pub(super) fn take_journal(&mut self, journal: Option<&[u8]>, now_ms: u64) -> Result<(), Failure> {
        if let Some(journal) = journal {
            let (slots, entries) = decode(journal).ok_or_else(unreadable)?;
            self.unread = slots;
            entries.into_iter().for_each(|held| self.take_entry(held, now_ms));
        }
        self.read = true;
        Ok(())
    }

    /// Adds the transaction in the record of a slot, if the journal names that record.
    fn take_slot(&mut self, record: &Record, now_ms: u64) {
        let Some(place) = self.unread.iter().position(|slot| slot.holds(record)) else { return };
        if let Some((_, mut entries)) = record.value.as_deref().and_then(decode)
            && let Some(held) = entries.pop()
        {
            let slot = Some(self.unread.remove(place));
            self.take_entry(Held { slot, ..held }, now_ms);
        }
    }

    fn take_entry(&mut self, mut held: Held, now_ms: u64) {
        held.keys.sort_unstable();
        // A client may have its reply, and its finish may have ended with the former term.
        let since_ms = if held.stage.is_of_votes() { now_ms.saturating_sub(UNFINISHED_MS) } else { now_ms };
        let bytes = held.stage.entry_bytes(&held.keys);
        self.held.push(Held { since_ms, looked_ms: since_ms, bytes, ..held });
    }

    fn slots(&self) -> impl Iterator<Item = Slot> + Clone {
        self.held.iter().filter_map(|held| held.slot).chain(self.unread.iter().copied())
    }

    fn used_slots(&self) -> u64 {
        self.slots().fold(0, |set, slot| set | slot.bit())
    }

    /// Gives the entry of a transaction the lowest free slot outside the set `taken`. Returns the slot's
    /// record, which must be written no later than the next journal.
    pub(super) fn move_to_slot(
        &mut self,
        partition: Partition,
        id: TransactionId,
        taken: u64,
    ) -> Option<Record> {
        let number =
            Some((self.used_slots() | taken).trailing_ones() as u8).filter(|number| *number < SLOTS)?;
        let held = self.get_mut(id)?;
        let value = encode(&[], &[held], Urgency::Now);
        held.slot = Some(Slot { number, checksum: xxh3_64(&value) });
        Some(record_of(slot_key(partition, number), Some(value)))
    }

    /// Returns the journal's record. If no transaction is prepared or committed, returns a tombstone.
    pub(super) fn journal(&self, partition: Partition, urgency: Urgency) -> Record {
        let is_inline = |held: &&Held| held.is_in_journal() && held.slot.is_none();
        let entries = SmallVec::<&Held, 8>::from_iter(self.held.iter().filter(is_inline));
        let slots = Vec::from_iter(self.slots());
        let value = (!entries.is_empty() || !slots.is_empty()).then(|| encode(&slots, &entries, urgency));
        record_of(journal_key(partition), value)
    }

    /// Returns the number of the records that [`Locks::end_write`] adds.
    pub(super) fn journal_records(&self) -> u64 {
        u64::from(self.freed.count_ones()) + 1
    }

    /// Completes a write with the tombstones of the freed slots, and with the present journal.
    pub(super) fn end_write(&mut self, partition: Partition, records: &mut Records, journal: Record) {
        self.outdated_ms = None;
        if self.freed != 0 {
            let unused = std::mem::take(&mut self.freed) & !self.used_slots();
            let numbers = (0..SLOTS).filter(|number| (unused >> number) & 1 == 1);
            records.extend(numbers.map(|number| record_of(slot_key(partition, number), None)));
        }
        records.push(journal);
    }

    /// Returns a write of these records and the journal.
    pub(super) fn write(&mut self, partition: Partition, mut records: Records, urgency: Urgency) -> Records {
        let journal = self.journal(partition, urgency);
        self.end_write(partition, &mut records, journal);
        records
    }
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Reads the journal and its slots. Changes no transaction unless all of them can be read.
    pub(super) fn read_journal<N: Surroundings>(
        &mut self,
        node: &N,
        partition: Partition,
        now: &Conditions,
    ) -> Result<(), Stopped<N::Damage>> {
        let now_ms = now.now_ms;
        let key = journal_key(partition);
        let journal = match self.newest(node, &key) {
            Ok((found, _)) => found,
            // The store has lost records, perhaps this one: the transactions in it are lost, too.
            Err(Unknown::Lost(_)) => return Ok(self.locks.take_journal(None, now_ms)?),
            // Only an empty journal is dispensable. Any other may hold an acknowledged write of any key.
            Err(_) if self.locks.damaged >= DAMAGED_TRIES && !node.is_live(&key) => None,
            Err(unknown) => return Err(self.note_damaged(&key, unknown)),
        };
        let mut slots = Vec::new();
        for key in journal.iter().flat_map(slot_keys) {
            let found = match self.newest_pending(&key) {
                Some(pending) => Ok(Some(pending.clone())),
                None if node.is_live(&key) => node.stored(&key),
                None => Ok(None),
            };
            slots.extend(found.map_err(|unknown| self.note_damaged(&key, unknown))?);
        }
        self.locks.take_journal(journal.as_ref().and_then(|record| record.value.as_deref()), now_ms)?;
        slots.iter().for_each(|record| self.locks.take_slot(record, now_ms));
        // A slot that was given up, or that weak sync lost, ends its transaction as a lost journal does.
        let lacks_slots = !std::mem::take(&mut self.locks.unread).is_empty();
        if lacks_slots || self.locks.was_replaced {
            let live = (0..SLOTS).filter(|number| self.is_live(node, &slot_key(partition, *number)));
            self.locks.freed = live.fold(0, |set, number| set | (1 << number)) & !self.locks.used_slots();
        }
        if lacks_slots || self.locks.freed != 0 {
            self.locks.outdated_ms.get_or_insert(now_ms);
        }
        if let Some(journal) = journal {
            self.inherit_shares((node, now), partition, journal.version);
        }
        Ok(())
    }

    fn note_damaged<E>(&mut self, key: &Bytes, unknown: Unknown<E>) -> Stopped<E> {
        self.locks.damaged = DAMAGED_TRIES.min(self.locks.damaged + 1);
        Stopped::by(key, unknown)
    }
}

/// A value that is being encoded. Most are short, and then cost one allocation.
#[derive(Default)]
struct Encoded(SmallVec<u8, 1024>);

impl Writer for Encoded {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend(bytes);
        Ok(())
    }
}

impl Encoded {
    #[expect(clippy::expect_used, reason = "as in `net::wire`: plain data always encode")]
    fn add(&mut self, part: &(impl Serialize + ?Sized)) {
        let config = bincode::config::standard();
        bincode::serde::encode_into_writer(part, self, config).expect("a journal encodes");
    }
}

/// Encodes entries in the oldest layout that can hold them.
fn encode(slots: &[Slot], entries: &[&Held], urgency: Urgency) -> Bytes {
    let mut value = Encoded::default();
    value.0.reserve(entries.iter().map(|held| held.bytes as usize).sum());
    let place = URGENCIES.iter().position(|other| *other == urgency).unwrap_or(0) as u8;
    if !slots.is_empty() {
        value.0.extend(&[SLOTS_LAYOUT, place]);
        value.add(slots);
    } else if urgency != Urgency::Now || entries.iter().any(|held| held.stage.is_of_votes()) {
        value.0.extend(&[VOTES_LAYOUT, place]);
    } else {
        value.0.push(FIRST_LAYOUT);
    }
    value.add(entries);
    if entries.iter().any(|held| held.time_ms.is_some()) {
        value.add(&SmallVec::<_, 8>::from_iter(entries.iter().map(|held| held.time_ms))[..]);
    }
    if value.0.spilled() { value.0.into_vec().into() } else { Bytes::copy_from_slice(&value.0) }
}

fn decode(value: &[u8]) -> Option<(Vec<Slot>, Vec<Held>)> {
    let ([FIRST_LAYOUT, rest @ ..] | [VOTES_LAYOUT | SLOTS_LAYOUT, _, rest @ ..]) = value else {
        return None;
    };
    let mut rest = rest;
    let slots = if value.starts_with(&[SLOTS_LAYOUT]) { decode_slots(&mut rest)? } else { Vec::new() };
    let mut entries: Vec<Held> = decode_next(&mut rest)?;
    if !rest.is_empty() {
        let times: Vec<Option<u64>> = decode_next(&mut rest)?;
        entries.iter_mut().zip(times).for_each(|(held, time_ms)| held.time_ms = time_ms);
    }
    Some((slots, entries))
}

fn decode_slots(rest: &mut &[u8]) -> Option<Vec<Slot>> {
    let slots: Vec<Slot> = decode_next(rest)?;
    (slots.len() <= SLOTS.into() && slots.iter().all(|slot| slot.number < SLOTS)).then_some(slots)
}

fn decode_next<T: DeserializeOwned>(rest: &mut &[u8]) -> Option<T> {
    let config = bincode::config::standard().with_limit::<DECODED_BYTES_MAX>();
    let (part, length) = bincode::serde::decode_from_slice(rest, config).ok()?;
    *rest = rest.get(length..)?;
    Some(part)
}

fn unreadable() -> Failure {
    let why = "this node cannot read the partition's journal of transactions: a newer version wrote it; \
               nothing was done; run the newest version on all nodes";
    Failure::Refused(why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_that_claims_an_endless_key_is_unreadable() {
        let journal = [&[FIRST_LAYOUT, 1, 7, 1, 253][..], &(1_u64 << 63).to_le_bytes()].concat();
        assert_eq!(Locks::default().take_journal(Some(&journal), 0), Err(unreadable()));
    }

    #[test]
    fn journal_that_names_a_slot_beyond_the_last_is_unreadable() {
        let take = |number| Locks::default().take_journal(Some(&[SLOTS_LAYOUT, 0, 1, number, 7, 0]), 0);
        assert_eq!([take(SLOTS - 1), take(SLOTS)], [Ok(()), Err(unreadable())]);
    }
}

//! The fields of a hash in its trees, and their expiry.
//!
//! ```text
//! tree 0   map of names to values
//! tree 1   map of names to deadlines      only of the fields that expire
//! tree 2   deadline 8 | name              sorted
//! tree 3   the [order](super::order)
//! ```
//!
//! A field never expires by the clock alone (R13). A write raises a time in the head, which makes all fields
//! up to that deadline *dead* at once. Dead fields are absent to every command, and are removed from the
//! trees in bounded steps. Invariants: the dead fields are the first ones of tree 2. A saved hash has a live
//! field. Its alarm is due while it has dead fields, and else is its first deadline.
//!
//! Tree 2 has one order, so all deadlines of a hash are of one kind. From the first absolute one until the
//! last is gone, they are all [absolute](caskade_engine::expiry), and so are the times in the head.

use bytes::Bytes;
use caskade_engine::expiry;
use caskade_kv::collection::{Collection, Element, Item, Kind, NUMBERS};
use caskade_kv::{Correction, Event, Flaw, Reply, Stop, View};

use super::order;
use crate::arguments::{arg, ok};
use crate::collections::elements::{Elements, unfitting};

pub(super) const VALUES: usize = 0;
const DEADLINES: usize = 1;
const BY_DEADLINE: usize = 2;

/// Among the numbers of the head: the count of the dead fields.
const DEAD: usize = 0;
/// The deadline up to which fields are dead; 0 if none is.
const DEAD_UNTIL: usize = 1;
/// The first deadline of a live field; 0 if none has one.
const NEXT_DEADLINE: usize = 2;
/// The signed milliseconds by which the deadlines are later than the trees state; 0 if there are none.
const SHIFT: usize = 3;

/// Dead fields that a client's command removes when it finds that fields have expired.
const REMOVED_BY_COMMAND_MAX: u64 = 16;
/// Dead fields that one alarm removes.
const REMOVED_BY_ALARM_MAX: u64 = 256;

fn decode(hash: &Collection<'_>, bytes: &[u8]) -> Result<u64, Stop> {
    let stored_ms = u64::from_be_bytes(*bytes.first_chunk().ok_or(Stop::Damaged)?);
    let deadline_ms = stored_ms.saturating_add_signed(hash.numbers[SHIFT].cast_signed());
    if is_absolute(hash.alarm_ms) {
        expiry::absolute(deadline_ms).ok_or(Stop::Damaged)
    } else {
        Ok(deadline_ms)
    }
}

fn encode(hash: &Collection<'_>, deadline_ms: u64) -> [u8; 8] {
    let deadline_ms = expiry::unix_ms(deadline_ms).unwrap_or(deadline_ms);
    deadline_ms.saturating_sub_signed(hash.numbers[SHIFT].cast_signed()).to_be_bytes()
}

fn index_key(deadline: &[u8], name: &[u8]) -> Vec<u8> {
    [deadline, name].concat()
}

fn is_absolute(deadline_ms: u64) -> bool {
    expiry::unix_ms(deadline_ms).is_some()
}

fn convert_times(alarm_ms: &mut u64, numbers: &mut [u64; NUMBERS], convert: impl Fn(u64) -> u64) {
    // Only a hash with deadlines has an alarm.
    if *alarm_ms != 0 {
        *alarm_ms = convert(*alarm_ms);
        numbers[DEAD_UNTIL] = convert(numbers[DEAD_UNTIL]);
        numbers[NEXT_DEADLINE] = convert(numbers[NEXT_DEADLINE]);
    }
}

/// Makes the stored deadlines of a collection plain Unix times. Only its head changes, so that its pages keep
/// their checksums.
pub(crate) fn to_unix_time(alarm_ms: &mut u64, numbers: &mut [u64; NUMBERS], correction: Correction) {
    if *alarm_ms != 0 && !is_absolute(*alarm_ms) {
        numbers[SHIFT] = numbers[SHIFT].wrapping_add_signed(correction.ahead_ms);
    }
    convert_times(alarm_ms, numbers, |ms| correction.to_unix_ms(ms));
}

/// Makes deadlines that are plain Unix times absolute ones, in the same way.
pub(crate) fn to_absolute(alarm_ms: &mut u64, numbers: &mut [u64; NUMBERS], correction: Correction) {
    convert_times(alarm_ms, numbers, |ms| correction.absolute(ms));
}

/// Returns a cluster time or a stored expiry in the form in which it compares with the hash's deadlines.
pub(super) fn comparable(hash: &Collection<'_>, time_ms: u64, correction: Correction) -> u64 {
    if !is_absolute(hash.alarm_ms) {
        return correction.due_ms(time_ms);
    }
    // A copy may get such a hash before it has learnt of the protocol.
    Correction { stores_absolute: true, ..correction }.absolute(correction.to_unix_ms(time_ms))
}

/// Returns the time of a command in that form.
fn now_ms(hash: &Collection<'_>, view: &View<'_>) -> u64 {
    comparable(hash, view.now_ms(), view.correction())
}

/// Returns the number of the stored fields whose deadline is before a time.
pub fn fields_due_before(hash: &Collection<'_>, time_ms: u64) -> Result<u64, Stop> {
    hash.trees[BY_DEADLINE].rank(&encode(hash, time_ms))
}

/// Returns the number of the live fields.
pub(crate) fn len(hash: &Collection<'_>) -> u64 {
    hash.trees[VALUES].len().saturating_sub(hash.numbers[DEAD])
}

/// Returns the deadline of a field, live or dead.
pub(super) fn deadline(hash: &Collection<'_>, name: &[u8]) -> Result<Option<u64>, Stop> {
    hash.trees[DEADLINES].map_get(name)?.map(|bytes| decode(hash, &bytes)).transpose()
}

/// Returns whether a field with this deadline would have expired. The clock of a new primary may be behind.
pub(super) fn is_past(hash: &Collection<'_>, deadline_ms: u64, now_ms: u64) -> bool {
    deadline_ms <= now_ms.max(hash.numbers[DEAD_UNTIL])
}

fn is_dead(hash: &Collection<'_>, name: &[u8]) -> Result<bool, Stop> {
    Ok(hash.numbers[DEAD] > 0 && deadline(hash, name)?.is_some_and(|at_ms| is_past(hash, at_ms, 0)))
}

/// Preloads the pages of these fields.
pub(super) fn preload<'n>(
    hash: &Collection<'_>,
    names: impl Iterator<Item = &'n Bytes> + Clone,
) -> Result<(), Stop> {
    hash.trees[VALUES].map_preload(names.clone())?;
    hash.trees[DEADLINES].map_preload(names)
}

/// Does the same for a command that may change their deadlines.
pub(super) fn preload_for_change<'n>(
    hash: &Collection<'_>,
    names: impl Iterator<Item = &'n Bytes> + Clone,
) -> Result<(), Stop> {
    preload(hash, names.clone())?;
    let key_of = |name: &Bytes| Some(index_key(&hash.trees[DEADLINES].map_get(name).ok()??, name));
    hash.trees[BY_DEADLINE].preload(names.filter_map(key_of))
}

/// Returns the value of a live field.
pub(super) fn get(hash: &Collection<'_>, name: &[u8]) -> Result<Option<Bytes>, Stop> {
    if is_dead(hash, name)? { Ok(None) } else { hash.trees[VALUES].map_get(name) }
}

/// Returns the value of a field whose deadline is not past. Open the hash by [`open`].
pub(crate) fn field(hash: &Collection<'_>, name: &[u8], view: &View<'_>) -> Result<Option<Bytes>, Stop> {
    let has_expired = deadline(hash, name)?.is_some_and(|at_ms| is_past(hash, at_ms, now_ms(hash, view)));
    if has_expired { Ok(None) } else { hash.trees[VALUES].map_get(name) }
}

/// Returns those of these fields that are live.
pub(super) fn live(
    hash: &Collection<'_>,
    items: impl Iterator<Item = Result<Item, Stop>>,
) -> impl Iterator<Item = Result<Item, Stop>> {
    let keep = |item: Item| Ok((!is_dead(hash, &item.key)?).then_some(item));
    items.filter_map(move |item| item.and_then(keep).transpose())
}

/// Writes a field, and returns whether it is new. A live field keeps its deadline.
pub(super) fn put(hash: &mut Collection<'_>, name: &[u8], value: &[u8]) -> Result<bool, Stop> {
    let was_dead = is_dead(hash, name)?;
    if was_dead {
        persist(hash, name)?;
        order::remove(hash, name)?;
    }
    order::insert(hash, name, value)
}

/// Removes a live field, and returns its value.
pub(super) fn remove(hash: &mut Collection<'_>, name: &[u8]) -> Result<Option<Bytes>, Stop> {
    if is_dead(hash, name)? {
        return Ok(None);
    }
    persist(hash, name)?;
    order::remove(hash, name)
}

/// Removes the deadline of a field, and returns whether it had one.
pub(super) fn persist(hash: &mut Collection<'_>, name: &[u8]) -> Result<bool, Stop> {
    if hash.trees[DEADLINES].is_empty() {
        return Ok(false);
    }
    let Some(bytes) = hash.trees[DEADLINES].map_remove(name)? else { return Ok(false) };
    let deadline_ms = decode(hash, &bytes)?;
    hash.trees[BY_DEADLINE].remove(&index_key(&bytes, name))?;
    if is_past(hash, deadline_ms, 0) {
        hash.numbers[DEAD] = hash.numbers[DEAD].saturating_sub(1);
    } else if deadline_ms == hash.numbers[NEXT_DEADLINE] {
        find_next_deadline(hash)?;
    }
    settle(hash);
    Ok(true)
}

/// Gives a live field an expiry of either kind that is not past.
pub(super) fn expire(
    hash: &mut Collection<'_>,
    name: &[u8],
    expiry_ms: u64,
    correction: Correction,
) -> Result<(), Stop> {
    persist(hash, name)?;
    if is_absolute(expiry_ms) {
        to_unix_time(&mut hash.alarm_ms, &mut hash.numbers, correction);
        to_absolute(&mut hash.alarm_ms, &mut hash.numbers, correction);
        return add_deadline(hash, name, expiry_ms);
    }
    add_deadline(hash, name, comparable(hash, expiry_ms, correction))
}

/// Removes all dead fields if they would make a new deadline count as past, because the wall clocks were set
/// back since they died.
pub(super) fn clear_way(hash: &mut Collection<'_>, deadline_ms: u64, now_ms: u64) -> Result<(), Stop> {
    let is_barred = is_absolute(now_ms) && now_ms < deadline_ms && deadline_ms <= hash.numbers[DEAD_UNTIL];
    if is_barred { reap(hash, now_ms, u64::MAX) } else { Ok(()) }
}

fn add_deadline(hash: &mut Collection<'_>, name: &[u8], deadline_ms: u64) -> Result<(), Stop> {
    let bytes = encode(hash, deadline_ms);
    hash.trees[DEADLINES].map_insert(name, &bytes)?;
    hash.trees[BY_DEADLINE].insert(&index_key(&bytes, name), &[])?;
    let next = &mut hash.numbers[NEXT_DEADLINE];
    *next = if *next == 0 { deadline_ms } else { deadline_ms.min(*next) };
    settle(hash);
    Ok(())
}

fn find_next_deadline(hash: &mut Collection<'_>) -> Result<(), Stop> {
    let first_live = hash.trees[BY_DEADLINE].at(hash.numbers[DEAD])?;
    hash.numbers[NEXT_DEADLINE] = first_live.map_or(Ok(0), |item| decode(hash, &item.key))?;
    Ok(())
}

/// Sets the alarm of a hash without dead fields. That of another hash is due already.
fn settle(hash: &mut Collection<'_>) {
    if hash.numbers[DEAD] == 0 {
        (hash.numbers[DEAD_UNTIL], hash.alarm_ms) = (0, hash.numbers[NEXT_DEADLINE]);
    }
    if hash.alarm_ms == 0 {
        hash.numbers[SHIFT] = 0;
    }
}

/// Empties the trees of a hash that has only dead fields, in bounded time, so that its key ends.
fn end_if_empty(hash: &mut Collection<'_>) -> Result<(), Stop> {
    if len(hash) == 0 {
        hash.trees.iter_mut().try_for_each(|tree| tree.remove_range(0..tree.len()))?;
        hash.numbers = Default::default();
    }
    Ok(())
}

fn has_due_fields(hash: &Collection<'_>, now_ms: u64) -> bool {
    (1..=now_ms).contains(&hash.numbers[NEXT_DEADLINE])
}

/// Makes all due fields dead, and removes up to `removed_max` dead ones.
fn reap(hash: &mut Collection<'_>, now_ms: u64, removed_max: u64) -> Result<(), Stop> {
    if has_due_fields(hash, now_ms) {
        hash.numbers[DEAD] = fields_due_before(hash, now_ms.saturating_add(1))?;
        hash.numbers[DEAD_UNTIL] = now_ms;
        find_next_deadline(hash)?;
    }
    end_if_empty(hash)?;
    let count = hash.numbers[DEAD].min(removed_max);
    for Item { key, .. } in hash.trees[BY_DEADLINE].range(0..count).collect::<Result<Vec<_>, _>>()? {
        let name = key.get(size_of::<u64>()..).ok_or(Stop::Damaged)?;
        order::remove(hash, name)?.and(hash.trees[DEADLINES].map_remove(name)?).ok_or(Stop::Damaged)?;
    }
    hash.trees[BY_DEADLINE].remove_range(0..count)?;
    hash.numbers[DEAD] -= count;
    settle(hash);
    Ok(())
}

/// Opens the hash of a key. If fields are due, first writes that they have expired.
pub(crate) fn open<'a>(view: &mut View<'a>, key: &Bytes) -> Result<Option<Collection<'a>>, Stop> {
    match view.open(key, Kind::Hash)? {
        Some(mut hash) if has_due_fields(&hash, now_ms(&hash, view)) => {
            let now_ms = now_ms(&hash, view);
            reap(&mut hash, now_ms, REMOVED_BY_COMMAND_MAX)?;
            if Flaw::HideExpiredField.is_planted() {
                return Ok(Some(hash).filter(|hash| !hash.has_ended()));
            }
            view.save_expired(hash, &[Event::HExpired])?;
            view.open(key, Kind::Hash)
        }
        hash => Ok(hash),
    }
}

/// Opens a hash as [`open`] does, or an empty one.
pub(super) fn open_or_create<'a>(view: &mut View<'a>, key: &Bytes) -> Result<Collection<'a>, Stop> {
    Ok(open(view, key)?.unwrap_or_else(|| view.create(key, Kind::Hash)))
}

/// Writes a changed hash.
pub(super) fn save(view: &mut View<'_>, mut hash: Collection<'_>, events: &[Event]) -> Result<(), Stop> {
    end_if_empty(&mut hash)?;
    view.save(hash, events)
}

/// Answers the alarm of a key: expires the due fields, and removes some dead ones. The key may have been
/// removed or replaced since the alarm was set.
pub(crate) fn answer_alarm(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let key = arg(args, 1);
    if view.get(key)?.is_some_and(|entry| entry.user_flags == Kind::Hash.flags())
        && let Some(mut hash) = view.open(key, Kind::Hash)?
        && let now_ms = now_ms(&hash, view)
        && (1..=now_ms).contains(&hash.alarm_ms)
    {
        let event = has_due_fields(&hash, now_ms).then_some(Event::HExpired);
        reap(&mut hash, now_ms, REMOVED_BY_ALARM_MAX)?;
        if hash.numbers[DEAD] > 0 {
            // The record of the alarm has expired, and only another time writes it again.
            hash.alarm_ms = now_ms + 1;
        }
        view.save(hash, event.as_slice())?;
    }
    Ok(ok())
}

/// Returns the live fields of a hash for [`crate::content::elements`].
pub(crate) fn elements<'c>(hash: &'c Collection<'_>) -> Elements<'c> {
    let element = |Item { key: name, value }| {
        Ok(Element::Field { expiry_ms: deadline(hash, &name)?.unwrap_or(0), name, value })
    };
    Box::new(live(hash, order::items(hash)).map(move |item| item.and_then(element)))
}

/// Adds a field to a hash that is being built, and rejects one that it has. `expiry_ms`: 0 for none; all
/// others must be of one kind.
pub(crate) fn add(hash: &mut Collection<'_>, name: &[u8], value: &[u8], expiry_ms: u64) -> Result<(), Stop> {
    if !put(hash, name, value)? {
        return Err(unfitting());
    }
    if expiry_ms == 0 { Ok(()) } else { add_deadline(hash, name, expiry_ms) }
}

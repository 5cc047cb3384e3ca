//! The fields of a hash in its trees, and their expiry.
//!
//! ```text
//! tree 0      map of names to values
//! tree 1      map of names to deadline 8      only of the fields that expire; then the byte 1 if in tree 4
//! trees 2, 4  deadline 8 | name               the two [schedules](super::schedule)
//! tree 3      the [order](super::order)
//! ```
//!
//! A field never expires by the clock alone (R13). A write raises a time in the head, which makes all fields
//! of a schedule up to that deadline *dead* at once. Dead fields are absent to every command, and are removed
//! from the trees in bounded steps. Invariants: a saved hash has a live field. Its alarm is due while it has
//! dead fields, and else is the deadline that was the first one when it was saved.

use bytes::Bytes;
use caskade_engine::expiry;
use caskade_kv::collection::{Collection, Element, Item, Kind};
use caskade_kv::{Correction, Event, Flaw, Reply, Stop, View};

use super::order;
use super::schedule::{DEAD, DEAD_UNTIL, NEXT, Schedule, earlier};
use crate::arguments::{arg, ok};
use crate::collections::elements::{Elements, unfitting};

pub(super) const VALUES: usize = 0;
const DEADLINES: usize = 1;

/// Dead fields that a client's command removes when it finds that fields have expired.
const REMOVED_BY_COMMAND_MAX: u64 = 16;
/// Dead fields that one alarm removes.
const REMOVED_BY_ALARM_MAX: u64 = 256;

/// The time of a command.
#[derive(Clone, Copy)]
pub(super) struct Now {
    cluster_ms: u64,
    pub(super) correction: Correction,
}

impl Now {
    pub(super) fn of(view: &View<'_>) -> Self {
        Self { cluster_ms: view.now_ms(), correction: view.correction() }
    }

    fn has_passed(self, expiry_ms: u64) -> bool {
        self.correction.has_expired(expiry_ms, self.cluster_ms)
    }
}

fn index_key(deadline: &[u8], name: &[u8]) -> Vec<u8> {
    [deadline.get(..size_of::<u64>()).unwrap_or(deadline), name].concat()
}

fn due_before(hash: &Collection<'_>, schedule: Schedule, time_ms: u64) -> Result<u64, Stop> {
    hash.trees[schedule.tree()].rank(&schedule.encode(&hash.numbers, time_ms))
}

/// Returns the number of the stored fields whose deadline is before a time. The hash must have Unix times.
pub fn fields_due_before(hash: &Collection<'_>, time_ms: u64) -> Result<u64, Stop> {
    Schedule::BOTH.into_iter().map(|schedule| due_before(hash, schedule, time_ms)).sum()
}

fn dead(hash: &Collection<'_>) -> u64 {
    Schedule::BOTH.into_iter().fold(0, |sum, it| sum.saturating_add(hash.numbers[it.at(DEAD)]))
}

/// Returns the number of the live fields.
pub(crate) fn len(hash: &Collection<'_>) -> u64 {
    hash.trees[VALUES].len().saturating_sub(dead(hash))
}

fn scheduled(hash: &Collection<'_>, name: &[u8]) -> Result<Option<(Schedule, u64)>, Stop> {
    hash.trees[DEADLINES].map_get(name)?.map(|value| Schedule::read(&hash.numbers, &value)).transpose()
}

/// Returns the deadline of a field, live or dead, as a stored expiry.
pub(super) fn deadline(hash: &Collection<'_>, name: &[u8]) -> Result<Option<u64>, Stop> {
    Ok(scheduled(hash, name)?.map(|(schedule, time_ms)| schedule.expiry_ms(&hash.numbers, time_ms)))
}

fn is_dead(hash: &Collection<'_>, name: &[u8]) -> Result<bool, Stop> {
    Ok(dead(hash) > 0
        && scheduled(hash, name)?.is_some_and(|(it, time_ms)| it.is_dead(&hash.numbers, time_ms)))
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
    Schedule::used(&hash.numbers).try_for_each(|schedule| {
        let key_of = |name: &Bytes| {
            let value = hash.trees[DEADLINES].map_get(name).ok()??;
            (Schedule::read(&hash.numbers, &value).ok()?.0 == schedule).then(|| index_key(&value, name))
        };
        hash.trees[schedule.tree()].preload(names.clone().filter_map(key_of))
    })
}

/// Returns the value of a live field.
pub(super) fn get(hash: &Collection<'_>, name: &[u8]) -> Result<Option<Bytes>, Stop> {
    if is_dead(hash, name)? { Ok(None) } else { hash.trees[VALUES].map_get(name) }
}

/// Returns the value of a field whose deadline is not past. Open the hash by [`open`].
pub(crate) fn field(hash: &Collection<'_>, name: &[u8], view: &View<'_>) -> Result<Option<Bytes>, Stop> {
    let has_expired = deadline(hash, name)?.is_some_and(|expiry_ms| Now::of(view).has_passed(expiry_ms));
    if has_expired { Ok(None) } else { get(hash, name) }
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
    let Some(value) = hash.trees[DEADLINES].map_remove(name)? else { return Ok(false) };
    let (schedule, time_ms) = Schedule::read(&hash.numbers, &value)?;
    hash.trees[schedule.tree()].remove(&index_key(&value, name))?;
    if schedule.is_dead(&hash.numbers, time_ms) {
        hash.numbers[schedule.at(DEAD)] = hash.numbers[schedule.at(DEAD)].saturating_sub(1);
        schedule.settle(&mut hash.numbers);
    } else if time_ms == hash.numbers[schedule.at(NEXT)] {
        schedule.find_next(hash)?;
    }
    Ok(true)
}

/// Gives a live field an expiry of either kind. If that is past, returns `false` and leaves it without one.
pub(super) fn expire(hash: &mut Collection<'_>, name: &[u8], expiry_ms: u64, now: Now) -> Result<bool, Stop> {
    persist(hash, name)?;
    // After the clocks were set back, a future time can lie among those of dead fields. To remove these
    // first would take unbounded time.
    let relative_ms = now.correction.due_ms(expiry_ms);
    Ok(!now.has_passed(expiry_ms)
        && (add_deadline(hash, name, expiry_ms)? || add_deadline(hash, name, relative_ms)?))
}

/// Adds a deadline, unless fields with that time are dead. The clock of a new primary may be behind.
fn add_deadline(hash: &mut Collection<'_>, name: &[u8], expiry_ms: u64) -> Result<bool, Stop> {
    let unix_ms = expiry::unix_ms(expiry_ms);
    let is_absolute = unix_ms.is_some();
    let (schedule, time_ms) = (Schedule::for_kind(&hash.numbers, is_absolute)?, unix_ms.unwrap_or(expiry_ms));
    if schedule.is_dead(&hash.numbers, time_ms) {
        return Ok(false);
    }
    let value = schedule.note(&mut hash.numbers, time_ms, is_absolute);
    hash.trees[DEADLINES].map_insert(name, &value)?;
    hash.trees[schedule.tree()].insert(&index_key(&value, name), &[])?;
    Ok(true)
}

/// Returns the first live deadline of each schedule, as a stored expiry.
fn next_deadlines(hash: &Collection<'_>) -> impl Iterator<Item = u64> {
    let next = |schedule: Schedule| schedule.expiry_ms(&hash.numbers, hash.numbers[schedule.at(NEXT)]);
    Schedule::BOTH.into_iter().map(next).filter(|expiry_ms| *expiry_ms != 0)
}

fn set_alarm(hash: &mut Collection<'_>, now: Now) {
    if dead(hash) == 0 {
        hash.alarm_ms = next_deadlines(hash).min_by_key(|it| now.correction.due_ms(*it)).unwrap_or(0);
    } else if !now.has_passed(hash.alarm_ms) {
        hash.alarm_ms = now.cluster_ms;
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

fn has_due_fields(hash: &Collection<'_>, now: Now) -> bool {
    next_deadlines(hash).any(|expiry_ms| now.has_passed(expiry_ms))
}

/// Makes all due fields dead, and removes up to `removed_max` dead ones.
fn reap(hash: &mut Collection<'_>, now: Now, mut removed_max: u64) -> Result<(), Stop> {
    for schedule in Schedule::BOTH {
        let now_ms = schedule.time_ms(&hash.numbers, now.cluster_ms, now.correction);
        if (1..=now_ms).contains(&hash.numbers[schedule.at(NEXT)]) {
            hash.numbers[schedule.at(DEAD)] = due_before(hash, schedule, now_ms.saturating_add(1))?;
            hash.numbers[schedule.at(DEAD_UNTIL)] = now_ms;
            schedule.find_next(hash)?;
        }
    }
    end_if_empty(hash)?;
    for schedule in Schedule::BOTH {
        let count = hash.numbers[schedule.at(DEAD)].min(removed_max);
        for Item { key, .. } in hash.trees[schedule.tree()].range(0..count).collect::<Result<Vec<_>, _>>()? {
            let name = key.get(size_of::<u64>()..).ok_or(Stop::Damaged)?;
            order::remove(hash, name)?.and(hash.trees[DEADLINES].map_remove(name)?).ok_or(Stop::Damaged)?;
        }
        hash.trees[schedule.tree()].remove_range(0..count)?;
        hash.numbers[schedule.at(DEAD)] -= count;
        removed_max -= count;
        schedule.settle(&mut hash.numbers);
    }
    set_alarm(hash, now);
    Ok(())
}

/// Opens the hash of a key. If fields are due, first writes that they have expired.
pub(crate) fn open<'a>(view: &mut View<'a>, key: &Bytes) -> Result<Option<Collection<'a>>, Stop> {
    match view.open(key, Kind::Hash)? {
        Some(mut hash) if hash.alarm_ms != 0 && has_due_fields(&hash, Now::of(view)) => {
            reap(&mut hash, Now::of(view), REMOVED_BY_COMMAND_MAX)?;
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
    set_alarm(&mut hash, Now::of(view));
    view.save(hash, events)
}

/// Answers the alarm of a key: expires the due fields, and removes some dead ones. The key may have been
/// removed or replaced since the alarm was set.
pub(crate) fn answer_alarm(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let key = arg(args, 1);
    if view.get(key)?.is_some_and(|entry| entry.user_flags == Kind::Hash.flags())
        && let Some(mut hash) = view.open(key, Kind::Hash)?
        && let now = Now::of(view)
        && now.has_passed(hash.alarm_ms)
    {
        let event = has_due_fields(&hash, now).then_some(Event::HExpired);
        reap(&mut hash, now, REMOVED_BY_ALARM_MAX)?;
        if dead(&hash) > 0 {
            // The record of the alarm has expired, and only another time writes it again.
            hash.alarm_ms = now.cluster_ms + 1;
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
    if expiry_ms != 0 && add_deadline(hash, name, expiry_ms)? {
        hash.alarm_ms = earlier(hash.alarm_ms, expiry_ms);
    }
    Ok(())
}

//! Compares the histories that the nodes keep with the operations of the clients.
//!
//! For moments of the run, the state that a restore would write must be one that the clients can have left:
//! each key has the value of an operation that began before the moment, and no later operation had ended by
//! then. (This is Lamport's regular register: unlike a client, a copy also has writes that are not published
//! yet.) If all copies claim a moment, they must agree on it exactly. Where nodes only come, go and crash,
//! some copy of each partition must claim all moments.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use bytes::Bytes;
use caskade_data::Plane;
use caskade_engine::past::ChangedKeys;
use caskade_engine::slots::{Partition, partition_of};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::clients::holds_value;
use crate::history::{Ask, Event, History, Reply, WRONG_MS};
use crate::world::{Process, World};

/// Number of moments that are looked back at.
const MOMENTS: usize = 4;
/// Thousandths of a microsecond, the unit of the clients' stamps, in a millisecond.
const STAMPS_PER_MS: u64 = 1_000_000;

/// The history that nodes have removed at their size limit. Any copy may have inherited from such a node,
/// also from one that has left since.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cut {
    /// Whether a history has had half of its limit. Until then no removal is justified.
    is_near_limit: bool,
    /// Cluster time up to which files were removed.
    until_ms: u64,
}

impl Cut {
    /// Adds the present state of a node.
    pub(crate) fn note(&mut self, plane: &Plane) {
        let status = plane.engine().history();
        self.is_near_limit |= status.bytes > status.limits.bytes_max / 2;
        if self.is_near_limit {
            self.until_ms = self.until_ms.max(plane.engine().history_removed_ms());
        }
    }
}

/// Runs all checks, and returns the number of values compared with the clients' operations. `must_reach`: the
/// faults of the run are no reason to lose history.
///
/// # Errors
/// A history is wrong, or was interrupted.
pub(crate) fn check_all(
    rng: &mut StdRng,
    world: &World,
    history: &History,
    must_reach: bool,
) -> Result<u64, String> {
    let compared = check(rng, world, history)?;
    if world.nodes.iter().filter_map(|node| node.process.as_ref()).any(|it| it.engine.keeps_history()) {
        check_agreement(rng, world, history)?;
        if must_reach {
            check_reach(world, history)?;
        }
    }
    Ok(compared)
}

/// Looks back at some moments on every copy whose history is complete since then. Returns the number of
/// values compared.
///
/// # Errors
/// A value that the key did not have at that moment.
fn check(rng: &mut StdRng, world: &World, history: &History) -> Result<u64, String> {
    // Cluster time changes with the generation.
    if world.taken_over.is_some() {
        return Ok(0);
    }
    let keys = || history.of_keys().filter(|(key, _)| holds_value(key));
    let partitions: BTreeSet<Partition> = keys().map(|(key, _)| partition_of(key)).collect();
    let mut compared = 0;
    for _ in 0..MOMENTS {
        let Some((at_us, after_ms)) = world.moments.choose(rng).copied() else { break };
        for (number, node) in world.nodes.iter().enumerate() {
            let Some(process) = &node.process else { continue };
            for &partition in &partitions {
                let of_it = || keys().filter(|(key, _)| partition_of(key) == partition);
                let found = values_at(process, partition, of_it().map(|(key, _)| key), after_ms);
                let values = match found {
                    Ok(Some(values)) => values,
                    Ok(None) => continue,
                    // A damaged record of the past is reported, never guessed.
                    Err(_) if world.flipping == Some(number) => continue,
                    Err(error) => return Err(format!("node {number} cannot look back: {error}")),
                };
                for (key, events) in of_it() {
                    let value = values.get(key);
                    if !can_have(events, value, at_us * 1000) {
                        let known = process.engine.versions_of(key);
                        let since_ms = process.node.plane.look_back().complete_since_ms(partition);
                        let known = format!("since {since_ms:?}, at {after_ms}: {known:?}");
                        return Err(explain(number, (key, value), at_us, events) + "\n" + &known);
                    }
                    compared += 1;
                }
            }
        }
    }
    Ok(compared)
}

/// Checks that all copies with a complete history have the same values at some times. A write that only one
/// copy received lasts for a short time, so the times are those of writes.
///
/// # Errors
/// Two copies differ.
fn check_agreement(rng: &mut StdRng, world: &World, history: &History) -> Result<(), String> {
    let keys = history.of_keys().map(|(key, _)| key).filter(|key| holds_value(key));
    let processes = || world.nodes.iter().filter_map(|node| node.process.as_ref());
    if world.taken_over.is_some() || world.flipping.is_some() {
        return Ok(());
    }
    for key in keys {
        let versions = processes().flat_map(|process| process.engine.versions_of(key).unwrap_or_default());
        let mut holders = BTreeMap::<u64, usize>::new();
        versions.for_each(|version| *holders.entry(version.written_ms).or_default() += 1);
        // The version that the fewest copies have is the likeliest to be wrong.
        let fewest = holders.values().min().copied();
        let times: Vec<u64> = holders.into_iter().filter(|it| Some(it.1) == fewest).map(|it| it.0).collect();
        let Some(&time_ms) = times.choose(rng) else { continue };
        // A primary cannot settle the differences of its followers in a time that it does not know itself.
        let (state, partition) = (world.log.state(), partition_of(key));
        let is_unsettled = world.nodes.iter().any(|node| {
            let since_ms = |process: &Process| process.node.plane.look_back().complete_since_ms(partition);
            state.partition(partition).is_some_and(|entry| entry.is_in_sync(node.id))
                && node.process.as_ref().and_then(since_ms).is_none_or(|since_ms| since_ms > time_ms)
        });
        if is_unsettled {
            continue;
        }
        let at = |process| values_at(process, partition, [key].into_iter(), time_ms).ok().flatten();
        let values: BTreeSet<_> = processes().filter_map(at).map(|mut values| values.remove(key)).collect();
        if values.len() > 1 {
            let known: Vec<_> = processes().map(|process| process.engine.versions_of(key)).collect();
            return Err(format!("the copies disagree on {key:?} at {time_ms}: {values:?}\n{known:?}"));
        }
    }
    Ok(())
}

/// Checks that each partition has a copy whose history reaches back to the first moment, or to the newest
/// file that a node has removed at its size limit.
///
/// # Errors
/// The history of a partition was interrupted.
fn check_reach(world: &World, history: &History) -> Result<(), String> {
    let planes = || world.nodes.iter().filter_map(|node| Some(&node.process.as_ref()?.node.plane));
    let Some(&(_, first_ms)) = world.moments.first() else { return Ok(()) };
    let is_kept_whole = |plane: &Plane| {
        let status = plane.engine().history();
        status.limits.keep_ms > plane.cluster_ms().saturating_sub(first_ms) && status.given_up_bytes == 0
    };
    if !planes().all(|plane| is_kept_whole(plane)) {
        return Ok(());
    }
    let mut cut = world.history_cut;
    planes().for_each(|plane| cut.note(plane));
    let first_ms = first_ms.max(cut.until_ms);
    for partition in history.of_keys().map(|(key, _)| partition_of(key)) {
        let since_ms = planes().filter_map(|plane| plane.look_back().complete_since_ms(partition)).min();
        if since_ms.is_none_or(|since_ms| since_ms > first_ms + WRONG_MS) {
            return Err(format!(
                "the history of partition {partition} begins at {since_ms:?}, not {first_ms}"
            ));
        }
    }
    Ok(())
}

fn explain(node: usize, (key, value): (&Bytes, Option<&Bytes>), at_us: u64, events: &[Event]) -> String {
    let mut text = format!("by the history of node {node}, {key:?} was {value:?} at {at_us} us:");
    events.iter().for_each(|event| text.push_str(&format!("\n{event:?}")));
    text
}

/// Returns the values that the keys of a partition had by the history of a node; `None` if that is not
/// complete since then.
pub(crate) fn values_at<'a>(
    process: &Process,
    partition: Partition,
    keys: impl Iterator<Item = &'a Bytes>,
    after_ms: u64,
) -> Result<Option<BTreeMap<Bytes, Bytes>>, Box<dyn Error>> {
    let mut values = BTreeMap::new();
    for key in keys {
        let present = process.engine.read(key)?;
        values.extend(present.and_then(|record| Some((record.key, record.value?))));
    }
    let mut from = Some(0);
    while let Some(position) = from {
        let question = ChangedKeys { after_ms, until_ms: u64::MAX, prefix: Bytes::new(), from: position };
        let page = process.engine.changed_keys(partition, &question)?;
        for changed in page.keys {
            match changed.then.and_then(|record| record.value) {
                Some(value) => drop(values.insert(changed.key, value)),
                None => drop(values.remove(&changed.key)),
            }
        }
        from = page.next;
    }
    // Read last, as a node does: a merge may have removed a part of the history meanwhile.
    let since_ms = process.node.plane.look_back().complete_since_ms(partition);
    Ok(since_ms.is_some_and(|since_ms| since_ms <= after_ms).then_some(values))
}

/// Returns whether a key can have had this value at a moment, within the error of cluster time.
fn can_have(events: &[Event], value: Option<&Bytes>, at: u64) -> bool {
    let (earliest, latest) = (at.saturating_sub(WRONG_MS * STAMPS_PER_MS), at + WRONG_MS * STAMPS_PER_MS);
    let has_written = |event: &&Event| event.reply != Reply::Unknown && write_of(event).is_some();
    let is_replaced = |written: u64| {
        let mut certain = events.iter().filter(has_written);
        certain.any(|event| event.called > written && event.answered < earliest)
    };
    let mut writes = events.iter().filter(|event| write_of(event) == Some(value));
    // At the beginning the key was absent.
    (value.is_none() && !is_replaced(0))
        || writes.any(|event| {
            let ended = if event.reply == Reply::Unknown { u64::MAX } else { event.answered };
            event.called <= latest && !is_replaced(ended)
        })
}

/// Returns the value that an operation may have left; `None` if it changed nothing.
fn write_of(event: &Event) -> Option<Option<&Bytes>> {
    match (&event.ask, &event.reply) {
        (Ask::Set(value, _) | Ask::SetIf(_, value), Reply::Set(true) | Reply::Unknown) => Some(Some(value)),
        (Ask::Delete | Ask::DeleteIf(_), Reply::Deleted(true) | Reply::Unknown) => Some(None),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Side, When};

    #[test]
    fn key_had_the_last_value_written_before_or_one_that_was_being_written() {
        let ms = STAMPS_PER_MS;
        let set = |value: &'static str, called_ms: u64, answered_ms: u64, reply| Event {
            ask: Ask::Set(Bytes::from(value), When::Always),
            called: called_ms * ms,
            answered: answered_ms * ms,
            reply,
            node: 0,
            pipeline: 0,
            side: Side::default(),
        };
        let events = [
            set("a", 1000, 1100, Reply::Set(true)),
            set("b", 5000, 5100, Reply::Set(true)),
            set("c", 6000, 6100, Reply::Unknown),
            set("d", 9000, 9100, Reply::Refused),
        ];
        let can_have = |value: &'static str, at_ms: u64| {
            let value = Some(Bytes::from(value)).filter(|value| !value.is_empty());
            can_have(&events, value.as_ref(), at_ms * ms)
        };
        assert!(can_have("", 500) && can_have("", 1600) && !can_have("", 1800));
        assert!(!can_have("a", 300) && can_have("a", 3000) && !can_have("a", 5800));
        assert!(!can_have("b", 4000) && can_have("b", 9000) && can_have("c", 9000));
        assert!(!can_have("d", 9500));
    }
}

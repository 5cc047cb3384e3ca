//! Searches an order of the transactions on a group of keys in which the model gives all their replies, and
//! in which each takes effect between its call and its reply (strict serializability).
//!
//! A transaction of unknown outcome may take effect at any later time, or never.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::RangeInclusive;

use caskade_node::kv::collection::Kind;

use super::command::{Command, Seen};
use super::model::Model;

/// Upper bound of the states that one search visits. Right histories need about as many as they have events.
const STATES_MAX: usize = 200_000;
/// Number of the events before the first unexplained one that a failure shows.
const SHOWN: usize = 12;

/// A transaction that was not refused.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) commands: Vec<Command>,
    /// The reply of each command; `None`: the outcome is unknown.
    pub(super) replies: Option<Vec<Seen>>,
    /// The places of its call and of its reply among all such.
    pub(super) called: u64,
    pub(super) answered: u64,
    /// The cluster times that it may have seen.
    pub(super) times_ms: RangeInclusive<u64>,
}

impl Event {
    /// Returns the states that it may leave.
    fn after(&self, kind: Kind, model: &Model) -> Vec<Model> {
        let mut models = vec![model.clone()];
        for (index, command) in self.commands.iter().enumerate() {
            let fits = |seen: &Seen| self.replies.as_ref().is_none_or(|replies| replies[index] == *seen);
            let all = models.iter().flat_map(|model| model.after(kind, command, &self.times_ms));
            let mut fitting = Vec::new();
            for (model, _) in all.filter(|(_, seen)| fits(seen)) {
                if !fitting.contains(&model) {
                    fitting.push(model);
                }
            }
            models = fitting;
        }
        models
    }
}

/// Checks the events of a group, which are in the order of their replies.
///
/// # Errors
/// There is no such order.
pub(super) fn check(kind: Kind, events: &[Event]) -> Result<(), String> {
    let (mut visited, mut furthest) = (BTreeSet::new(), (0, Model::default()));
    let mut stack = vec![(vec![false; events.len()], Model::default())];
    while let Some(state) = stack.pop().filter(|_| visited.len() < STATES_MAX) {
        if !visited.insert(BuildHasherDefault::<DefaultHasher>::default().hash_one(&state)) {
            continue;
        }
        let (done, model) = state;
        let open = || events.iter().enumerate().filter(|(index, _)| !done[*index]);
        let Some((first, due)) = open().find(|(_, event)| event.replies.is_some()) else { return Ok(()) };
        if first > furthest.0 {
            furthest = (first, model.clone());
        }
        let mut next: Vec<_> = open().filter(|(_, event)| event.called < due.answered).collect();
        next.sort_by_key(|(_, event)| event.replies.is_none());
        for (index, event) in next.into_iter().rev() {
            let mut done = done.clone();
            done[index] = true;
            stack.extend(event.after(kind, &model).into_iter().rev().map(|model| (done.clone(), model)));
        }
    }
    let (first, model) = furthest;
    let is_shown = |(index, event): &(usize, &Event)| index + SHOWN >= first || event.replies.is_none();
    let shown = events[..=first].iter().enumerate().filter(is_shown).map(|(_, event)| format!("{event:?}"));
    let shown = shown.collect::<Vec<_>>().join("\n");
    Err(format!("no order of {} states explains the last of these:\n{shown}\nafter {model:?}", visited.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(command: Command, reply: Option<&[u64]>, called: u64, answered: u64) -> Event {
        let replies = reply.map(|numbers| vec![Some(numbers.to_vec())]);
        Event { commands: vec![command], replies, called, answered, times_ms: called..=answered }
    }

    /// Returns whether a list can be read as these names, one time after the other, after these events.
    fn can_read(before: &[Event], reads: &[&[u64]]) -> bool {
        let read = |(names, at): (&&[u64], u64)| event(Command::Read(0), Some(names), 10 * at, 10 * at + 9);
        let events: Vec<Event> = before.iter().cloned().chain(reads.iter().zip(1..).map(read)).collect();
        check(Kind::List, &events).is_ok()
    }

    #[test]
    fn acknowledged_write_stays_and_an_unknown_one_takes_effect_at_most_once() {
        let push = |name| Command::Add(0, vec![(name, 0)]);
        let before = [event(push(1), Some(&[1]), 0, 1), event(push(2), None, 2, 3)];
        assert!(can_read(&before, &[&[1], &[1]]) && can_read(&before, &[&[1], &[1, 2]]));
        assert!(!can_read(&before, &[&[]]) && !can_read(&before, &[&[2, 1]]));
        assert!(!can_read(&before, &[&[1, 2], &[1]]) && !can_read(&before, &[&[1, 2, 2]]));
    }

    #[test]
    fn key_expires_at_its_deadline_and_never_returns() {
        let before = [
            event(Command::Add(0, vec![(1, 0)]), Some(&[1]), 0, 1),
            event(Command::Expire(0, 25), Some(&[1]), 2, 3),
        ];
        assert!(can_read(&before, &[&[1], &[1], &[]]) && can_read(&before, &[&[1], &[], &[]]));
        assert!(!can_read(&before, &[&[]]) && !can_read(&before, &[&[1], &[1], &[1]]));
    }
}

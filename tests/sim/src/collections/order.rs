//! The transactions on a group of collections, as events for the search of their [order](crate::order).

use std::ops::RangeInclusive;

use caskade_kv::collection::Kind;

use super::command::{Command, Seen};
use super::model::Model;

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
    let places = |event: &Event| (event.called, event.replies.as_ref().map(|_| event.answered));
    crate::order::search(events, places, |event, model| event.after(kind, model))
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

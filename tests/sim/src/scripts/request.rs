//! The requests on a group of strings, and their model.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

/// Number of the keys of a group.
pub(super) const KEYS: usize = 4;

/// The value of a key; no two writes have the same. `None`: it is absent.
pub(super) type Value = Option<u64>;
/// Keys with their new values.
pub(super) type Writes = Vec<(usize, Value)>;

/// A request that must take effect at one moment.
#[derive(Clone, Debug)]
pub(super) enum Request {
    /// MGET.
    Read(Vec<usize>),
    /// MSET, or DEL.
    Write(Writes),
    /// Reads `length` keys, of which each value names the next one.
    Script { first: usize, length: usize, end: End },
}

/// The last step of a script.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    /// It writes nothing.
    Look,
    /// It creates its last key with this value, or deletes it if it is present.
    Toggle(u64),
    /// It writes its first key, and has only read the others.
    Note(u64),
    /// It writes all its keys.
    Fill(u64),
}

impl Request {
    /// Draws a request. `value`: a number that no other request has.
    pub(super) fn draw(rng: &mut StdRng, value: u64) -> Self {
        let mut keys = Vec::from_iter(0..KEYS);
        keys.shuffle(rng);
        keys.truncate(rng.random_range(1..=KEYS));
        let (first, length) = (keys[0], rng.random_range(2..=3));
        let script = |end| Self::Script { first, length, end };
        match rng.random_range(0..12) {
            0..2 => Self::Read(keys),
            2..4 => Self::Write(keys.into_iter().map(|key| (key, Some(value))).collect()),
            4 => Self::Write(keys.into_iter().map(|key| (key, None)).collect()),
            5 => Self::Write(vec![(first, Some(value))]),
            6 | 7 => script(End::Look),
            8 => script(End::Toggle(value)),
            9 | 10 => script(End::Note(value)),
            _ => script(End::Fill(value)),
        }
    }

    /// Returns whether it may change a key.
    pub(super) fn writes(&self) -> bool {
        !matches!(self, Self::Read(_) | Self::Script { end: End::Look, .. })
    }

    /// Runs it on the values that `read` returns. Returns those that it has read, and its writes.
    pub(super) fn run(&self, mut read: impl FnMut(usize) -> Value) -> (Vec<Value>, Writes) {
        let (first, length, end) = match self {
            Self::Read(keys) => return (keys.iter().map(|key| read(*key)).collect(), Vec::new()),
            Self::Write(writes) => return (Vec::new(), writes.clone()),
            Self::Script { first, length, end } => (*first, *length, *end),
        };
        let (mut last, mut keys, mut seen) = (first, BTreeSet::from([first]), vec![read(first)]);
        while let Some(value) = seen.last().filter(|_| seen.len() < length) {
            last = (last + 1 + value.unwrap_or(0) as usize % (KEYS - 1)) % KEYS;
            keys.insert(last);
            seen.push(read(last));
        }
        let writes = match end {
            End::Look => Vec::new(),
            End::Toggle(value) => vec![(last, Some(value).filter(|_| seen.last() == Some(&None)))],
            End::Note(value) => vec![(first, Some(value))],
            End::Fill(value) => keys.into_iter().map(|key| (key, Some(value))).collect(),
        };
        (seen, writes)
    }
}

/// A request that was not refused.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) request: Request,
    /// The values that it has read; `None`: the outcome is unknown.
    pub(super) seen: Option<Vec<Value>>,
    /// The places of its call and of its reply among all such.
    pub(super) called: u64,
    pub(super) answered: u64,
}

impl Event {
    /// Returns the values that it leaves, if it fits these.
    fn after(&self, mut values: [Value; KEYS]) -> Option<[Value; KEYS]> {
        let (seen, writes) = self.request.run(|key| values[key]);
        writes.into_iter().for_each(|(key, value)| values[key] = value);
        self.seen.as_ref().is_none_or(|replied| *replied == seen).then_some(values)
    }
}

/// Checks the events of a group, which are in the order of their replies.
///
/// # Errors
/// No order explains them.
pub(super) fn check(events: &[Event]) -> Result<(), String> {
    let places = |event: &Event| (event.called, event.seen.as_ref().map(|_| event.answered));
    crate::order::search(events, places, |event, values| Vec::from_iter(event.after(*values)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether requests that all overlap can have read these values.
    fn can_overlap(all: &[(Request, &[Value])]) -> bool {
        let event = |(request, seen): &(Request, &[Value])| Event {
            request: request.clone(),
            seen: Some(seen.to_vec()),
            called: 0,
            answered: 1,
        };
        check(&Vec::from_iter(all.iter().map(event))).is_ok()
    }

    #[test]
    fn read_sees_all_of_a_write_or_nothing() {
        let (write, read) = (Request::Write(vec![(0, Some(7)), (1, Some(7))]), Request::Read(vec![0, 1]));
        let can_see = |seen| can_overlap(&[(write.clone(), &[]), (read.clone(), seen)]);
        assert!(can_see(&[None, None]) && can_see(&[Some(7), Some(7)]) && !can_see(&[None, Some(7)]));
    }

    #[test]
    fn two_scripts_do_not_both_create_a_key() {
        let create = |value| Request::Script { first: 0, length: 2, end: End::Toggle(value) };
        assert!(can_overlap(&[(create(1), &[None, None]), (create(2), &[None, Some(1)])]));
        assert!(!can_overlap(&[(create(1), &[None, None]), (create(2), &[None, None])]));
    }
}

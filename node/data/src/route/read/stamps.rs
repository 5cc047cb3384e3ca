//! Reads keys of several partitions at one moment, without a lock and without a write.
//!
//! A first round reads each key with its *stamp*, and a second one asks whether it has changed. If none has,
//! all had these states between the two rounds. A round is one call to each primary. A key that has no
//! answer at once, for instance because it is prepared or has expired, is read by an ordinary operation.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::id::NodeId;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::partition_of;
use caskade_kv::paged::is_paged;
use caskade_kv::{Action, ActionError, Entry, Failure, Operation, Outcome, Stamped};
use tokio::time::Instant;

use super::reader::Reader;
use crate::message::Answer;
use crate::partition::{Look, Looks, Seen};
use crate::route::forward::forwards::unanswered;
use crate::route::forward::outbox::CALL_KEYS_MAX;
use crate::route::forward::reads::VALUE_BYTES_MAX;
use crate::route::way::Primaries as _;

/// Upper bound of the rounds that look for changes. Then the read locks its keys.
const READ_ROUNDS_MAX: usize = 3;

/// The way in which keys are read together.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// Whether the values of strings are read.
    pub with_value: bool,
    /// Upper bound of the bytes of all values.
    pub bytes_max: usize,
    /// Whether this node answers from its own copies while it has no lease.
    pub may_be_stale: bool,
}

/// Result of a read of keys at one moment.
#[derive(Debug)]
pub enum Together {
    /// The live record of each key. That of a collection has no value.
    Read(Vec<Option<Entry>>),
    /// Only a transaction can read them: they kept changing, or the nodes have no stamps.
    NeedsLocks,
    /// The values have at least these bytes, which is too many.
    TooLarge(usize),
}

/// The keys of one read, and what it knows of them.
struct States<'a> {
    keys: &'a [Bytes],
    reading: Reading,
    stamps: Vec<Stamped>,
    /// Bytes of the values of `stamps`.
    bytes: usize,
    /// Places of the keys that have changed since they were read.
    changed: Vec<usize>,
}

impl<'a> States<'a> {
    fn new(keys: &'a [Bytes], reading: Reading) -> Self {
        let stamps = vec![Stamped { entry: None, changed: 0, now: 0 }; keys.len()];
        Self { keys, reading, stamps, bytes: 0, changed: Vec::new() }
    }

    fn look(&self, place: usize, checks: bool) -> Look {
        let Stamped { entry, now, .. } = &self.stamps[place];
        match entry {
            _ if !checks => Look::Read { with_value: self.reading.with_value },
            Some(entry) if entry.expiry_ms != 0 => Look::Check { since: None },
            _ => Look::Check { since: Some(*now) },
        }
    }

    fn note(&mut self, place: usize, checks: bool, stamped: Stamped) {
        if !checks {
            self.bytes += value_bytes(&stamped);
            self.bytes -= value_bytes(&std::mem::replace(&mut self.stamps[place], stamped));
        } else if !stamped.is_unchanged_since(&self.stamps[place]) {
            self.changed.push(place);
        }
    }

    /// Notes the answers of a primary. Adds the places that have none to `open`.
    fn note_all(&mut self, places: &[usize], checks: bool, answers: Vec<Seen>, open: &mut Vec<usize>) {
        let mut answers = answers.into_iter();
        for &place in places {
            match answers.next() {
                Some(Seen::Stamped(stamped)) => self.note(place, checks, stamped),
                Some(Seen::Unchanged) if checks => {}
                _ => open.push(place),
            }
        }
    }

    fn is_too_large(&self) -> bool {
        self.bytes > self.reading.bytes_max
    }
}

fn value_bytes(stamped: &Stamped) -> usize {
    stamped.entry.as_ref().map_or(0, |entry| entry.value.len())
}

impl Reader {
    /// Reads keys at one moment.
    ///
    /// # Errors
    /// A key cannot be read.
    pub(crate) async fn read_together(
        self: &Arc<Self>,
        keys: &[Bytes],
        reading: Reading,
    ) -> Result<Together, Failure> {
        let all = Vec::from_iter(0..keys.len());
        let mut states = States { changed: all.clone(), ..States::new(keys, reading) };
        for _ in 0..READ_ROUNDS_MAX {
            for places in std::mem::take(&mut states.changed).chunks(CALL_KEYS_MAX) {
                match self.look_at(&mut states, places, false).await {
                    // It must not keep a part of its values while it waits for the memory of the others.
                    Err(failure) if failure.is_long() => return Ok(Together::NeedsLocks),
                    looked => looked?,
                }
                if states.is_too_large() {
                    return Ok(Together::TooLarge(states.bytes));
                }
            }
            for places in all.chunks(CALL_KEYS_MAX).filter(|_| !planted(Mutation::ReadOnce)) {
                self.look_at(&mut states, places, true).await?;
            }
            // A stamp has no pages.
            if reading.with_value
                && states.stamps.iter().flat_map(|it| &it.entry).any(|entry| is_paged(entry.user_flags))
            {
                break;
            }
            if states.changed.is_empty() {
                return Ok(Together::Read(states.stamps.into_iter().map(|stamped| stamped.entry).collect()));
            }
        }
        Ok(Together::NeedsLocks)
    }

    /// Reads single keys in their order. Returns the states of the first ones: at least one, and up to one
    /// that has changed meanwhile. Returns `None` if the values are too large.
    ///
    /// The keys of this node are read between the two rounds, and so need no check.
    ///
    /// # Errors
    /// A key cannot be read.
    pub(crate) async fn read_in_order(
        self: &Arc<Self>,
        keys: &[Bytes],
        reading: Reading,
    ) -> Result<Option<Vec<Stamped>>, Failure> {
        let mut states = States::new(keys, reading);
        let (mut remote, own): (Vec<usize>, Vec<usize>) = (0..keys.len())
            .partition(|place| self.router.other_primary(partition_of(&keys[*place])).is_some());
        let is_sequential = self.read_all(&mut states, &remote).await? && own.is_empty();
        if !self.read_all(&mut states, &own).await? {
            remote = Vec::from_iter(0..keys.len());
        }
        if states.is_too_large() {
            return Ok(None);
        }
        // The first key was read before all checks.
        let first_is_remote = remote.first() == Some(&0) && remote.len() + own.len() == keys.len();
        let checked = if is_sequential { &[] } else { &remote[usize::from(first_is_remote)..] };
        self.check_all(&mut states, checked, self.router.forwards.deadline()).await;
        let mut stamps = states.stamps;
        stamps.truncate(states.changed.iter().min().map_or(keys.len(), |changed| (*changed).max(1)));
        Ok(Some(stamps))
    }

    /// Reads the stamps of keys, each at a time of its own. Returns `None` if the values are too large.
    ///
    /// # Errors
    /// A key cannot be read.
    pub(crate) async fn read_stamps(
        self: &Arc<Self>,
        keys: &[Bytes],
        reading: Reading,
    ) -> Result<Option<Vec<Stamped>>, Failure> {
        let mut states = States::new(keys, reading);
        self.read_all(&mut states, &Vec::from_iter(0..keys.len())).await?;
        Ok((!states.is_too_large()).then_some(states.stamps))
    }

    /// Returns for each key whether it is known to have kept its stamp. Waits for no lock.
    pub(crate) async fn check_stamps(
        &self,
        keys: &[Bytes],
        stamps: Vec<Stamped>,
        deadline: Instant,
    ) -> Vec<bool> {
        let reading = Reading { with_value: false, bytes_max: 0, may_be_stale: false };
        let mut states = States { keys, reading, stamps, bytes: 0, changed: Vec::new() };
        self.check_all(&mut states, &Vec::from_iter(0..keys.len()), deadline).await;
        let mut are_valid = vec![true; keys.len()];
        states.changed.iter().for_each(|place| are_valid[*place] = false);
        are_valid
    }

    /// Reads the keys at these places. Returns whether one primary has read them in their order.
    async fn read_all(self: &Arc<Self>, states: &mut States<'_>, places: &[usize]) -> Result<bool, Failure> {
        let mut first = None;
        let mut is_sequential = true;
        for places in places.chunks(CALL_KEYS_MAX) {
            let (by_primary, mut open) = self.by_primary(states, places);
            is_sequential &= by_primary.iter().all(|(node, _)| first.get_or_insert(*node) == node);
            self.ask_primaries(states, (&by_primary, &mut open), false, self.router.forwards.deadline())
                .await?;
            is_sequential &= open.is_empty();
            self.look_at_each(states, open, false).await?;
            if states.is_too_large() {
                break;
            }
        }
        Ok(is_sequential)
    }

    /// Checks the keys at these places. One without an answer at once counts as changed.
    async fn check_all(&self, states: &mut States<'_>, places: &[usize], deadline: Instant) {
        for places in places.chunks(CALL_KEYS_MAX).filter(|_| !planted(Mutation::ReadOnce)) {
            let (by_primary, mut open) = self.by_primary(states, places);
            let asked = self.ask_primaries(states, (&by_primary, &mut open), true, deadline).await;
            states.changed.extend_from_slice(if asked.is_ok() { &open } else { places });
        }
    }

    /// Reads the keys at these places, or `checks` whether they have changed.
    async fn look_at(
        self: &Arc<Self>,
        states: &mut States<'_>,
        places: &[usize],
        checks: bool,
    ) -> Result<(), Failure> {
        let (by_primary, mut open) = self.by_primary(states, places);
        self.ask_primaries(states, (&by_primary, &mut open), checks, self.router.forwards.deadline()).await?;
        self.look_at_each(states, open, checks).await
    }

    /// Runs one round. Adds the places that get no answer at once to `open`.
    async fn ask_primaries(
        &self,
        states: &mut States<'_>,
        (by_primary, open): (&[(NodeId, Vec<usize>)], &mut Vec<usize>),
        checks: bool,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let mut calls = Vec::with_capacity(by_primary.len());
        for (node, places) in by_primary {
            let asked = places.iter().map(|place| (&states.keys[*place][..], states.look(*place, checks)));
            if *node == self.shared.node {
                let answers = self.router.cells.look_at(asked, VALUE_BYTES_MAX);
                states.note_all(places, checks, answers, open);
            } else {
                calls.push((places, self.send_looks(*node, checks, Looks::of(asked))));
            }
        }
        for (places, call) in calls {
            let answer = tokio::time::timeout_at(deadline, call).await;
            let answer = answer.map_err(|_| unanswered(false, self.shared.live.request_timeout_ms()))?;
            states.note_all(places, checks, answer.unwrap_or_default(), open);
        }
        Ok(())
    }

    /// Returns places by the primaries of their keys, and those for which no primary can be asked.
    fn by_primary(&self, states: &States<'_>, places: &[usize]) -> (Vec<(NodeId, Vec<usize>)>, Vec<usize>) {
        let (mut by_primary, mut open) = (Vec::<(NodeId, Vec<usize>)>::new(), Vec::new());
        let (view, is_stale) =
            (self.shared.view.load(), states.reading.may_be_stale && !self.shared.lease.is_held());
        for &place in places {
            match view.primaries[usize::from(partition_of(&states.keys[place]))].filter(|_| !is_stale) {
                None => open.push(place),
                Some(primary) => match by_primary.iter_mut().find(|(node, _)| *node == primary) {
                    Some((_, places)) => places.push(place),
                    None => by_primary.push((primary, vec![place])),
                },
            }
        }
        (by_primary, open)
    }

    /// Looks at keys by operations, which wait for locks, primaries and healing.
    async fn look_at_each(
        self: &Arc<Self>,
        states: &mut States<'_>,
        places: Vec<usize>,
        checks: bool,
    ) -> Result<(), Failure> {
        let Reading { with_value, bytes_max, may_be_stale } = states.reading;
        let (mut tickets, mut ready_bytes) = (Vec::with_capacity(places.len()), 0);
        for place in places {
            let action = Action::Stamp { with_value: with_value && !checks };
            let operation = Operation { key: states.keys[place].clone(), action };
            let ticket =
                if may_be_stale { self.submit_stale(operation) } else { self.router.submit(operation) };
            ready_bytes += ticket.bytes();
            if ready_bytes > bytes_max && !checks {
                states.bytes = ready_bytes;
                return Ok(());
            }
            tickets.push((place, ticket));
        }
        for (place, ticket) in tickets {
            match ticket.wait().await? {
                Outcome::Stamped(stamped) => states.note(place, checks, *stamped),
                _ => return Err(Failure::Action(ActionError::Impossible)),
            }
            if states.is_too_large() {
                break;
            }
        }
        Ok(())
    }

    /// Answers the round of another node.
    pub(crate) fn look_for_peer(&self, looks: &Looks) -> Answer {
        Answer::Seen(self.router.cells.look_at(looks.iter().take(CALL_KEYS_MAX), VALUE_BYTES_MAX))
    }
}

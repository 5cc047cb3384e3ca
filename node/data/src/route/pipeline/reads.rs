//! The reads of a pipeline. They take no lock, and cast no vote.
//!
//! A read counts only if its keys have kept their stamps from before it until a moment at which its piece
//! takes effect. Invariant (rule R23): no read shows an earlier state than a command in front of it.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::exchange::Ticket;
use caskade_kv::paged::is_paged;
use caskade_kv::{
    Action, ActionError, Answer, At, Entry, Failure, Operation, Outcome, Stamped, Step, evaluate, is_head,
};

use super::item::{Item, What};
use crate::route::read::reader::Reader;
use crate::route::read::stamps::Reading;

/// Upper bound of the reads that are executed at their primaries at one time. Any may have a large reply.
const EXECUTED_MAX: usize = 64;

/// The answers of the first of some reads, which are not checked yet.
#[derive(Default)]
pub(super) struct Unchecked {
    pub(super) answers: Vec<Answer>,
    /// The keys of all reads, in their order.
    pub(super) keys: Vec<Bytes>,
    pub(super) stamps: Vec<Stamped>,
}

/// Returns the action of a step that a stamp with the value answers.
fn plain_action(step: &Step) -> Option<&Action> {
    let Step::One(Operation { action, .. }) = step else { return None };
    matches!(action, Action::Read | Action::Inspect).then_some(action)
}

fn reading_of<'a>(items: impl Iterator<Item = &'a Item>, bytes_max: usize) -> Reading {
    let with_value = items.flat_map(Item::steps).any(|step| plain_action(step).is_some());
    Reading { with_value, bytes_max, may_be_stale: false }
}

fn too_large() -> Failure {
    Failure::Action(ActionError::TooLong)
}

/// Returns whether a stamp has all that a step needs. It has no pages.
fn answers_step(step: &Step, stamp: &Stamped) -> bool {
    plain_action(step).is_some() && !stamp.entry.as_ref().is_some_and(|entry| is_paged(entry.user_flags))
}

/// Returns the answer of a command from the stamps of its keys, if they suffice.
fn answer_from(item: &Item, stamps: &[Stamped], at: &At) -> Option<Answer> {
    let What::Steps(steps) = &item.what else { return None };
    let pairs = || steps.steps.iter().zip(stamps);
    let outcome =
        |(step, stamp): (&Step, &Stamped)| Some(outcome_of(plain_action(step)?, stamp.entry.clone(), at));
    pairs()
        .all(|(step, stamp)| answers_step(step, stamp))
        .then(|| steps.answer_of(&mut pairs().filter_map(outcome)))
}

/// Returns the outcome of a plain read of a live record.
fn outcome_of(action: &Action, entry: Option<Entry>, at: &At) -> Result<Outcome, ActionError> {
    if matches!(action, Action::Read) && entry.as_ref().is_none_or(|entry| !is_head(entry.user_flags)) {
        return Ok(Outcome::Entry(entry));
    }
    // Only its primary expires a key (rule R13).
    let last_ms = entry.as_ref().and_then(|entry| at.correction.due_ms(entry.expiry_ms).checked_sub(1));
    let at = At { now_ms: at.now_ms.min(last_ms.unwrap_or(u64::MAX)), ..*at };
    evaluate(action, entry.as_ref(), &at).map(|(_, outcome)| outcome)
}

impl Reader {
    fn now(&self) -> At {
        let correction = self.shared.correction();
        At { now_ms: self.shared.time.now_ms(), version: 0, value_bytes_max: 0, correction }
    }

    /// Executes consecutive reads. Returns the answers of the first ones, up to one whose keys have changed
    /// or that has to run alone.
    ///
    /// # Errors
    /// A key cannot be read, or the values are too large together.
    pub(super) async fn read_validated(
        self: &Arc<Self>,
        items: &[Item],
        bytes_max: usize,
    ) -> Result<Vec<Answer>, Failure> {
        if items.iter().all(|item| matches!(item.steps(), [step] if plain_action(step).is_some())) {
            let keys = Vec::from_iter(items.iter().flat_map(Item::keys).cloned());
            let stamps = self
                .read_in_order(&keys, reading_of(items.iter(), bytes_max))
                .await?
                .ok_or_else(too_large)?;
            let at = self.now();
            return Ok(items
                .iter()
                .zip(stamps)
                .map_while(|(item, stamp)| answer_from(item, &[stamp], &at))
                .collect());
        }
        let Unchecked { mut answers, keys, stamps } =
            self.read_early(&Vec::from_iter(items), bytes_max).await?;
        let mut are_valid =
            self.check_stamps(&keys, stamps, self.router.forwards.deadline()).await.into_iter();
        let is_valid = |item: &&Item| are_valid.by_ref().take(item.keys().count()).all(|is_valid| is_valid);
        answers.truncate(items.iter().take_while(is_valid).count());
        Ok(answers)
    }

    /// Drops the answers behind those that have so many bytes. A read can be repeated.
    pub(super) fn keep_first(&self, answers: &mut Vec<Answer>, bytes_max: usize) {
        let mut bytes = 0;
        let is_last = |answer: &Answer| {
            bytes += answer.as_ref().map_or(0, Outcome::bytes);
            bytes >= bytes_max
        };
        if let Some(last) = answers.iter().position(is_last).filter(|last| last + 1 < answers.len()) {
            answers.truncate(last + 1);
            // The last value of a call has had the grant of all.
            self.shared.pool.keep_all(answers.iter_mut().flatten());
        }
    }

    /// Executes reads in any order, each after the stamps of its keys. They end before one that fails for
    /// another reason than its value, or when the answers have `bytes_max`.
    ///
    /// # Errors
    /// A key cannot be read, or the values are too large together.
    pub(super) async fn read_early(
        self: &Arc<Self>,
        items: &[&Item],
        bytes_max: usize,
    ) -> Result<Unchecked, Failure> {
        let keys = Vec::from_iter(items.iter().flat_map(|item| item.keys()).cloned());
        let reading = reading_of(items.iter().copied(), bytes_max);
        let stamps = self.read_stamps(&keys, reading).await?.ok_or_else(too_large)?;
        let at = self.now();
        let mut answers = Vec::with_capacity(items.len());
        let mut rest = &stamps[..];
        let mut bytes = 0;
        'all: for items in items.chunks(EXECUTED_MAX) {
            let start =
                |item: &&Item| {
                    let What::Steps(steps) = &item.what else { return None };
                    let answer = answer_from(item, rest.split_off(..item.keys().count())?, &at);
                    Some(answer.map_or_else(
                        || self.router.submit(steps.operation(steps.steps.clone())),
                        Ticket::Ready,
                    ))
                };
            for ticket in Vec::from_iter(items.iter().map_while(start)) {
                // The next one may be waiting for the memory of these answers.
                if bytes as u64 > self.shared.pool.uncounted() && self.shared.pool.is_crowded() {
                    break 'all;
                }
                let answer = ticket.wait().await;
                bytes += answer.as_ref().map_or(0, Outcome::bytes);
                match answer {
                    Ok(_) | Err(Failure::Action(_)) if bytes <= bytes_max => answers.push(answer),
                    Err(failure) if answers.is_empty() => return Err(failure),
                    _ => break 'all,
                }
            }
        }
        Ok(Unchecked { answers, keys, stamps })
    }
}

//! Copies a collection that is too large for one write: the pages go to a stage of the target, and one
//! transaction attaches it.
//!
//! Both keys stay locked meanwhile, so the copy ends however busy the source is: its writers wait, and its
//! readers do not. Invariants: each copied page has the checksum that the source's head leads to. The
//! transaction commits only if the source still has that head and the stage all those pages.

use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{TreeId, anchor_key};
use futures::future::join_all;

use super::router::Router;
use super::two_phase::{KeysByPartition, Locked, UNNUMBERED};
use crate::data::shared::full;
use crate::exchange::{AnswerSender, Ticket};
use crate::kv::collection::{Head, PageWalk, Stage, attach};
use crate::kv::{
    Action, At, Concluded, Effect, Entry, Failure, NewEntry, Operation, Outcome, PageRequest, Step, Stop,
    TOO_LARGE_TO_COPY, Transaction, TransactionId, TwoPhase, conclude,
};

/// Time for which the keys stay locked while one batch of pages is copied.
const BATCH_HOLD_MS: u64 = 4_000;

/// One attempt to execute a transaction.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub(super) id: TransactionId,
    pub(super) transaction: &'a Transaction,
    pub(super) keys: &'a KeysByPartition,
}

/// A staged copy.
struct Copy<'a> {
    attempt: Attempt<'a>,
    from: &'a Bytes,
    to: &'a Bytes,
    /// The head of the source.
    source: Bytes,
    /// The tree id of the stage.
    id: TreeId,
}

impl Router {
    /// Starts a copy within a partition. Its primary makes it, unless that needs a stage.
    pub(super) fn begin_copy(self: &Arc<Self>, key: Bytes, copy: Transaction) -> Ticket {
        let bytes = copy.bytes();
        let Some(waiting) = self.shared.in_flight.begin_waiting(bytes) else {
            return Ticket::Ready(Err(full()));
        };
        let ticket = self.submit_to_primary(Operation { key, action: Action::Transaction(copy.clone()) });
        if matches!(ticket, Ticket::Ready(Ok(_)) | Ticket::Waiting { ordered: true, .. }) {
            return ticket;
        }
        let ((sender, answer), router) = (AnswerSender::new(), Arc::clone(self));
        self.shared.host.spawn(async move {
            let result = match ticket.wait().await {
                Err(failure) if failure.is_too_large_to_copy() => {
                    router.begin_over_partitions(copy).wait().await
                }
                result => result,
            };
            drop(waiting);
            sender.send(result);
        });
        Ticket::Waiting { answer, ordered: false }
    }

    /// Stages the pages for a transaction that is one large copy, and returns the writes that attach them.
    /// Returns `None` if that attempt has failed and another may succeed.
    pub(super) async fn copy_by_stage(
        self: &Arc<Self>,
        attempt: Attempt<'_>,
        locked: &mut Locked,
    ) -> Result<Option<Concluded>, Failure> {
        let [Step::Give { from, to, .. }] = &attempt.transaction.steps[..] else {
            return Err(Failure::Refused(TOO_LARGE_TO_COPY.into()));
        };
        let source = locked.entries.get(from).map(|entry| entry.value.clone()).unwrap_or_default();
        let Some(Outcome::Value(Some(id))) = self.request(to, PageRequest::Begin).await? else {
            return Ok(None);
        };
        let Ok(id) = id[..].try_into().map(TreeId::from_be_bytes) else { return Ok(None) };
        let concluded = self.fill_and_attach(&Copy { attempt, from, to, source, id }, locked).await;
        let is_attached =
            |concluded: &Concluded| concluded.effects.iter().any(|(key, _)| *key == anchor(to, id));
        if !concluded.as_ref().is_ok_and(|concluded| concluded.as_ref().is_some_and(is_attached)) {
            // If this fails, the stage ends by its time.
            drop(self.request(to, PageRequest::Abandon(id)).await);
        }
        concluded
    }

    async fn fill_and_attach(
        self: &Arc<Self>,
        copy: &Copy<'_>,
        locked: &mut Locked,
    ) -> Result<Option<Concluded>, Failure> {
        let head = Head::decode(&copy.source).ok_or_else(damaged)?;
        let Some(pages) = self.fill(copy, &head).await? else { return Ok(None) };
        // This lock also gives the transaction a time in the history after that of its pages.
        let Some(again) = self.lock_again(copy).await? else { return Ok(None) };
        *locked = again;
        // The sweeper spares a stage whose owner is locked.
        let stage =
            locked.entries.get(&anchor(copy.to, copy.id)).and_then(|entry| Stage::decode(&entry.value));
        if stage.is_none_or(|stage| stage.pages != pages) {
            return Ok(None);
        }
        // With an empty string in the place of the source, the evaluation decides all but the pages.
        let Some(Entry { value, user_flags, .. }) = locked.entries.get_mut(copy.from) else {
            return Ok(None);
        };
        let (_, user_flags) = (std::mem::take(value), std::mem::take(user_flags));
        let (now_ms, value_bytes_max) = (self.shared.time.now_ms(), self.shared.limits.value_bytes_max);
        let at = At { now_ms, version: UNNUMBERED, value_bytes_max };
        let read = |key: &Bytes| Ok::<_, Failure>(locked.entries.get(key).cloned());
        let mut concluded = conclude(copy.attempt.transaction, &at, read)?;
        let target = concluded.effects.iter().enumerate().find_map(|(place, (key, effect))| match effect {
            Effect::Write { expiry_ms, .. } if key == copy.to => Some((place, *expiry_ms)),
            _ => None,
        });
        if let Some((place, expiry_ms)) = target {
            let like = NewEntry { value: Bytes::new(), user_flags, expiry_ms };
            let write =
                |NewEntry { value, user_flags, expiry_ms }| Effect::Write { value, user_flags, expiry_ms };
            let writes = attach(copy.to, head, &like, copy.id).into_iter();
            let effects = writes.map(|(key, entry)| (key, entry.map_or(Effect::Remove, write)));
            concluded.effects.splice(place..=place, effects);
        }
        Ok(Some(concluded))
    }

    /// Copies all pages of the source to the stage, and returns their number.
    async fn fill(self: &Arc<Self>, copy: &Copy<'_>, head: &Head) -> Result<Option<u64>, Failure> {
        let id = head.paging.as_ref().ok_or_else(damaged)?.id;
        let (mut walk, mut count) = (PageWalk::new(head).map_err(|_| damaged())?, 0);
        loop {
            let batch = walk.next_batch();
            if batch.is_empty() {
                return Ok(Some(count));
            }
            // A lock ends with its primary's term. The copy continues if the source is unchanged.
            if !self.renew(copy.attempt).await && self.lock_again(copy).await?.is_none() {
                return Ok(None);
            }
            let read =
                PageRequest::Read { id, numbers: batch.iter().map(|pointer| pointer.number).collect() };
            let Some(Outcome::Pages(found)) = self.request(copy.from, read).await? else { return Ok(None) };
            let mut found = found.into_iter().map(|(_, page)| page);
            let checked =
                batch.into_iter().map(|at| Ok((at.number, walk.accept(at, found.next().flatten())?)));
            let Ok(pages) = checked.collect::<Result<Vec<_>, Stop>>() else {
                return self.lock_again(copy).await?.map_or(Ok(None), |_| Err(damaged()));
            };
            count += pages.len() as u64;
            let put = PageRequest::Put { id: copy.id, pages, seals: false };
            if self.request(copy.to, put).await? != Some(Outcome::Changed(true)) {
                return Ok(None);
            }
        }
    }

    /// Extends all locks of an attempt. Returns whether it still has them.
    async fn renew(self: &Arc<Self>, attempt: Attempt<'_>) -> bool {
        let renewal = || TwoPhase::Fetch { wanted: None, bytes_max: 0, hold_ms: BATCH_HOLD_MS };
        let renewals = attempt.keys.keys().map(|partition| self.send_to(attempt.id, *partition, renewal()));
        join_all(renewals).await.iter().all(|answer| matches!(answer, Ok(Outcome::Pages(_))))
    }

    /// Locks the keys again, and reads the stage's anchor with them. Returns `None` if the source has
    /// changed.
    async fn lock_again(self: &Arc<Self>, copy: &Copy<'_>) -> Result<Option<Locked>, Failure> {
        let mut keys = copy.attempt.keys.clone();
        keys.entry(partition_of(copy.to)).or_default().push(anchor(copy.to, copy.id));
        let is_same = |entry: &Entry| crate::kv::is_head(entry.user_flags) && entry.value == copy.source;
        let locked = self.lock(copy.attempt.id, (&keys, &Default::default()), false).await?;
        Ok(locked
            .filter(|locked| locked.busy.is_none() && locked.entries.get(copy.from).is_some_and(is_same)))
    }

    /// Sends a request about the pages of a key. Returns `None` if its answer is lost: no key has changed.
    async fn request(
        self: &Arc<Self>,
        key: &Bytes,
        request: PageRequest,
    ) -> Result<Option<Outcome>, Failure> {
        match self.submit(request.about(key.clone())).wait().await {
            Err(Failure::Unknown(_)) => Ok(None),
            answer => answer.map(Some),
        }
    }
}

fn anchor(owner: &[u8], id: TreeId) -> Bytes {
    anchor_key(partition_of(owner), id).into()
}

fn damaged() -> Failure {
    Failure::Damaged(Stop::Damaged.to_string())
}

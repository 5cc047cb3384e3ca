//! Evaluates a transaction over several partitions on its locked keys, and fetches the pages that it misses.
//!
//! Pages are guessed until one does not fit its parent. The lock of a head covers its pages, so those that
//! the primary reads under it are of that head. After each fetch the evaluation begins again. Each fetch from
//! a tree brings twice as many neighbours as the one before, so a walk through a whole tree takes few rounds.
//! Refuses a transaction that reads too much, or for too long.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, TreeId, space_of, tree_of};
use futures::future::join_all;

use super::guesses::GuessedPages;
use super::router::Router;
use super::two_phase::{Attempt, UNNUMBERED};
use crate::host::blocking;
use crate::kv::collection::Head;
use crate::kv::{At, Concluded, Entry, Failure, Outcome, TwoPhase, beyond_limit, conclude_as, is_head};
use crate::partition::READ_BYTES_MAX;

/// Bytes of neighbours that the first fetch from a tree brings.
const FIRST_FETCH_BYTES: u64 = 4 << 10;
/// Bytes of fetched and unread pages after which fetches bring no neighbours: the reads are scattered.
const UNREAD_BYTES_MAX: usize = 48 << 20;
/// Bytes of pages from which on an evaluation may take long enough to delay other tasks.
const LONG_BYTES: usize = 1 << 20;
/// Upper bound of the time for which one attempt fetches pages, and so keeps writers waiting.
const FETCHING_MS_MAX: u64 = 30_000;
/// Time after which a fetch also renews the locks in the other partitions.
const RENEWAL_PAUSE_MS: u64 = 100;
/// Time that a renewal asks for, besides twice the age of the attempt: evaluations grow longer.
const HOLD_MS: u64 = 2_000;

/// Reason why an evaluation has ended early.
enum Halt {
    Failed(Failure),
    /// It needs the page with this key.
    Missing(Bytes),
}

impl From<Failure> for Halt {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// The pages of one attempt.
#[derive(Default)]
struct Fetched {
    pages: BTreeMap<Bytes, Option<Bytes>>,
    bytes: usize,
    /// Bytes of the pages that the last evaluation has read.
    read_bytes: usize,
    /// Bytes of neighbours for the next fetch from each tree.
    next_bytes: BTreeMap<TreeId, u64>,
    guessed: GuessedPages,
}

impl Fetched {
    fn read(&mut self, key: &Bytes, router: &Router) -> Result<Option<Entry>, Halt> {
        let guess = || self.guessed.page(key, || router.guess(key)).map(Some);
        let page = self.pages.get(key).cloned().or_else(guess).ok_or_else(|| Halt::Missing(key.clone()))?;
        self.read_bytes += page.as_ref().map_or(0, Bytes::len);
        Ok(page.map(|value| Entry { value, user_flags: 0, expiry_ms: 0, version: 0 }))
    }

    /// Returns the bytes of neighbours for a fetch from this tree.
    fn neighbour_bytes(&mut self, id: TreeId) -> u64 {
        let next = self.next_bytes.entry(id).or_insert(FIRST_FETCH_BYTES);
        let bytes = std::mem::replace(next, next.saturating_mul(2));
        if self.bytes.saturating_sub(self.read_bytes) > UNREAD_BYTES_MAX { 0 } else { bytes }
    }

    fn add(&mut self, pages: Vec<(Bytes, Option<Bytes>)>) {
        for (key, page) in pages {
            self.pages.entry(key).or_insert_with(|| page.inspect(|page| self.bytes += page.len()));
        }
    }
}

impl Router {
    /// Evaluates a transaction on the records of its locked keys. Returns `None` if a lock was lost.
    pub(super) async fn conclude_locked(
        self: &Arc<Self>,
        attempt: Attempt<'_>,
        entries: &BTreeMap<Bytes, Entry>,
    ) -> Result<Option<Concluded>, Failure> {
        let (now_ms, value_bytes_max) = (self.shared.time.now_ms(), self.shared.limits.value_bytes_max);
        let at = At { now_ms, version: UNNUMBERED, value_bytes_max };
        // The origins of primaries are versions, which have 64 bits.
        let origin = attempt.id.0 | 1 << (u128::BITS - 1);
        let (mut fetched, mut times_ms) = (Fetched::default(), None);
        loop {
            let is_long = fetched.bytes >= LONG_BYTES;
            fetched.read_bytes = 0;
            let read = |key: &Bytes| match space_of(key) {
                Space::Pages => fetched.read(key, self),
                _ => Ok(entries.get(key).cloned()),
            };
            let conclude = || conclude_as(origin, self.shared.functions(), attempt.transaction, &at, read);
            let page = match if is_long { blocking(conclude) } else { conclude() } {
                Ok(concluded) => return Ok(Some(concluded)),
                Err(Halt::Failed(Failure::Damaged(_))) if fetched.guessed.give_up() => continue,
                Err(Halt::Failed(failure)) => return Err(failure),
                Err(Halt::Missing(page)) => page,
            };
            let now_ms = self.shared.host.monotonic_ms();
            let (began_ms, renewed_ms) = times_ms.get_or_insert((now_ms, now_ms));
            if fetched.bytes > READ_BYTES_MAX || now_ms > *began_ms + FETCHING_MS_MAX {
                return Err(beyond_limit("the command reads too many pages of several partitions"));
            }
            let Some((owner, id)) = owner_of(&page, entries) else {
                fetched.add(vec![(page, None)]);
                continue;
            };
            let (hold_ms, bytes_max) = (HOLD_MS + 2 * (now_ms - *began_ms), fetched.neighbour_bytes(id));
            if now_ms >= *renewed_ms + RENEWAL_PAUSE_MS {
                *renewed_ms = now_ms;
                if !self.renew(attempt, hold_ms).await {
                    return Ok(None);
                }
            }
            let partition = partition_of(&page);
            let fetch = TwoPhase::Fetch { wanted: Some((owner.clone(), page)), bytes_max, hold_ms };
            match self.send_to(attempt.id, partition, fetch).await {
                Ok(Outcome::Pages(pages)) => fetched.add(pages),
                Ok(_) | Err(Failure::Unknown(_)) => return Ok(None),
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Extends all locks of an attempt. Returns whether it still has them.
    pub(super) async fn renew(self: &Arc<Self>, attempt: Attempt<'_>, hold_ms: u64) -> bool {
        let renewal = || TwoPhase::Fetch { wanted: None, bytes_max: 0, hold_ms };
        let renewals = attempt.keys.keys().map(|partition| self.send_to(attempt.id, *partition, renewal()));
        join_all(renewals).await.iter().all(|answer| matches!(answer, Ok(Outcome::Pages(_))))
    }
}

/// Returns the locked key whose head has this page, and its tree id.
fn owner_of<'a>(page: &Bytes, entries: &'a BTreeMap<Bytes, Entry>) -> Option<(&'a Bytes, TreeId)> {
    let ((id, _), partition) = (tree_of(page)?, partition_of(page));
    let has_it = |(key, entry): &(&Bytes, &Entry)| {
        let paging = || Head::decode(&entry.value)?.paging;
        is_head(entry.user_flags) && partition_of(key) == partition && paging().is_some_and(|it| it.id == id)
    };
    entries.iter().find(has_it).map(|(owner, _)| (owner, id))
}

//! The pages of a script's collections.
//!
//! Pages are read after their head. If its lock has ended and a page has changed, that does not fit the
//! checksum in its parent, and the command fails as for a damaged one. The commit, which ends every such run,
//! distinguishes the two cases: after a change the script runs again.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{TreeId, tree_of};

use crate::data::GuessedPages;
use crate::frontend::keyspace::Keyspace;
use crate::frontend::resp::reply::Refusal;
use crate::kv::collection::Head;
use crate::kv::{Entry, Failure, Newest, PAGES_READ_BYTES_MAX, Stop, is_head};

/// Bytes of the first fetch of a script. Each further one brings twice as many, up to [`FETCH_BYTES_MAX`].
const FIRST_FETCH_BYTES: u64 = 8 << 10;
/// Upper bound of the bytes of one fetch.
const FETCH_BYTES_MAX: u64 = 4 << 20;

/// Records that are no keys of clients.
#[derive(Default)]
pub(super) struct CopiedPages {
    /// `None`: a run has the pages that it is given, and no others.
    keyspace: Option<Arc<dyn Keyspace>>,
    /// Those that the steps of this run have written.
    pub(super) written: BTreeMap<Bytes, Option<Entry>>,
    /// Those that came from other nodes, for all runs on the same heads.
    fetched: BTreeMap<Bytes, Option<Bytes>>,
    fetched_bytes: u64,
    pub(super) guessed: GuessedPages,
    /// The page that this run lacks. The run is void.
    pub(super) lacked: Option<Bytes>,
}

/// The pages of one fetch.
pub(super) struct Fetched(Vec<(Bytes, Option<Bytes>)>);

impl CopiedPages {
    pub(super) fn of(keyspace: Arc<dyn Keyspace>) -> Self {
        Self { keyspace: Some(keyspace), ..Self::default() }
    }

    /// Returns a page.
    ///
    /// # Errors
    /// It has to be fetched first.
    pub(super) fn read(&mut self, key: &Bytes) -> Result<Option<Entry>, Failure> {
        if let Some(written) = self.written.get(key) {
            return Ok(written.clone());
        }
        let at_hand = || self.keyspace.as_ref()?.page_at_hand(key);
        let guess = || self.guessed.page(key, || self.keyspace.as_ref()?.guess(key)).map(Some);
        let Some(page) = self.fetched.get(key).cloned().or_else(at_hand).or_else(guess) else {
            self.lacked.get_or_insert_with(|| key.clone());
            return Err(Failure::Refused("a page of the collection is on another node".to_owned()));
        };
        Ok(page.map(|value| Entry { value, user_flags: 0, expiry_ms: 0, version: 0 }))
    }

    /// Returns the value that a key probably has; `None` also for a head with pages, which cannot be fetched
    /// for a key that is not read.
    pub(super) fn guess_key(&self, key: &[u8]) -> Option<Entry> {
        self.keyspace.as_ref()?.guess(key).filter(|entry| tree_id(entry).is_none())
    }

    /// Starts the fetch of the page that the run lacked, if there is one. `heads`: the keys as they were
    /// read.
    pub(super) fn fetch(
        &mut self,
        heads: &Newest,
    ) -> Option<impl Future<Output = Result<Fetched, Refusal>> + use<>> {
        let (page, keyspace) = (self.lacked.take()?, self.keyspace.clone()?);
        let id = tree_of(&page).map(|(id, _)| id);
        let owns = |(key, entry): &&(Bytes, Option<Entry>)| {
            partition_of(key) == partition_of(&page) && entry.as_ref().and_then(tree_id) == id
        };
        let owner = heads.entries.iter().find(owns).map(|(key, _)| key.clone());
        let fetched_bytes = self.fetched_bytes;
        Some(async move {
            if fetched_bytes > PAGES_READ_BYTES_MAX {
                return Err(Stop::too_large().into());
            }
            let Some(owner) = owner else { return Ok(Fetched(vec![(page, None)])) };
            let bytes_max = fetched_bytes.clamp(FIRST_FETCH_BYTES, FETCH_BYTES_MAX);
            let mut pages = keyspace.pages(owner, page.clone(), bytes_max).await?;
            // Absent, unless the answer has it: every fetch must bring the run further.
            pages.insert(0, (page, None));
            Ok(Fetched(pages))
        })
    }

    pub(super) fn add(&mut self, Fetched(pages): Fetched) {
        for (key, page) in pages {
            let bytes = key.len() + page.as_ref().map_or(0, Bytes::len);
            if self.fetched.insert(key, page).flatten().is_none() {
                self.fetched_bytes += bytes as u64;
            }
        }
    }
}

fn tree_id(entry: &Entry) -> Option<TreeId> {
    Some(Head::decode(&Some(entry).filter(|entry| is_head(entry.user_flags))?.value)?.paging?.id)
}

//! Lists and counts the keys of a database: as they are stored, or as a transaction has left them so far.
//!
//! A transaction sees its own writes over the stored keys, which it does not lock. It notes each walk in its
//! workspace, so that the driver stops the other clients if necessary (rule R37). Invariant: all runs of a
//! script get the same stored keys for the same question, so a repeated run finds the keys of the first one.

use std::sync::Arc;

use bytes::Bytes;
use caskade_api::glob;
use caskade_base::databases::{Namespace, name_of};
use caskade_base::id::Partition;
use caskade_base::pool::{Grant, Pool, Share};
use caskade_data::{Listing, Plane, Reach, Stopper, Workspace, memory_of_keys as memory_of};
use caskade_kv::collection::Kind;
use caskade_kv::{CURSOR_MAX, Entry, Failure, ScanPage};
use parking_lot::Mutex;

use super::bodies::abort;
use crate::resp::reply::{Refusal, Room};

/// Maximum keys in a reply of KEYS.
// docs/limits.md#keys-and-values: Keys that KEYS returns | error; use SCAN
const KEYS_MAX: usize = 1_000_000;
/// Keys of one page of a walk.
const WALK_STEP: usize = 1000;
/// Keys from which RANDOMKEY chooses.
const SAMPLE_KEYS: usize = 10;

/// Makes a grant last as long as the keys of a page.
fn keep(mut page: ScanPage, memory: Grant) -> ScanPage {
    if let Some(last) = page.keys.last_mut().filter(|_| memory.bytes() > 0) {
        *last = memory.attach(std::mem::take(last));
    }
    page
}

/// The globs of all KEYS of a MULTI, with their databases. One census answers those of a database.
pub(super) type Listed = Arc<Mutex<Vec<(Namespace, Bytes)>>>;

/// A selection of the keys of one database. Its functions return stored keys.
#[derive(Clone)]
pub(super) struct Walk {
    pub(super) plane: Arc<Plane>,
    pub(super) reach: Reach,
    pub(super) listing: Listing,
    /// The globs of which a key must match one, unless there are none.
    pub(super) patterns: Vec<Bytes>,
    /// Set within a MULTI.
    pub(super) listed: Option<Listed>,
    pub(super) stopper: Arc<dyn Stopper>,
    /// The partitions that it skips, if they are known.
    pub(super) vacant: Option<Vec<Partition>>,
    /// Upper bound of the bytes of one list.
    pub(super) bytes_max: usize,
    pub(super) pool: Arc<Pool>,
    /// Whether it runs within a transaction or script, and so must not wait for memory (rule R33).
    pub(super) has_locks: bool,
}

impl Walk {
    /// Returns the selected keys among about `limit` ones from a cursor on.
    pub(super) async fn page(self, cursor: u64, limit: usize) -> Result<ScanPage, Refusal> {
        let mut memory = self.pool.grant(Share::Work);
        self.reserve(&mut memory, self.plane.walker().memory_for(limit)).await?;
        let page = self.unreserved_page(cursor, limit).await?;
        memory.set(Some(memory_of(&page.keys)).filter(|bytes| *bytes > self.pool.uncounted()).unwrap_or(0));
        Ok(keep(page, memory))
    }

    async fn reserve(&self, memory: &mut Grant, bytes: u64) -> Result<(), Failure> {
        if self.has_locks && bytes <= self.pool.largest(Share::Work) {
            memory.set(bytes);
        }
        memory.wait_for(bytes).await.map_err(|shortage| shortage.failure(bytes))
    }

    async fn unreserved_page(&self, cursor: u64, limit: usize) -> Result<ScanPage, Refusal> {
        let among = (self.reach, self.vacant.clone());
        let mut page = Box::pin(self.plane.walker().scan_within(among, self.listing, cursor, limit)).await?;
        page.keys.retain(|key| self.has_name(key));
        Room::new(self.bytes_max).take_all(&page.keys)?;
        Ok(page)
    }

    /// Returns all selected keys of one state, as one page.
    pub(super) async fn all(self) -> Result<ScanPage, Refusal> {
        Ok(self.all_and_count().await?.0)
    }

    /// Returns the same, and the number of all keys of the database in that state. It needs a glob.
    async fn all_and_count(self) -> Result<(ScanPage, u64), Refusal> {
        let patterns = self.patterns.clone();
        let walk = |vacant| Self { vacant, ..self.clone() }.all_pages();
        let listed = self.plane.walker().list_at_once((self.reach, self.listing.namespace, patterns), walk);
        let ((mut all, mut memory), changed, count) = Box::pin(listed).await?;
        all.keys.retain(|key| !changed.contains_key(key));
        all.keys.extend(
            changed.into_iter().filter(|(key, is_live)| *is_live && self.has_name(key)).map(|it| it.0),
        );
        Room::new(self.bytes_max).take_all(&all.keys)?;
        memory.set(memory_of(&all.keys));
        Ok((keep(all, memory), count))
    }

    /// Returns the selected keys of all pages, and their memory.
    async fn all_pages(self) -> Result<(ScanPage, Grant), Refusal> {
        let (mut all, mut room) = (ScanPage::default(), Room::new(self.bytes_max));
        let (mut memory, mut bytes) = (self.pool.grant(Share::Work), 0);
        loop {
            let mut page = self.unreserved_page(all.next, WALK_STEP).await?;
            room.take_all(&page.keys)?;
            bytes += memory_of(&page.keys);
            if bytes > memory.bytes() && !memory.try_set(bytes) {
                // It must not keep its keys while it waits.
                (all, room) = (ScanPage::default(), Room::new(self.bytes_max));
                memory.set(0);
                let wanted = (2 * bytes).min(self.pool.largest(Share::Work)).max(std::mem::take(&mut bytes));
                self.reserve(&mut memory, wanted).await?;
                continue;
            }
            // A key may share the buffer of its record.
            page.keys.iter_mut().for_each(|key| *key = Bytes::copy_from_slice(key));
            all.keys.extend(page.keys);
            if all.keys.len() > KEYS_MAX {
                return Err("ERR more than 1000000 keys match the pattern: use SCAN".into());
            }
            all.next = page.next;
            if all.next == 0 {
                return Ok((all, memory));
            }
        }
    }

    /// Returns the number of all keys of the database.
    pub(super) async fn count(self) -> Result<u64, Failure> {
        Box::pin(self.plane.walker().count_at_once(self.reach, self.listing.namespace)).await
    }

    /// Returns one of the first keys after a random cursor.
    pub(super) async fn any(self, random: u64) -> Result<Option<Bytes>, Refusal> {
        let mut search = Search::new(random);
        while let Some(cursor) = search.cursor {
            search.advance(self.clone().page(cursor, SAMPLE_KEYS).await?);
        }
        Ok(search.found)
    }

    /// Returns [`Walk::page`] for a transaction. An iteration that begins in it and goes on or ends there is
    /// atomic with it. A lone page promises only that the keys which the transaction uses exist.
    pub(super) fn page_in(
        &self,
        workspace: &mut Workspace,
        cursor: u64,
        limit: usize,
    ) -> Result<ScanPage, Refusal> {
        if workspace.continues_scan(cursor) {
            workspace.note_walk(b"first page", &self.stopper);
            workspace.note_walk(b"further page", &self.stopper);
        }
        let page = self.unnoted_page_in(workspace, cursor, limit)?;
        if cursor == 0 && page.next == 0 {
            workspace.note_walk(self.question(Some((cursor, limit))).as_bytes(), &self.stopper);
        }
        Ok(page)
    }

    /// Returns a page for a transaction. The keys that it has created are on the first page.
    fn unnoted_page_in(
        &self,
        workspace: &mut Workspace,
        cursor: u64,
        limit: usize,
    ) -> Result<ScanPage, Refusal> {
        let stored = self.clone().page(cursor, limit);
        let (mut page, _) = self.ask(workspace, Some((cursor, limit)), async { Ok((stored.await?, 0)) })?;
        let is_listed = |entry: Option<&Entry>| self.is_listed(entry, workspace);
        // Also a key that only reads as absent is left out: a loop that deletes all listed keys must end.
        page.keys.retain(|key| workspace.state(key).is_none_or(is_listed));
        if cursor == 0 {
            page.keys.extend(self.written(workspace).filter(|key| !is_listed(workspace.stored(key))));
        }
        Ok(page)
    }

    /// Returns [`Walk::all`] for a transaction.
    pub(super) fn all_in(&self, workspace: &mut Workspace) -> Result<ScanPage, Refusal> {
        let (mut all, _) = self.census_in(workspace)?;
        all.keys.retain(|key| self.has_name(key));
        let is_listed = |entry: Option<&Entry>| self.is_listed(entry, workspace);
        all.keys.retain(|key| !workspace.has_written(key) && workspace.state(key).is_none_or(is_listed));
        all.keys.extend(self.written(workspace));
        Ok(all)
    }

    /// Returns [`Walk::count`] for a transaction.
    pub(super) fn count_in(&self, workspace: &mut Workspace) -> Result<u64, Refusal> {
        let (_, all) = self.census_in(workspace)?;
        let replaced =
            workspace.written().filter(|key| self.has_name(key) && workspace.stored(key).is_some());
        Ok(all.saturating_sub(replaced.count() as u64) + self.written(workspace).count() as u64)
    }

    /// Returns [`Walk::any`] for a transaction.
    pub(super) fn any_in(&self, workspace: &mut Workspace, random: u64) -> Result<Option<Bytes>, Refusal> {
        workspace.note_walk(format!("any {random}").as_bytes(), &self.stopper);
        let mut search = Search::new(random);
        while let Some(cursor) = search.cursor {
            search.advance(self.unnoted_page_in(workspace, cursor, SAMPLE_KEYS)?);
        }
        Ok(search.found)
    }

    /// Returns the stored keys that the KEYS of a MULTI or this one list, and the number of all stored keys.
    fn census_in(&self, workspace: &mut Workspace) -> Result<(ScanPage, u64), Refusal> {
        let mut walk = self.clone();
        if let Some(listed) = &self.listed {
            let is_here = |(namespace, _): &&(Namespace, Bytes)| *namespace == self.listing.namespace;
            walk.patterns = listed.lock().iter().filter(is_here).map(|(_, glob)| glob.clone()).collect();
        }
        workspace.note_walk(walk.question(None).as_bytes(), &self.stopper);
        walk.clone().ask(workspace, None, async move {
            match walk.patterns.is_empty() {
                true => Ok((ScanPage::default(), walk.count().await?)),
                false => walk.all_and_count().await,
            }
        })
    }

    /// Returns the name of a page, or of the census.
    fn question(&self, page: Option<(u64, usize)>) -> String {
        format!("list {:?}", (self.reach, self.listing, &self.patterns, page))
    }

    /// Returns the stored keys of a page or of the census, and their count. A failure aborts the transaction.
    fn ask(
        &self,
        workspace: &mut Workspace,
        page: Option<(u64, usize)>,
        list: impl Future<Output = Result<(ScanPage, u64), Refusal>> + Send + 'static,
    ) -> Result<(ScanPage, u64), Refusal> {
        if workspace.is_flushed(self.listing.namespace.stored) {
            return Ok((ScanPage::default(), 0));
        }
        let listed = workspace.ask(self.question(page).as_bytes(), async {
            let listed = list.await;
            let keys = listed.iter().flat_map(|(page, _)| &page.keys);
            let bytes = keys.map(|key| size_of::<Bytes>() + key.len()).sum();
            Ok((listed, bytes))
        })?;
        Arc::unwrap_or_clone(listed).map_err(|refusal| abort(workspace, refusal))
    }

    /// Returns the selected keys to which a transaction has given a value.
    fn written(&self, workspace: &Workspace) -> impl Iterator<Item = Bytes> {
        let is_listed = |key: &&Bytes| self.is_listed(workspace.state(key).flatten(), workspace);
        workspace.written().filter(is_listed).filter(|key| self.has_name(key)).cloned()
    }

    fn has_name(&self, key: &[u8]) -> bool {
        Namespace::of(key) == Some(self.listing.namespace)
            && (self.patterns.is_empty()
                || self.patterns.iter().any(|it| glob::matches(it, name_of(key), false)))
    }

    fn is_listed(&self, entry: Option<&Entry>, workspace: &Workspace) -> bool {
        entry.filter(|entry| !workspace.has_expired(entry)).is_some_and(|entry| {
            let flags = Kind::of(entry.user_flags).map_or(0, Kind::flags);
            self.listing.type_flags.is_none_or(|wanted| wanted == flags)
        })
    }
}

/// The search for a random key: from a random cursor to the end, and then from the beginning.
struct Search {
    random: u64,
    /// `None`: the search has ended.
    cursor: Option<u64>,
    has_wrapped: bool,
    found: Option<Bytes>,
}

impl Search {
    fn new(random: u64) -> Self {
        Self { random, cursor: Some(random & CURSOR_MAX), has_wrapped: false, found: None }
    }

    fn advance(&mut self, page: ScanPage) {
        self.found = page.keys.get(self.random as usize % page.keys.len().max(1)).cloned();
        let is_over = page.next == 0 && std::mem::replace(&mut self.has_wrapped, true);
        self.cursor = (self.found.is_none() && !is_over).then_some(page.next);
    }
}

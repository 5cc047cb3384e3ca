//! The numbered databases on one node: the stored keys that a number stands for, and the connections that use
//! that knowledge.
//!
//! The [`Numbering`] is a document of the committed state. It changes only while it is *held*: no command on
//! keys starts then. Invariant: when [`Directory::settle`] returns, each command of this node that started
//! under an earlier numbering has its answer, or is a flush that waits for a hold of its own
//! (docs/design/requests.md#numbered-databases).

mod pause;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_api::databases::Databases;
use caskade_engine::slots::is_reserved;
use caskade_engine::spaces::{DATABASE_PREFIX_BYTES_MAX, Database, Placement, client_key, stored_key};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use self::pause::Pause;
use crate::documents::Document;
use crate::id::Epoch;

/// Longest stored key in bytes: the limit of a record.
// docs/limits.md#keys-and-values: Key length; 24 bytes less outside database 0 | error
const KEY_BYTES_MAX: usize = 65_535;
/// Pause between two looks at the connections whose commands a change waits for.
const SETTLE_PAUSE: Duration = Duration::from_millis(1);
/// The stamp of a connection that has no command on keys in flight.
const OUTSIDE: u64 = 0;

/// The stored keys of one database. The default is those without a prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    /// The stored database.
    pub stored: Database,
    /// Whether all keys are in one partition.
    pub is_together: bool,
}

/// Reason why a client cannot use a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// It could name a record of the nodes, or a key of another database.
    #[error("keys that begin with \\0caskade: are reserved for the nodes; nothing was done; use another key")]
    Reserved,
    /// It has the first number of bytes, and the database allows the second.
    #[error("a key of {0} bytes is too long: the maximum is {1}; nothing was changed")]
    TooLong(usize, usize),
}

impl Namespace {
    /// Returns the database of a stored key; `None` if the key is internal.
    pub fn of(key: &[u8]) -> Option<Self> {
        client_key(key)
            .map(|(stored, placement, _)| Self { stored, is_together: placement == Placement::Together })
    }

    /// Returns the partitions of the keys.
    pub fn placement(self) -> Placement {
        if self.is_together { Placement::Together } else { Placement::Spread }
    }

    /// Checks a key that a client has named.
    ///
    /// # Errors
    /// The key is reserved, or too long for this database.
    #[inline]
    pub fn check(self, name: &[u8]) -> Result<(), KeyError> {
        let bytes_max = KEY_BYTES_MAX - if self.stored == 0 { 0 } else { DATABASE_PREFIX_BYTES_MAX };
        match name.len() {
            len if len > bytes_max => Err(KeyError::TooLong(len, bytes_max)),
            _ if is_reserved(name) => Err(KeyError::Reserved),
            _ => Ok(()),
        }
    }

    /// Returns the stored key of a key that a client has named.
    ///
    /// # Errors
    /// As [`Namespace::check`].
    pub fn stored_key(self, name: &[u8]) -> Result<Bytes, KeyError> {
        self.check(name)?;
        Ok(stored_key(self.stored, self.placement(), name).into())
    }

    /// Returns the client's name of a stored key, if it belongs to this database.
    pub fn name_of(self, key: &Bytes) -> Option<Bytes> {
        (Self::of(key) == Some(self)).then(|| key.slice_ref(name_of(key)))
    }
}

/// Returns the client's name of a stored key, in whichever database.
pub fn name_of(key: &[u8]) -> &[u8] {
    client_key(key).map_or(key, |(_, _, name)| name)
}

/// A flush that is committed, and whose keys may not all be removed yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flush {
    /// Its stored databases; `None`: all.
    pub stored: Option<BTreeSet<Database>>,
    /// The name of the receipt that lists the keys which its transaction has written behind it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<String>,
    /// Whether it has taken so long that its hold no longer stops the clients of other databases.
    pub is_long: bool,
    /// Whether a node has tried in vain to end it. Its clients then wait only for a limited time.
    #[serde(default)]
    pub is_stuck: bool,
    /// Set while its transaction may not have committed. The flush counts only if it has.
    #[serde(default)]
    pub awaits_commit: bool,
}

impl Flush {
    /// Returns whether it removes the keys of a stored database.
    pub fn covers(&self, stored: Database) -> bool {
        self.stored.as_ref().is_none_or(|all| all.contains(&stored))
    }
}

/// The stored database of each number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Numbering {
    /// The numbers and placements.
    pub databases: Databases,
    /// Whether commands on keys wait, because a change is under way.
    pub is_held: bool,
    /// Whether the clients of the moving database wait, so that its mover can catch up.
    #[serde(default)]
    pub is_paused: bool,
    /// The database that must be empty for the change under way. No popped element may return to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vacated: Option<u16>,
    /// The name by which a flush recognizes its own hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    /// Epoch in which that hold has begun, unless this is its first text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_since: Option<Epoch>,
    /// The flush for which the numbering is held.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flush: Option<Flush>,
    /// Cluster time at which database 0 is to be flushed, by memcached's `flush_all` with a delay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flush_due_ms: Option<u64>,
    /// For each number, how often it has got other stored keys.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub changes: BTreeMap<u16, u64>,
    /// A version below all those that the present move has written.
    #[serde(default)]
    pub copied_after: u64,
    /// Epoch of the text that this one replaced, by which its author recognizes it.
    pub replaces: Epoch,
    /// Epoch in which the document was written.
    #[serde(skip)]
    pub since: Epoch,
}

impl Numbering {
    /// Parses the document. One that cannot be read is held, so that no key goes to a wrong database.
    pub fn read(document: &Document) -> Self {
        Self::decode(document).unwrap_or_else(|| Self {
            is_held: true,
            since: document.since,
            ..Self::default()
        })
    }

    /// Parses the document; `None` if it has an unknown layout.
    pub fn decode(document: &Document) -> Option<Self> {
        let read = match document.text.is_empty() {
            true => Self::default(),
            false => serde_json::from_slice(&document.text).ok()?,
        };
        Some(Self { since: document.since, ..read })
    }

    /// Returns the text of the document: JSON, so that it can gain fields.
    pub fn encode(&self) -> Bytes {
        // Numbers and maps of them always encode.
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// Returns the stored keys of a number.
    pub fn namespace(&self, number: u16) -> Namespace {
        Namespace { stored: self.databases.stored(number), is_together: self.databases.is_together(number) }
    }

    /// Returns the number of the database whose clients wait for its mover.
    pub fn paused(&self) -> Option<u16> {
        if self.is_paused { self.databases.moving().map(|moving| moving.database) } else { None }
    }

    /// Returns the epoch in which its hold has begun; `None` if it has no author who stops all other clients.
    pub fn standstill_since(&self) -> Option<Epoch> {
        (self.is_held && self.author.is_some()).then(|| self.held_since.unwrap_or(self.since))
    }

    /// Returns whether the hold is that of a long flush, which stops only the clients of its databases.
    pub fn has_long_flush(&self) -> bool {
        self.flush.as_ref().is_some_and(|flush| flush.is_long)
    }

    /// Returns whether a long flush removes the keys of the database with this number.
    pub fn is_flushing(&self, number: u16) -> bool {
        self.flush.as_ref().is_some_and(|flush| flush.is_long && flush.covers(self.databases.stored(number)))
    }

    /// Returns whether commands on the keys of the database with this number may start.
    pub fn is_open(&self, number: u16) -> bool {
        (!self.is_held || self.has_long_flush()) && !self.is_flushing(number) && self.paused() != Some(number)
    }

    /// Returns the number of a stored key's database, and the client's name of the key; `None` if it is
    /// internal.
    pub fn place_of<'a>(&self, key: &'a [u8]) -> Option<(u16, &'a [u8])> {
        client_key(key).map(|(stored, _, name)| (self.databases.number_of(stored), name))
    }
}

/// The numbering that this node has applied, and the connections that use one.
#[derive(Debug)]
pub struct Directory {
    /// The numbering, and its stamp: the count of the numberings and pauses of this node.
    present: watch::Sender<(Arc<Numbering>, u64)>,
    /// The same stamp, which each command reads.
    stamp: AtomicU64,
    /// Whether the numbering is held, which each request of another node reads.
    is_held: AtomicBool,
    /// For each connection, by the address of its entry, the stamp under which its commands are in flight.
    users: Mutex<BTreeMap<usize, Arc<AtomicU64>>>,
    /// Number of the [`Excuse`]s. It changes only under the lock of `users`.
    excused: AtomicUsize,
    pause: watch::Sender<Option<Pause>>,
    /// The epoch of the last document from which this node has adopted a pause.
    pause_since: AtomicU64,
}

/// The declaration that a connection's only command in flight touches no key until this is dropped.
#[derive(Debug)]
pub struct Excuse<'a>(&'a Directory);

impl Drop for Excuse<'_> {
    fn drop(&mut self) {
        let _users = self.0.users.lock();
        self.0.excused.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Default for Directory {
    fn default() -> Self {
        let stamp = OUTSIDE + 1;
        let present = watch::Sender::new((Arc::default(), stamp));
        Self {
            present,
            stamp: stamp.into(),
            is_held: false.into(),
            users: Mutex::default(),
            excused: 0.into(),
            pause: watch::Sender::new(None),
            pause_since: 0.into(),
        }
    }
}

impl Directory {
    /// Returns the present numbering.
    pub fn present(&self) -> Arc<Numbering> {
        Arc::clone(&self.present.borrow().0)
    }

    /// Returns the present numbering if it is held.
    #[inline]
    pub fn held(&self) -> Option<Arc<Numbering>> {
        self.is_held.load(Ordering::SeqCst).then(|| self.present())
    }

    /// Replaces the numbering. Returns whether a number has other keys now.
    pub fn adopt(&self, numbering: Numbering) -> bool {
        let mut has_changed = false;
        self.present.send_if_modified(|(present, stamp)| {
            if **present == numbering {
                return false;
            }
            has_changed = present.databases != numbering.databases;
            self.is_held.store(numbering.is_held, Ordering::SeqCst);
            (*present, *stamp) = (Arc::new(numbering), *stamp + 1);
            self.stamp.store(*stamp, Ordering::SeqCst);
            true
        });
        has_changed
    }

    /// Waits for a numbering that fits, without a time limit.
    pub async fn wait_for(&self, fits: impl Fn(&Numbering) -> bool) -> Arc<Numbering> {
        self.stamped(fits).await.0
    }

    async fn stamped(&self, fits: impl Fn(&Numbering) -> bool) -> (Arc<Numbering>, u64) {
        let mut numberings = self.present.subscribe();
        let found = numberings.wait_for(|(numbering, _)| fits(numbering)).await.map(|found| found.clone());
        match found {
            Ok(found) => found,
            // The directory has the sender.
            Err(_) => std::future::pending().await,
        }
    }

    /// Waits until this node has the numbering of this epoch or a later one, and no command is in flight that
    /// started under an earlier one. Has no time limit.
    pub async fn settle(&self, since: Epoch) {
        let (_, stamp) = self.stamped(|numbering| numbering.since >= since).await;
        while self.has_users_before(stamp) {
            tokio::time::sleep(SETTLE_PAUSE).await;
        }
    }

    fn has_users_before(&self, stamp: u64) -> bool {
        let is_behind = |user: &&Arc<AtomicU64>| (OUTSIDE + 1..stamp).contains(&user.load(Ordering::SeqCst));
        let users = self.users.lock();
        users.values().filter(is_behind).count() > self.excused.load(Ordering::Relaxed)
    }

    /// Exempts the calling command from [`Directory::settle`], so that it can hold the numbering itself. Its
    /// connection must be inside. The numbering may change meanwhile.
    pub fn excuse(&self) -> Excuse<'_> {
        let _users = self.users.lock();
        self.excused.fetch_add(1, Ordering::Relaxed);
        Excuse(self)
    }
}

/// A connection as a user of the numbering. It is *inside* while it has commands on keys in flight.
#[derive(Debug)]
pub struct DirectoryUser {
    directory: Arc<Directory>,
    inside: Arc<AtomicU64>,
    /// Stamp of the numbering that the connection knows, which is open; [`OUTSIDE`] if it knows none.
    known: u64,
}

impl DirectoryUser {
    /// Registers a connection. Returns it with the numbering that it begins with.
    pub fn new(directory: &Arc<Directory>) -> (Self, Arc<Numbering>) {
        let inside = Arc::new(AtomicU64::new(OUTSIDE));
        directory.users.lock().insert(Arc::as_ptr(&inside).addr(), Arc::clone(&inside));
        let (numbering, stamp) = directory.present.borrow().clone();
        let known = if numbering.is_held { OUTSIDE } else { stamp };
        (Self { directory: Arc::clone(directory), inside, known }, numbering)
    }

    /// Returns whether a command may start under the numbering that the connection knows. If not, it must
    /// finish its commands, and call [`DirectoryUser::renew`].
    #[inline]
    pub fn enter(&self) -> bool {
        if self.inside.load(Ordering::Relaxed) != self.known {
            // Before the stamp is read: a change then sees this user, or this user sees the change.
            self.inside.store(self.known, Ordering::SeqCst);
        }
        self.directory.stamp.load(Ordering::SeqCst) == self.known
    }

    /// Notes that the connection has no command on keys in flight.
    #[inline]
    pub fn leave(&self) {
        self.inside.store(OUTSIDE, Ordering::Release);
    }

    /// Waits for a hold, and then leaves as soon as the commands in flight have `ended`. So a client that
    /// does not read their replies keeps no change waiting.
    pub async fn leave_at_hold(&self, ended: impl Future<Output = ()>) {
        self.directory.wait_for(|numbering| numbering.is_held).await;
        ended.await;
        self.leave();
    }

    /// Returns the numbering of this node.
    pub fn directory(&self) -> &Arc<Directory> {
        &self.directory
    }

    /// Leaves, and waits for a numbering that is open for this database, without a time limit. Cancel safe.
    pub async fn renew(&mut self, number: u16) -> Arc<Numbering> {
        self.leave();
        let (numbering, stamp) = self.directory.stamped(|numbering| numbering.is_open(number)).await;
        self.known = stamp;
        numbering
    }
}

impl Drop for DirectoryUser {
    fn drop(&mut self) {
        self.directory.users.lock().remove(&Arc::as_ptr(&self.inside).addr());
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn change_waits_for_commands_in_flight_and_new_ones_wait_for_the_change() {
        let directory = Arc::<Directory>::default();
        let ((mut busy, _), (idle, _)) = (DirectoryUser::new(&directory), DirectoryUser::new(&directory));
        let settles = |since| tokio::time::timeout(Duration::from_secs(1), directory.settle(since));
        assert!(busy.enter());
        assert!(settles(5).await.is_err(), "the node lacks the hold");
        assert!(!directory.adopt(Numbering { is_held: true, since: 5, ..Numbering::default() }));
        assert!(settles(5).await.is_err() && !busy.enter());
        assert!(busy.renew(0).now_or_never().is_none() && !DirectoryUser::new(&directory).0.enter());
        assert!(settles(5).await.is_ok());
        let mut swapped = Numbering { since: 7, ..Numbering::default() };
        swapped.databases.swap(0, 1);
        assert!(directory.adopt(Numbering::read(&Document { since: 7, text: swapped.encode() })));
        assert_eq!(*busy.renew(0).await, swapped);
        assert!(busy.enter() && !idle.enter());
    }

    #[test]
    fn client_cannot_name_the_key_of_another_database_or_one_that_does_not_fit() {
        let (first, second) = (Namespace::default(), Namespace { stored: 1, is_together: true });
        let key = second.stored_key(b"k").unwrap();
        assert_eq!((second.name_of(&key), first.name_of(&key)), (Some("k".into()), None));
        assert_eq!([first.check(&key), second.check(&key)], [Err(KeyError::Reserved); 2]);
        let longest = vec![b'k'; KEY_BYTES_MAX];
        assert!(first.check(&longest).is_ok() && second.check(&longest).is_err());
        assert!(second.stored_key(&longest[DATABASE_PREFIX_BYTES_MAX..]).unwrap().len() <= KEY_BYTES_MAX);
    }
}

//! The copy of the source cluster in the directory of a standby, which notes the keys that a pull changes.
//!
//! Versions cannot name these keys afterwards: merges drop tombstones, a partition may be copied again as a
//! whole, and the records that complete a moment have the version of its cut.

mod former;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use bytes::Bytes;
use caskade_api::databases::{DATABASES_MAX, Databases};
use caskade_engine::replicated::Store;
use caskade_engine::slots::{Partition, all_partitions};
use caskade_engine::spaces::{Database, Space, client_key, is_alarm};
use caskade_engine::{OpenError, Record, Version};
use caskade_kv::Stop;
use caskade_kv::collection::{Source, name_of};
use parking_lot::Mutex;

use self::former::Formers;
use crate::bugs::TransferBug;
use crate::client::info::Size;
use crate::clock::ServerClock;
use crate::collections::names::{Key, number_of};
use crate::collections::present::content;
use crate::collections::{StoredPages, head_of};
use crate::follow::changes::Changes;
use crate::follow::push::{Names, Origin};
use crate::follow::store;
use crate::follow::time::expiry_explains;
use crate::mirror::Mirror;

/// The effects of the pulls since the last push.
#[derive(Default)]
pub(super) struct Noted {
    pub(super) changes: Changes,
    /// While writes are watched for: the source's clock.
    watch_clock: Option<ServerClock>,
    /// A change since the watch began that is no expiry, for a message.
    write: Option<String>,
    /// The one database in which writes are watched for; `None`: all.
    pub(super) only: Option<Database>,
}

impl Noted {
    /// Returns whether the next write of a database would be the first one of the watch.
    fn awaits_write(&self, database: Database) -> bool {
        self.write.is_none() && self.only.is_none_or(|only| only == database)
    }
}

#[derive(Clone)]
pub(super) struct LocalCopy {
    pub(super) store: Store,
    /// The numbers of the databases at the last moment.
    databases: Databases,
    pub(super) noted: Arc<Mutex<Noted>>,
    /// `None` until the first call of [`LocalCopy::mark_pushed`].
    formers: Arc<Mutex<Option<Formers>>>,
    /// For each stored database with fields that expire, a time before which none does; `None`: unknown.
    alarms: Arc<Mutex<Option<Alarms>>>,
}

/// A time in milliseconds since 1970, by stored database.
type Alarms = BTreeMap<Database, u64>;

/// Lowers the time of a key's database to the first expiry of a field of that key.
fn note_alarm(alarms: &mut Alarms, record: &Record) {
    if let Some((stored, ..)) = client_key(&record.key)
        && let Some(head) = head_of(record).filter(|head| head.alarm_ms != 0)
    {
        let time_ms = alarms.entry(stored).or_insert(u64::MAX);
        *time_ms = head.alarm_ms.min(*time_ms);
    }
}

/// Returns the stored database of a number; `None` for the spare database of a move, which counts as empty.
fn stored_of(databases: &Databases, number: Database) -> Option<Database> {
    Some(databases.stored(number)).filter(|stored| number_of(databases, *stored).is_some())
}

/// The pages of a copy as they were at the last push. A page that was not kept may be of a later time.
pub(super) struct FormerPages<'a>(pub(super) &'a LocalCopy);

impl Source for FormerPages<'_> {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        let kept = self.0.formers.lock().as_ref().and_then(|formers| formers.page(key));
        kept.map_or_else(|| self.0.page(key), |page| Ok(Some(page)))
    }
}

impl LocalCopy {
    /// Opens the store at this path. A damaged one is replaced by an empty one.
    pub(super) fn open(path: &Path, databases: Databases) -> anyhow::Result<Self> {
        let options = store::options(path);
        let failed = || format!("cannot keep the keys in {}", path.display());
        let store = match Store::open(options.clone()) {
            Ok((store, recovery)) if !recovery.is_damaged() => store,
            Err(error @ (OpenError::Locked { .. } | OpenError::Io(_))) => {
                return Err(error).with_context(failed);
            }
            damaged => {
                drop(damaged);
                fs::remove_dir_all(path).with_context(failed)?;
                Store::open(options).with_context(failed)?.0
            }
        };
        Ok(Self { store, databases, noted: Arc::default(), formers: Arc::default(), alarms: Arc::default() })
    }

    /// Returns a checksum of all keys and versions.
    pub(super) fn checksum(&self) -> u64 {
        all_partitions().map(|partition| self.digest(partition)).fold(0, u64::wrapping_add)
    }

    /// Makes the copy durable when it has a moment, and lets merges drop its tombstones.
    pub(super) fn settle(&self) -> anyhow::Result<()> {
        all_partitions().for_each(|partition| self.mark_clean(partition, self.highest_version(partition)));
        self.store.sync().context("cannot keep the keys on this machine")
    }

    /// Adopts the numbers of a new moment. SWAPDB changes all keys of two databases, and no record. So does
    /// the begin or the end of a move for its spare database, whose changes are not noted in between.
    pub(super) fn renumber(&mut self, databases: Databases) {
        let mut noted = self.noted.lock();
        let has_keys = |of: &Databases, number| {
            let is_in = |stored| {
                all_partitions().any(|it| self.store.space_stats(it, Space::Keys(stored)).live_keys > 0)
            };
            stored_of(of, number).is_some_and(is_in)
        };
        // A move may have begun and ended since the last moment.
        let moved_ms = |of: &Databases, number: Database| of.moved_after(0, |it| it == number);
        let is_replaced = |&number: &Database| {
            stored_of(&databases, number) != stored_of(&self.databases, number)
                || moved_ms(&databases, number) != moved_ms(&self.databases, number)
        };
        for number in (0..DATABASES_MAX).filter(is_replaced) {
            noted.changes.note_database(number);
            if noted.awaits_write(number)
                && (has_keys(&databases, number) || has_keys(&self.databases, number))
            {
                noted.write = Some(format!("database {number}"));
            }
        }
        // Keys may have been noted under a number that no client can select.
        noted.changes.keys.retain(|number, _| *number < DATABASES_MAX);
        self.databases = databases;
    }

    /// Begins or ends the watch for writes. Returns a write since the last call.
    pub(super) fn watch(&self, clock: Option<ServerClock>) -> Option<String> {
        let mut noted = self.noted.lock();
        noted.watch_clock = clock;
        noted.write.take()
    }

    /// Notes that the target has the present values. Until the next call, the copy keeps those of the large
    /// keys that change.
    pub(super) fn mark_pushed(&self) {
        *self.formers.lock() = Some(Formers::default());
    }

    /// Returns the head that a large key had at the last push, if the key has changed and the head was kept.
    /// Forgets that head, because the target is about to get another value.
    pub(super) fn take_former_head(&self, stored: &[u8]) -> Option<Record> {
        self.formers.lock().as_mut()?.take_head(stored)
    }

    /// Keeps the record of a key that is about to be replaced by `next`, or to be forgotten.
    fn keep_former(&self, stored: &[u8], next: Option<&Record>) -> anyhow::Result<()> {
        if let Some(formers) = self.formers.lock().as_mut().filter(|formers| formers.wants(stored)) {
            formers.keep(stored, self.live(stored)?, next);
        }
        Ok(())
    }

    /// Removes the records of these partitions.
    pub(super) fn forget(&self, partitions: &[Partition]) -> anyhow::Result<()> {
        for &partition in partitions {
            // Most records return unchanged, so large keys can still get patches.
            if self.formers.lock().is_some() {
                self.stored_keys(partition, Space::Pages)
                    .try_for_each(|key| self.keep_former(&key?, None))?;
            }
            for (space, _) in self.store.spaces(partition) {
                let Space::Keys(stored) = space else { continue };
                let Some(database) = number_of(&self.databases, stored) else { continue };
                for stored_key in self.stored_keys(partition, space) {
                    let stored_key = stored_key?;
                    self.keep_former(&stored_key, None)?;
                    let key = Key { database, name: name_of(&stored_key) };
                    let mut noted = self.noted.lock();
                    noted.changes.note(key.database, &key.name);
                    if noted.awaits_write(key.database) {
                        noted.write = Some(key.to_string());
                    }
                }
            }
        }
        Ok(self.store.drop_partitions(partitions)?)
    }

    /// Returns the size of each database that has keys.
    pub(super) fn keyspace(&self) -> BTreeMap<Database, Size> {
        let mut sizes = BTreeMap::<_, Size>::new();
        for (space, stats) in all_partitions().flat_map(|partition| self.store.spaces(partition)) {
            if let Space::Keys(stored) = space
                && let Some(number) = number_of(&self.databases, stored)
            {
                let size = sizes.entry(number).or_default();
                (size.keys, size.expiring) =
                    (size.keys + stats.live_keys, size.expiring + stats.expiring_keys);
            }
        }
        sizes
    }

    /// Returns whether a field of a hash expires up to a time, in one database or in any.
    pub(super) fn has_expiring_fields(
        &self,
        database: Option<Database>,
        up_to_ms: u64,
    ) -> anyhow::Result<bool> {
        let is_due = |alarms: &Alarms| {
            alarms.iter().any(|(stored, time_ms)| {
                let number = number_of(&self.databases, *stored);
                *time_ms <= up_to_ms && number.is_some() && (database.is_none() || database == number)
            })
        };
        let mut known = self.alarms.lock();
        if known.as_ref().is_some_and(|alarms| !is_due(alarms)) {
            return Ok(false);
        }
        let mut alarms = Alarms::new();
        for key in all_partitions().flat_map(|partition| self.stored_keys(partition, Space::Other)) {
            let key = key?;
            // An alarm names its hash, and may outlive it.
            if is_alarm(&key)
                && let Some(owner) = self.live(&key)?.and_then(|alarm| alarm.value)
                && let Some(hash) = self.live(&owner)?
            {
                note_alarm(&mut alarms, &hash);
                if is_due(&alarms) {
                    return Ok(true);
                }
            }
        }
        *known = Some(alarms);
        Ok(false)
    }

    fn names_in(&self, partition: Partition, space: Space) -> impl Iterator<Item = anyhow::Result<Bytes>> {
        self.stored_keys(partition, space).map(|key| Ok(name_of(&key?)))
    }

    fn stored_keys(&self, partition: Partition, space: Space) -> impl Iterator<Item = anyhow::Result<Bytes>> {
        store::keys(&self.store, partition, space).map(|key| key.map_err(unreadable))
    }

    fn live(&self, stored: &[u8]) -> anyhow::Result<Option<Record>> {
        Ok(self.store.read(stored).map_err(unreadable)?.filter(|record| record.value.is_some()))
    }

    /// Returns whether a record changes its key, other than by an expiry.
    fn is_write(&self, record: &Record, now_ms: u64) -> anyhow::Result<bool> {
        Ok(self.live(&record.key)?.map_or(record.value.is_some(), |former| {
            content(&former) != content(record) && !expiry_explains(&former, record, now_ms)
        }))
    }
}

fn unreadable(error: impl std::fmt::Display) -> anyhow::Error {
    anyhow::anyhow!(
        "cannot read the copy of the keys on this machine: {error}; the target is not updated; follow with a \
         new directory and --replace --delete"
    )
}

impl Mirror for LocalCopy {
    fn highest_version(&self, partition: Partition) -> Version {
        self.store.highest_version(partition)
    }

    fn digest(&self, partition: Partition) -> u64 {
        self.store.digest(partition)
    }

    fn apply(&self, records: Vec<Record>) -> anyhow::Result<()> {
        if let Some(alarms) = self.alarms.lock().as_mut() {
            records.iter().for_each(|record| note_alarm(alarms, record));
        }
        for record in &records {
            self.keep_former(&record.key, Some(record))?;
            // Pages need no note: each change of a collection rewrites its head.
            let Some(key) = Key::of(&self.databases, &record.key) else { continue };
            // The target never had this key. After a move, its tombstone may be in another database.
            let removes_nothing = record.value.is_none() && !self.store.is_live(&record.key);
            if removes_nothing && !TransferBug::PushesIdleTombstones.is_planted() {
                continue;
            }
            let mut noted = self.noted.lock();
            noted.changes.note(key.database, &key.name);
            if let Some(clock) = noted.watch_clock.filter(|_| noted.awaits_write(key.database))
                && self.is_write(record, clock.now_ms())?
            {
                noted.write = Some(key.to_string());
            }
        }
        Mirror::apply(&self.store, records).context("cannot keep the keys on this machine")
    }

    fn clear(&self, partition: Partition) -> anyhow::Result<()> {
        self.forget(&[partition])
    }

    fn mark_clean(&self, partition: Partition, up_to: Version) {
        self.store.mark_clean(partition, up_to);
    }
}

impl Source for LocalCopy {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        StoredPages(&self.store).page(key)
    }
}

impl Origin for LocalCopy {
    fn covers(&self, _database: Database) -> bool {
        true
    }

    fn sizes(&self) -> Vec<(Database, u64)> {
        self.keyspace().into_iter().map(|(database, size)| (database, size.keys)).collect()
    }

    fn names(&self, database: Database) -> Names<'_> {
        let Some(stored) = stored_of(&self.databases, database) else { return Box::new(std::iter::empty()) };
        let space = Space::Keys(stored);
        Box::new(all_partitions().flat_map(move |partition| self.names_in(partition, space)))
    }

    fn record(&self, key: &Key) -> anyhow::Result<Option<Record>> {
        stored_of(&self.databases, key.database).map_or(Ok(None), |_| self.live(&key.stored(&self.databases)))
    }

    fn pages(&self) -> &dyn Source {
        self
    }
}

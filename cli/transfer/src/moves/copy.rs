//! The keys of a moving database, in a temporary store on this machine.
//!
//! The store counts its own versions, so the record that arrives last is the newest, also after the cluster
//! has lost writes. Pages do not name their database, so it also has those of other databases.

use std::cell::Cell;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::Context as _;
use bytes::Bytes;
use caskade_api::databases::{Databases, Move};
use caskade_engine::replicated::Store;
use caskade_engine::slots::{Partition, all_partitions};
use caskade_engine::spaces::{Database, Space, home_of};
use caskade_engine::{Record, Version};
use caskade_kv::Stop;
use caskade_kv::collection::{Source, name_of};
use tempfile::TempDir;

use crate::collections::StoredPages;
use crate::collections::names::Key;
use crate::follow::push::{Names, Origin};
use crate::follow::store;

pub(super) const NO_PLACE: &str =
    "cannot keep the keys in a temporary directory; TMPDIR selects another place";

pub(super) struct LocalKeys {
    store: Store,
    /// The databases at the begin of the move.
    pub(super) databases: Databases,
    pub(super) moving: Move,
    /// The version of the newest record.
    version: Cell<Version>,
    /// Dropped after the store.
    _directory: TempDir,
}

impl LocalKeys {
    /// Creates an empty copy, which only this user can read.
    pub(super) fn new(databases: Databases, moving: Move) -> anyhow::Result<Self> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("caskade-move-").permissions(Permissions::from_mode(0o700));
        let directory = builder.tempdir().context(NO_PLACE)?;
        let options = store::options(directory.path());
        let (store, _) = Store::open(options).context(NO_PLACE)?;
        Ok(Self { store, databases, moving, version: Cell::new(0), _directory: directory })
    }

    /// Returns whether a partition may have keys of the moving database.
    pub(super) fn is_in(&self, partition: Partition) -> bool {
        let database = self.moving.database;
        !self.databases.is_together(database) || partition == home_of(self.databases.stored(database))
    }

    /// Returns the space of the keys of a database.
    pub(super) fn space(&self, number: Database) -> Space {
        Space::Keys(self.databases.stored(number))
    }

    /// Returns the stored key of a name in a database.
    pub(super) fn stored(&self, database: Database, name: &Bytes) -> Bytes {
        Key { database, name: name.clone() }.stored(&self.databases)
    }

    /// Returns the record of a name in the moving database, expired or not.
    pub(super) fn live(&self, name: &Bytes) -> anyhow::Result<Option<Record>> {
        let record = self.store.read(&self.stored(self.moving.database, name)).context(NO_PLACE)?;
        Ok(record.filter(|record| record.value.is_some()))
    }

    /// Stores records of one partition in their order, tombstones included.
    pub(super) fn apply(&self, partition: Partition, mut records: Vec<Record>) -> anyhow::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        for record in &mut records {
            self.version.update(|version| version + 1);
            record.version = self.version.get();
        }
        self.store.apply(records).context(NO_PLACE)?;
        self.store.mark_clean(partition, self.version.get());
        Ok(())
    }

    /// Returns the number of the keys.
    pub(super) fn count(&self) -> u64 {
        let space = self.space(self.moving.database);
        all_partitions().map(|partition| self.store.space_stats(partition, space).live_keys).sum()
    }

    fn names_in(&self, partition: Partition) -> impl Iterator<Item = anyhow::Result<Bytes>> {
        let space = self.space(self.moving.database);
        store::keys(&self.store, partition, space).map(|key| Ok(name_of(&key.context(NO_PLACE)?)))
    }
}

impl Source for LocalKeys {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        StoredPages(&self.store).page(key)
    }
}

/// The keys have the number of the spare database, into which they are pushed.
impl Origin for LocalKeys {
    /// Returns `false`: the mover itself empties the spare database before all keys are pushed.
    fn covers(&self, _database: Database) -> bool {
        false
    }

    fn sizes(&self) -> Vec<(Database, u64)> {
        vec![(self.moving.spare, self.count())]
    }

    fn names(&self, _database: Database) -> Names<'_> {
        Box::new(all_partitions().flat_map(|partition| self.names_in(partition)))
    }

    fn record(&self, key: &Key) -> anyhow::Result<Option<Record>> {
        self.live(&key.name)
    }

    fn pages(&self) -> &dyn Source {
        self
    }
}

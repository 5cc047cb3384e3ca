//! The keys of a backup that a restore writes, and their names in the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use caskade_api::databases::Databases;
use caskade_api::glob;
use caskade_engine::Record;
use caskade_engine::options::Budget;
use caskade_engine::slots::Partition;
use caskade_engine::spaces::{Database, client_key};

use super::super::records::{Pages, Records};
use crate::clock::block_in_place;
use crate::collections::names::{Key, number_of};
use crate::partitions::cost;

/// The records to restore.
pub(super) struct Wanted {
    pub(super) records: Arc<dyn Records>,
    /// The databases at the time of the backup.
    pub(super) databases: Databases,
    /// The stored keys of collections that lack a page.
    pub(super) broken: BTreeSet<Bytes>,
    /// The only database to restore.
    pub(super) database: Option<Database>,
    pub(super) prefix: Vec<u8>,
    pub(super) pattern: Vec<u8>,
    /// Text before the new names of the keys.
    pub(super) under: Vec<u8>,
    /// Pace of the writes, and of the questions about single keys.
    pub(super) budget: Budget,
}

impl Wanted {
    /// Returns whether all keys are wanted, under their own names.
    pub(super) fn is_whole_backup(&self) -> bool {
        let has_all_databases = self.database.is_none() && self.databases.moving().is_none();
        self.prefix.is_empty() && self.pattern == b"*" && self.under.is_empty() && has_all_databases
    }

    /// Returns the pages of a partition, for [`Wanted::next`].
    pub(super) fn pages(&self, partition: Partition) -> Pages<'_> {
        block_in_place(|| self.records.pages(partition))
    }

    /// Returns the wanted records of the next page, as they are stored; `None` after the last page.
    pub(super) fn next(&self, pages: &mut Pages<'_>) -> anyhow::Result<Option<Vec<Record>>> {
        let Some(mut records) = block_in_place(|| pages.next()).transpose()? else { return Ok(None) };
        records.retain(|record| record.value.is_some() && self.has(&record.key));
        Ok(Some(records))
    }

    fn has(&self, stored: &[u8]) -> bool {
        let Some((database, _, name)) = client_key(stored) else { return false };
        let Some(number) = number_of(&self.databases, database) else { return false };
        self.database.is_none_or(|only| only == number)
            && name.starts_with(&self.prefix)
            && glob::matches(&self.pattern, name, false)
            && !self.broken.contains(stored)
    }

    /// Waits until these records may be sent.
    pub(super) async fn pace(&self, records: &[Record]) {
        let pause = self.budget.take(cost(records));
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns the key that a wanted record gets in the cluster.
    pub(super) fn key_of(&self, record: &Record) -> Key {
        let key = Key::of(&self.databases, &record.key);
        let mut key = key.unwrap_or_else(|| Key { database: 0, name: record.key.clone() });
        if !self.under.is_empty() {
            key.name = [&self.under[..], &key.name[..]].concat().into();
        }
        key
    }

    /// Returns wanted records under their new names, by database.
    pub(super) fn by_database(&self, records: Vec<Record>) -> BTreeMap<Database, Vec<Record>> {
        let mut databases = BTreeMap::<_, Vec<_>>::new();
        for record in records {
            let Key { database, name } = self.key_of(&record);
            databases.entry(database).or_default().push(Record { key: name, ..record });
        }
        databases
    }

    /// Calls `visit` with every wanted record of a partition, as it is stored.
    pub(super) fn each(
        &self,
        partition: Partition,
        mut visit: impl FnMut(&Record) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut pages = self.pages(partition);
        while let Some(records) = self.next(&mut pages)? {
            records.iter().try_for_each(&mut visit)?;
        }
        Ok(())
    }
}

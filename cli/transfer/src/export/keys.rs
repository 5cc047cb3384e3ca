//! The keys of an export: chooses them among the records of a store, and passes them on with their pages.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use caskade_api::databases::Databases;
use caskade_commands::content::UnixTimes;
use caskade_commands::dump;
use caskade_engine::replicated::Store;
use caskade_engine::slots::{Partition, all_partitions};
use caskade_engine::spaces::{Database, Space, client_key, space_of};
use caskade_engine::{Record, Version};
use caskade_kv::Correction;
use caskade_kv::collection::{Kind, Source};

use super::encoder::Survey;
use super::page_spool::PageSpool;
use super::records::{self, Order};
use crate::collections::names::number_of;
use crate::collections::{StoredPages, head_of, tree_id};
use crate::mirror::Mirror;
use crate::output::bar;

/// The keys of an export, in a store that nothing changes any more.
#[derive(Clone)]
pub(super) struct Keys {
    pub(super) store: Store,
    pub(super) prefix: Arc<[u8]>,
    /// The numbers by which clients know the stored databases.
    pub(super) databases: Databases,
    /// The one database that is exported, as database 0; `None`: all are.
    pub(super) only: Option<Database>,
    /// Time up to which keys have expired, in milliseconds since 1970; 0: unknown.
    pub(super) time_ms: u64,
    /// The distance of Unix time from the times in the store.
    pub(super) correction: Correction,
    /// Whether keys are missing, or older than they were.
    pub(super) is_damaged: bool,
    /// Whether the store is a node's, of which the readable keys are better than none.
    pub(super) is_rescue: bool,
}

impl Keys {
    /// Returns the database that a stored key has in the output; `None` if it is not exported.
    fn database_of(&self, key: &[u8]) -> Option<Database> {
        let (stored, ..) = client_key(key).filter(|(.., name)| name.starts_with(&self.prefix))?;
        let number = number_of(&self.databases, stored)?;
        self.only.map_or(Some(number), |only| (only == number).then_some(0))
    }

    /// Passes the present records to a function, with the databases of the exported ones. Returns whether all
    /// could be read.
    fn each(
        &self,
        what: &'static str,
        mut take: impl FnMut(Option<Database>, &Record) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let bar = bar(what, all_partitions().len() as u64);
        let mut is_whole = true;
        let order = if self.is_rescue { Order::Files } else { Order::Partitions };
        records::each(&self.store, order, &bar, |record| {
            is_whole &= record.is_some();
            ensure!(is_whole || self.is_rescue, "the copy of the keys on this machine is damaged");
            let Some(record) = record.filter(|record| record.is_present(self.time_ms)) else { return Ok(()) };
            take(self.database_of(&record.key), &UnixTimes::new(self.correction, false).of_record(record))
        })?;
        bar.finish_and_clear();
        Ok(is_whole)
    }

    /// Passes each exported record to a function once, with its database and its pages. With a spool, the
    /// records that have pages come last. Returns whether all could be read.
    pub(super) fn each_with_pages(
        &self,
        mut spool: Option<PageSpool>,
        mut take: impl FnMut(Database, &Record, &dyn Source) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let stored = StoredPages(&self.store);
        let is_whole = self.each("write", |database, record| {
            let is_needed = database.is_some() || space_of(&record.key) == Space::Pages;
            let is_spooled = is_needed && spool.as_mut().is_some_and(|spool| spool.add(record));
            database.filter(|_| !is_spooled).map_or(Ok(()), |database| take(database, record, &stored))
        })?;
        let Some(spool) = spool else { return Ok(is_whole) };
        let Some(spool) = spool.finish() else {
            let is_whole_again = self.each("large keys", |database, record| {
                let of_head = database.filter(|_| tree_id(record).is_some());
                of_head.map_or(Ok(()), |database| take(database, record, &stored))
            })?;
            return Ok(is_whole && is_whole_again);
        };
        let bar = bar("large keys", spool.buckets() as u64);
        for number in 0..spool.buckets() {
            let (heads, pages) = spool.read(number, &self.store).context("cannot read a temporary file")?;
            for head in &heads {
                self.database_of(&head.key).map_or(Ok(()), |database| take(database, head, &pages))?;
            }
            bar.inc(1);
        }
        bar.finish_and_clear();
        Ok(is_whole)
    }

    pub(super) fn survey(&self) -> anyhow::Result<Survey> {
        let mut survey = Survey::default();
        self.each("read", |database, record| {
            let Some(database) = database else { return Ok(()) };
            let head = Kind::of(record.user_flags).zip(head_of(record));
            survey.version =
                survey.version.max(head.map(|(kind, head)| dump::version_for(kind, head.alarm_ms != 0)));
            survey.has_databases |= database != 0;
            Ok(())
        })?;
        Ok(survey)
    }
}

/// Keeps only name and version of the keys without the prefix: the digests need no more.
impl Mirror for Keys {
    fn highest_version(&self, partition: Partition) -> Version {
        self.store.highest_version(partition)
    }

    fn digest(&self, partition: Partition) -> u64 {
        self.store.digest(partition)
    }

    fn apply(&self, mut records: Vec<Record>) -> anyhow::Result<()> {
        // A page does not name its key.
        let is_needed = |key: &[u8]| {
            space_of(key) == Space::Pages
                || client_key(key).is_some_and(|(.., name)| name.starts_with(&self.prefix))
        };
        for record in records.iter_mut().filter(|record| !is_needed(&record.key)) {
            record.value = record.value.take().map(|_| Default::default());
        }
        Mirror::apply(&self.store, records).context("cannot keep the keys on this machine")
    }

    fn clear(&self, partition: Partition) -> anyhow::Result<()> {
        self.store.clear(partition)
    }

    fn mark_clean(&self, partition: Partition, up_to: Version) {
        self.store.mark_clean(partition, up_to);
    }
}

#[cfg(test)]
mod tests;

//! Compares every change of a cluster with the origin that it is to equal (`CASK.CHANGES`).
//!
//! So the check of a push takes time for the changes only. It reads each pushed value back. It also finds the
//! writes of other clients, and an earlier push whose outcome was unknown and that has landed late. A head
//! has the checksums of its pages, so heads suffice.

use std::cell::RefCell;
use std::collections::BTreeSet;

use caskade_api::databases::Databases;
use caskade_engine::options::Budget;
use caskade_engine::slots::{Partition, all_partitions, partition_of};
use caskade_engine::{Record, Version};
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::changes::Changes;
use super::push::Origin;
use super::time::expiry_explains;
use crate::client::{Addr, Client};
use crate::collections::names::{Key, Keys};
use crate::collections::present::content;
use crate::output::{count, note};
use crate::partitions::{Role, Source};

/// Connections that read partitions concurrently.
const CONNECTIONS: usize = 8;

/// The point up to which the changes of a cluster are checked.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Audited {
    /// For each partition, the last checked version and the highest horizon so far.
    positions: Vec<(Version, Version)>,
    databases: Databases,
}

pub(super) struct Audit {
    addr: Addr,
    sources: Vec<Source>,
    /// `None` before [`Audit::begin`].
    pub(super) audited: Option<Audited>,
}

impl Audit {
    pub(super) fn new(addr: &Addr, audited: Option<Audited>) -> Self {
        Self { addr: addr.clone(), sources: Vec::new(), audited }
    }

    /// Begins with the cluster's next change, unless it has begun.
    pub(super) async fn begin(&mut self, client: &mut Client) -> anyhow::Result<()> {
        if self.audited.is_none() {
            let databases = client.databases().await?;
            let newest = async |source: &mut Source, partition| {
                let page = source.page(Role::Primary, partition, "$").await?;
                Ok((page.up_to, page.horizon))
            };
            self.audited = Some(Audited { positions: self.each_partition(newest).await?, databases });
        }
        Ok(())
    }

    /// Adds the keys that have changed since the last run and differ from the origin. After an error, the
    /// next run begins at the same point.
    pub(super) async fn run(
        &mut self,
        client: &mut Client,
        origin: &impl Origin,
        changes: &mut Changes,
    ) -> anyhow::Result<()> {
        let databases = client.databases().await?;
        let Some(Audited { positions, .. }) =
            self.audited.clone().filter(|it| it.databases.epoch == databases.epoch)
        else {
            // SWAPDB changes keys without any record.
            (self.audited, *changes) = (None, Changes::all());
            return self.begin(client).await;
        };
        let findings = RefCell::new((changes, Keys::default(), BTreeSet::new()));
        let read = async |source: &mut Source, partition: Partition| {
            let (mut after, mut horizon) = positions.get(usize::from(partition)).copied().unwrap_or_default();
            loop {
                let page = source.page(Role::Primary, partition, after).await?;
                let has_gap = page.horizon > after.max(horizon) || page.up_to < after;
                (after, horizon) = (if has_gap { 0 } else { page.up_to }, page.horizon.max(horizon));
                if has_gap {
                    findings.borrow_mut().2.insert(partition);
                    continue;
                }
                for key in differing(origin, &databases, page.records, (source, partition)).await? {
                    let (changes, named, _) = &mut *findings.borrow_mut();
                    changes.note(key.database, &key.name);
                    named.note(&key);
                }
                if page.digest.is_some() {
                    return Ok((after, horizon));
                }
            }
        };
        let positions = self.each_partition(read).await?;
        let (changes, named, with_gaps) = findings.into_inner();
        note_partitions(origin, &databases, &with_gaps, changes)?;
        if named.count > 0 {
            note(&format!(
                "{} keys have changed in the target, and are set back to the source's state: {}; keep \
                 clients from writing there until --finish",
                count(named.count),
                named.text()
            ));
        }
        self.audited = Some(Audited { positions, databases });
        Ok(())
    }

    /// Returns the result of `read` for each partition, in their order.
    async fn each_partition<T>(
        &mut self,
        read: impl AsyncFn(&mut Source, Partition) -> anyhow::Result<T>,
    ) -> anyhow::Result<Vec<T>> {
        if self.sources.is_empty() {
            self.sources = Source::several(&self.addr, CONNECTIONS, &Budget::new(0)).await?;
        }
        let partitions = Vec::from_iter(all_partitions());
        let shares = self.sources.iter_mut().zip(partitions.chunks(partitions.len().div_ceil(CONNECTIONS)));
        let reads = shares.map(async |(source, share)| {
            let mut results = Vec::new();
            for partition in share {
                results.push(read(source, *partition).await?);
            }
            anyhow::Ok(results)
        });
        Ok(try_join_all(reads).await?.into_iter().flatten().collect())
    }
}

/// Returns the keys of those records of a partition that differ from the origin, except by an expiry.
async fn differing(
    origin: &impl Origin,
    databases: &Databases,
    records: Vec<Record>,
    (source, partition): (&mut Source, Partition),
) -> anyhow::Result<Vec<Key>> {
    let (mut keys, mut time_ms) = (Vec::new(), None);
    for found in records {
        let Some(key) = Key::of(databases, &found.key).filter(|key| origin.covers(key.database)) else {
            continue;
        };
        let is_equal = match origin.record(&key)?.map(|record| Record { key: found.key.clone(), ..record }) {
            None => found.value.is_none(),
            Some(wanted) if content(&wanted) == content(&found) => true,
            Some(wanted) => {
                // Asked after the page, so that it is later than each expiry in it.
                let now_ms = match time_ms {
                    Some(now_ms) => now_ms,
                    None => *time_ms.insert(source.time_ms(partition).await?),
                };
                expiry_explains(&wanted, &found, now_ms)
            }
        };
        keys.extend((!is_equal).then_some(key));
    }
    Ok(keys)
}

/// Notes all keys that the origin has for these partitions, whose deletions the nodes no longer know.
fn note_partitions(
    origin: &impl Origin,
    databases: &Databases,
    partitions: &BTreeSet<Partition>,
    changes: &mut Changes,
) -> anyhow::Result<()> {
    if partitions.is_empty() {
        return Ok(());
    }
    for (database, _) in origin.sizes() {
        for name in origin.names(database) {
            let key = Key { database, name: name? };
            if partitions.contains(&partition_of(&key.stored(databases))) {
                changes.note(database, &key.name);
            }
        }
    }
    Ok(())
}

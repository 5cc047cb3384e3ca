//! Writes the wanted keys of a backup: strings and small collections in batches, and each collection with
//! pages whole, under a new tree id.

use std::sync::Arc;

use anyhow::ensure;
use caskade_engine::slots::Partition;

use super::super::records::CONNECTIONS;
use super::spool::Spool;
use super::wanted::Wanted;
use crate::client::Addr;
use crate::collections::{Routers, tree_id};
use crate::load::{Damaged, Existing, load};
use crate::task::each_partition;
use crate::write::write;

/// Result of writing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Written {
    pub(super) keys: u64,
    /// Keys that existed and stayed, or have expired since the backup.
    pub(super) left_out: u64,
}

impl Written {
    fn add(&mut self, written: u64, sent: u64) {
        self.keys += written;
        self.left_out += sent.saturating_sub(written);
    }
}

/// Writes all wanted keys. `time_ms` is the time of the backup.
pub(super) async fn write_all(
    addr: &Addr,
    wanted: &Arc<Wanted>,
    replace: bool,
    time_ms: u64,
) -> anyhow::Result<Written> {
    let wanted = Arc::clone(wanted);
    let write = move |mut routers: Routers, partition| {
        let wanted = Arc::clone(&wanted);
        async move {
            let written = write_partition(&mut routers, &wanted, partition, replace, time_ms).await?;
            Ok((routers, written))
        }
    };
    let routers = (0..CONNECTIONS).map(|_| Routers::new(addr)).collect();
    let mut all = Written::default();
    for written in each_partition(addr, "restore", routers, write).await? {
        all.add(written.keys, written.keys + written.left_out);
    }
    crate::durable::sync_cluster(addr).await?;
    Ok(all)
}

async fn write_partition(
    routers: &mut Routers,
    wanted: &Wanted,
    partition: Partition,
    replace: bool,
    time_ms: u64,
) -> anyhow::Result<Written> {
    let (mut written, mut spool, mut pages) = (Written::default(), Spool::default(), wanted.pages(partition));
    while let Some(mut records) = wanted.next(&mut pages)? {
        for head in records.extract_if(.., |record| tree_id(record).is_some()) {
            // The sweeper may have begun to remove the pages of one that had expired.
            if head.is_present(time_ms) { spool.add_head(&head)? } else { written.add(0, 1) }
        }
        wanted.pace(&records).await;
        for (database, records) in wanted.by_database(records) {
            written.add(write(routers.of(database).await?, &records, replace).await?, records.len() as u64);
        }
    }
    spool.add_pages(&*wanted.records, partition)?;
    for head in spool.heads() {
        let head = head?;
        let key = wanted.key_of(&head);
        let router = routers.of(key.database).await?;
        let manner = (if replace { Existing::Replace } else { Existing::Keep }, &wanted.budget);
        let loaded = load(router, &[(key.name.clone(), head)], &spool, manner, None).await;
        ensure!(
            !loaded.as_ref().is_err_and(|error| error.is::<Damaged>()),
            "a page of {key} cannot be read any more; that key is unchanged; run `caskctl backup verify`"
        );
        written.add(loaded?, 1);
    }
    Ok(written)
}

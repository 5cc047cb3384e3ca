//! The steps of a new backup that are equal for a directory and an object store: its begin, its description
//! and its report.

use std::collections::BTreeMap;
use std::io;

use anyhow::ensure;
use caskade_api::Status;
use caskade_client::units;
use caskade_engine::replicated::Store;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::{Database, Space};
use redis::cmd;
use serde_json::{Map, Value, json};

use super::description::{Description, FORMAT, PartitionState};
use super::setup;
use super::trees::Broken;
use crate::args::CreateArgs;
use crate::blocks::COMPRESSION;
use crate::client::{Addr, Client, ClientError};
use crate::clock::now_ms;
use crate::exit::Exit;
use crate::members;
use crate::mirror::continuity;
use crate::mirror::{Copied, Updated};
use crate::output::{Output, count};
use crate::warning::warn;

/// The cluster at the begin of a backup.
pub(super) struct Begun {
    pub(super) status: Status,
    setup: Map<String, Value>,
    /// Time of this machine, and of the cluster, in milliseconds since 1970.
    began_ms: u64,
    cluster_ms: Option<u64>,
}

/// The records of a backup, in figures.
pub(super) struct Contents {
    /// The state of each partition.
    pub(super) partitions: Vec<PartitionState>,
    /// Number of live keys of clients, and bytes of their records.
    pub(super) keys: u64,
    pub(super) bytes: u64,
    /// The same keys by stored database.
    pub(super) by_database: BTreeMap<Database, u64>,
}

impl Contents {
    /// Returns the figures of a store.
    pub(super) fn of(records: &Store) -> Self {
        let partitions = all_partitions().map(|partition| records.partition_stats(partition));
        let partitions =
            partitions.map(|it| PartitionState { version: it.highest_version, digest: it.digest });
        let (keys, bytes) = (records.client_keys(), records.stats().live_bytes);
        let mut by_database = BTreeMap::new();
        for (space, stats) in all_partitions().flat_map(|partition| records.spaces(partition)) {
            if let Space::Keys(stored) = space {
                *by_database.entry(stored).or_default() += stats.live_keys;
            }
        }
        Self { partitions: partitions.collect(), keys, bytes, by_database }
    }
}

impl Begun {
    /// Reads status, setup and time of the cluster.
    pub(super) async fn at(addr: &Addr) -> anyhow::Result<Self> {
        let mut client = Client::connect(addr).await?;
        let status = members::status(&mut client).await?;
        ensure!(!status.cluster_id.is_empty(), "{addr} belongs to no cluster yet; nothing was copied");
        let setup = setup::read(&mut client, &status).await?;
        let cluster_ms = match client.time_ms().await {
            Err(ClientError::Refused { .. }) => None,
            time => Some(time?),
        };
        Ok(Self { status, setup, began_ms: now_ms(), cluster_ms })
    }

    /// Describes the records that were copied since the begin, as a backup that follows the `earlier` ones.
    ///
    /// # Errors
    /// Those of [`continuity::confirm`].
    pub(super) async fn describe(
        &self,
        addr: &Addr,
        contents: Contents,
        updated: &Updated,
        earlier: &[(u32, Description)],
    ) -> anyhow::Result<Description> {
        let status = &self.status;
        continuity::confirm(addr, status).await?;
        let spare = updated.databases.moving().map(|moving| updated.databases.stored(moving.spare));
        let mut description = Description {
            format: FORMAT,
            id: format!("{:032x}", rand::random::<u128>()),
            compression: COMPRESSION.to_owned(),
            began_ms: self.began_ms,
            ended_ms: now_ms(),
            moment_ms: updated.moment_ms,
            cluster_ms: self.cluster_ms,
            follows_ms: None,
            cluster_id: status.cluster_id.clone(),
            generation: status.generation,
            build: status.build.clone(),
            replication_factor: status.replication_factor,
            members: status.members.clone(),
            setup: self.setup.clone(),
            databases: updated.databases.clone(),
            damaged_collections: 0,
            keys: contents.keys,
            spare_keys: spare.and_then(|spare| contents.by_database.get(&spare)).copied().unwrap_or(0),
            bytes: contents.bytes,
            partitions: contents.partitions,
        };
        description.follow(earlier.iter().map(|(_, earlier)| earlier));
        Ok(description)
    }
}

/// Records the time of a complete backup in the cluster, and prints the result.
pub(super) async fn finish(
    addr: &Addr,
    args: &CreateArgs,
    (number, description): (u32, &Description),
    copied: Copied,
    removed: &[u32],
    out: &mut Output,
) -> anyhow::Result<Exit> {
    if let Err(error) = record(addr, description.time_ms()).await {
        // The backup is complete: only alerts about old backups do not know of it.
        let advice = if error.to_string().contains("NOPERM") { "; allow the user +cask.backup" } else { "" };
        warn(&format!("cannot record the time of this backup in the cluster: {error}{advice}"));
    }
    print(number, description, copied, removed, out)?;
    let omissions = Vec::from_iter(setup::omissions(&description.setup).filter(|_| !args.keys_only));
    omissions.iter().for_each(|omission| warn(&format!("{omission}, or accept that with --keys-only")));
    Ok(Exit::yes(omissions.is_empty()))
}

/// Prints the result of a backup that has all keys of the cluster, of which some collections are damaged. It
/// is no reason to remove an older one, and no reason for alerts about old backups to end.
pub(super) fn finish_damaged(
    number: u32,
    description: &Description,
    copied: Copied,
    broken: &Broken,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    print(number, description, copied, &[], out)?;
    warn(&format!(
        "in the cluster, and so in backup {number}, {}; no older backup was removed; restore these keys from \
         one, or delete them; `caskctl backup restore --damaged` restores the other keys of this backup",
        broken.problem().unwrap_or_default()
    ));
    Ok(Exit::No)
}

fn print(
    number: u32,
    description: &Description,
    sums: Copied,
    removed: &[u32],
    out: &mut Output,
) -> io::Result<()> {
    let took_ms = description.ended_ms.saturating_sub(description.began_ms);
    let mut text = format!(
        "backup {number}: {} keys, {}; {} new records, {} copied in {:.1} s",
        count(description.shown_keys()),
        units::bytes(description.bytes as f64),
        count(sums.records),
        units::bytes(sums.bytes as f64),
        took_ms as f64 / 1000.0
    );
    if let Some(moment_ms) = description.moment_ms {
        text.push_str(&format!("\nit has the state of {} UTC", units::date_and_time(moment_ms)));
    }
    if sums.again > 0 {
        text.push_str(&format!(
            "\n{} partitions were copied as a whole, because the nodes no longer knew all their changes; a \
             tombstone_keep_s above the time between two backups avoids most of that, except after a flush",
            count(sums.again)
        ));
    }
    let json = json!({
        "number": number,
        "moment_ms": description.moment_ms,
        "keys": description.shown_keys(),
        "bytes": description.bytes,
        "copied_records": sums.records,
        "copied_bytes": sums.bytes,
        "ms": took_ms,
        "partitions_copied_again": sums.again,
        "removed": removed,
    });
    out.either(&text, &json)?;
    out.flush()
}

/// Records the time of a backup in the cluster.
async fn record(addr: &Addr, time_ms: u64) -> Result<(), ClientError> {
    Client::connect(addr).await?.ask(cmd("CASK.BACKUP").arg(time_ms)).await
}

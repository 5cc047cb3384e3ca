//! The servers of a Redis source that is followed, and the histories of their data.
//!
//! A shard is named by its slots, so it outlasts a failover. Rejects slots that move: the old shard's
//! deletion of a key may arrive after the new shard's copy.

mod failover;
mod replicas;

use anyhow::{Context as _, bail, ensure};
use caskade_client::target::Address;
use caskade_engine::slots::slot_of;
use serde::{Deserialize, Serialize};

use self::failover::Hellos;
pub(super) use self::replicas::Replicas;
use crate::client::info::Info;
use crate::client::{Addr, Client, ClientError};
use crate::import::account::Account;
use crate::import::shards::{Shards, of_source};

/// Maximum number of replicas between the followed server and its primary.
const HOPS_MAX: u32 = 8;

pub(super) const SLOTS_MOVE: &str = "slots of the source have moved, or are moving; the cluster may lack \
    their keys; when the resharding has ended, follow with a new directory and --replace --delete";

pub(super) const TWO_PASSES: &str = "import in two passes: `caskctl import URL` while the source is in use, \
    and `caskctl import URL --replace --delete` after its writers have stopped";

/// A point in the writes of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct History {
    /// Redis's replication id, and the number of bytes that it had sent under it.
    pub(super) id: String,
    pub(super) offset: u64,
    /// The `run_id` of the server, if that was a primary.
    pub(super) primary: Option<String>,
    /// The offset after the last applied write, or that of the dump. Only pings, messages, expiries and
    /// writes of other databases were applied since. `None`: it is unknown.
    #[serde(default)]
    pub(super) written: Option<u64>,
}

impl History {
    /// Returns the `run_id` of a server that is a primary.
    pub(super) fn primary_of(info: &Info) -> Option<String> {
        (info.text("role") == "master").then(|| info.text("run_id").to_owned()).filter(|id| !id.is_empty())
    }

    /// Returns the offset up to which a server must share this history, or else lacks an applied write.
    pub(super) fn needed(&self) -> u64 {
        self.written.unwrap_or(self.offset)
    }

    /// Returns whether the data of a server follow from this history up to an offset.
    pub(super) fn continues_in(&self, info: &Info, offset: u64) -> bool {
        if info.text("master_replid") == self.id {
            return info.number("master_repl_offset").is_none_or(|own| own >= offset);
        }
        match info.number("second_repl_offset") {
            // After a failover, or a restart from a dump, the former id holds up to an offset.
            Some(parting) => info.text("master_replid2") == self.id && parting > offset,
            // A primary that has long had no replica takes a new id, and keeps its keys.
            None => self.primary.is_some() && self.primary == Self::primary_of(info),
        }
    }
}

pub(super) struct Source {
    /// The named server or sentinels; in a cluster, any server that answers.
    pub(super) any: Addr,
    /// The database that is followed; `None`: all are.
    pub(super) database: Option<u64>,
    pub(super) hellos: Hellos,
    pub(super) is_cluster: bool,
    /// The first slot of each shard, and the shard of each slot.
    layout: (Vec<u16>, Vec<u16>),
}

/// Returns the error of a request to the source, with advice for a follower.
pub(super) fn explain(error: anyhow::Error) -> anyhow::Error {
    match error.downcast::<ClientError>() {
        Ok(error) if error.cause().starts_with("NOPERM") && !error.concerns_url() => anyhow::anyhow!(
            "{error}; the user of the source needs +psync +replconf +info +time +cluster|slots \
             +cluster|nodes, and from Redis 7.0 on +function|list; without these rights, {TWO_PASSES}"
        ),
        Ok(error) => of_source(error),
        Err(error) => error,
    }
}

impl Source {
    pub(super) async fn discover(first: &Addr) -> anyhow::Result<Self> {
        let source = |is_cluster, layout| Self {
            any: first.clone(),
            database: None,
            hellos: Hellos::default(),
            is_cluster,
            layout,
        };
        let mut client = Client::connect(&first.primary().await?).await?;
        if first.has_sentinels() || client.info().await?.text("cluster_enabled") != "1" {
            return Ok(source(false, (vec![0], Vec::new())));
        }
        let shards = Shards::of(first, b"").await?;
        ensure!(
            shards.unserved() == 0,
            "{} slots of the source have no server; repair it first",
            shards.unserved()
        );
        // The replicas, too: each may be the only server that is left to name its shard's new primary.
        let nodes: String = client.ask(redis::cmd("CLUSTER").arg("NODES")).await.unwrap_or_default();
        first.learn(shards.servers().iter().map(|server| server.address().clone()));
        first.learn(nodes.lines().filter_map(|line| line.split([' ', '@']).nth(1)?.parse().ok()));
        Ok(source(true, shards.layout()))
    }

    /// Returns the same source, of which the databases of this account are followed.
    pub(super) fn limited_to(self, account: &Account) -> Self {
        Self { database: (!account.takes_all).then_some(account.database), ..self }
    }

    pub(super) fn shards(&self) -> usize {
        self.layout.0.len()
    }

    pub(super) fn shard_of(&self, key: &[u8]) -> usize {
        self.layout.1.get(usize::from(slot_of(key))).map_or(0, |shard| usize::from(*shard))
    }

    /// Returns a checksum of the slots of all shards.
    pub(super) fn fingerprint(&self) -> u32 {
        crc32fast::hash(&Vec::from_iter(self.layout.1.iter().flat_map(|shard| shard.to_le_bytes())))
    }

    /// Returns the present server of each shard.
    ///
    /// # Errors
    /// Slots have moved; or, as an error that may pass, no server names them all.
    pub(super) async fn servers(&self) -> anyhow::Result<Vec<Addr>> {
        if !self.is_cluster {
            return Ok(vec![self.any.primary().await?]);
        }
        self.servers_known_to(&self.any).await
    }

    /// Returns as [`Self::servers`] does, by the answer of one server of a cluster.
    pub(super) async fn servers_known_to(&self, asked: &Addr) -> anyhow::Result<Vec<Addr>> {
        let unknown = |cause| ClientError::NoAnswer { addr: asked.clone(), cause };
        let shards = Shards::of(asked, b"").await.map_err(|error| unknown(format!("{error:#}")))?;
        ensure!(shards.unserved() == 0, unknown("slots of the source have no server".to_owned()));
        ensure!(shards.layout() == self.layout, SLOTS_MOVE);
        Ok(self.layout.0.iter().filter_map(|slot| shards.server(*slot).cloned()).collect())
    }

    /// Returns the INFO of each shard's primary, which alone has all writes.
    pub(super) async fn primaries(&self) -> anyhow::Result<Vec<Info>> {
        let primaries =
            futures::future::try_join_all(self.servers().await?.into_iter().map(primary_of)).await?;
        Ok(primaries.into_iter().map(|(_, info)| info).collect())
    }

    /// Returns a connection to the primary of a shard, and its INFO.
    pub(super) async fn primary(&self, shard: usize) -> anyhow::Result<(Client, Info)> {
        primary_of(self.servers().await?.into_iter().nth(shard).context("a shard has no server")?).await
    }
}

/// Returns a connection to a server, or to the primary that it copies, and the INFO of that primary.
pub(super) async fn primary_of(mut server: Addr) -> anyhow::Result<(Client, Info)> {
    for _ in 0..=HOPS_MAX {
        let mut client = Client::connect(&server).await?;
        let info = client.info().await?;
        if info.text("role") == "master" {
            return Ok((client, info));
        }
        let port = info.text("master_port").parse().with_context(|| format!("{server} names no primary"))?;
        server = server.at(Address { host: info.text("master_host").to_owned(), port });
    }
    bail!("the source is a replica behind more than {HOPS_MAX} others; follow its primary")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_continues_only_in_a_server_that_has_all_its_writes() {
        let history =
            History { id: "a".to_owned(), offset: 50, primary: Some("r".to_owned()), written: None };
        for (fields, continues) in [
            ("master_replid:a master_repl_offset:50", true),
            ("master_replid:a master_repl_offset:49", false),
            ("master_replid:c master_replid2:b second_repl_offset:70 role:master run_id:r", false),
            ("master_replid:b master_replid2:a second_repl_offset:51", true),
            ("master_replid:b master_replid2:a second_repl_offset:50", false),
            ("master_replid:b role:master run_id:r", true),
            ("master_replid:b role:slave run_id:r", false),
            ("master_replid:b role:master run_id:s second_repl_offset:-1", false),
        ] {
            assert_eq!(
                history.continues_in(&Info::parse(&fields.replace(' ', "\r\n")), history.needed()),
                continues,
                "{fields}"
            );
        }
    }
}

//! A Caskade cluster as the target of a push. Heads and pages are written as they are, whatever their type.
//! Of a key that the cluster has, only the changed pages are sent.
//!
//! Rejects another cluster at the same address.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::spaces::Database;
use caskade_kv::collection::Source;
use futures::future::join_all;

use super::audit::Audit;
pub(crate) use super::audit::Audited;
use super::changes::Changes;
use super::push::{Change, Former, Origin, Target};
use super::time::is_due;
use crate::client::{Addr, Client, ClientError};
use crate::collections::names::Key;
use crate::collections::stage::{self, Loaded};
use crate::collections::{Routers, tree_id};
use crate::members;
use crate::router::Router;
use crate::write::write;

/// Collections with pages that are written concurrently: each takes several requests, one after the other.
const LANES: usize = 8;

pub(crate) struct Cluster {
    addr: Addr,
    id: String,
    client: Option<Client>,
    routers: Routers,
    /// For each database, the connections for collections with pages.
    lanes: BTreeMap<Database, Vec<Router>>,
    audit: Audit,
}

impl Cluster {
    /// Creates the target for the cluster with this id. Without `audited`, all keys must be pushed first.
    pub(crate) fn new(addr: &Addr, id: &str, audited: Option<Audited>) -> Self {
        let (routers, audit) = (Routers::new(addr), Audit::new(addr, audited));
        Self { addr: addr.clone(), id: id.to_owned(), client: None, routers, lanes: BTreeMap::new(), audit }
    }

    /// Returns the point up to which the cluster's changes are checked.
    pub(crate) fn audited(&self) -> Option<Audited> {
        self.audit.audited.clone()
    }

    async fn client(&mut self) -> anyhow::Result<Client> {
        Ok(match &self.client {
            Some(client) => client.clone(),
            None => self.client.insert(Client::connect(&self.addr).await?).clone(),
        })
    }

    /// Writes records that have no pages.
    async fn load(&mut self, database: Database, mut records: Vec<Record>) -> anyhow::Result<()> {
        if write(self.routers.of(database).await?, &records, true).await? < records.len() as u64 {
            // A node skips a record that has expired by its clock, and keeps the older value.
            let now_ms = self.client().await?.time_ms().await?;
            records.retain(|record| is_due(record.expiry_ms, now_ms));
            let router = self.routers.of(database).await?;
            write(router, &Vec::from_iter(records.iter().map(|record| tombstone(&record.key))), true).await?;
            write(router, &records, true).await?;
        }
        Ok(())
    }

    async fn stage(
        &mut self,
        database: Database,
        heads: &[(&Bytes, &Record)],
        pages: &dyn Source,
    ) -> anyhow::Result<()> {
        let new = || (0..LANES).map(|_| Router::new(&self.addr.in_database(database))).collect();
        let lanes = self.lanes.entry(database).or_insert_with(new).iter_mut().enumerate();
        let loads = lanes.map(async |(lane, router)| {
            for &(name, head) in heads.iter().skip(lane).step_by(LANES) {
                match stage::update(router, name, head, pages).await? {
                    Loaded::Written => {}
                    // It has expired.
                    Loaded::Left => write(router, &[tombstone(name)], true).await.map(drop)?,
                    Loaded::Damaged => bail!(
                        "a page of {} is damaged, in the source or on this machine; the target keeps the \
                         former value; check both disks",
                        Key { database, name: name.clone() }
                    ),
                }
            }
            Ok(())
        });
        // Every lane ends first, so that no write is in flight when the push is repeated.
        join_all(loads).await.into_iter().collect()
    }
}

impl<O: Origin> Target<O> for Cluster {
    fn addr(&self) -> &Addr {
        &self.addr
    }

    async fn prepare(&mut self, origin: &O) -> anyhow::Result<()> {
        let mut client = self.client().await?;
        let status = members::status(&mut client).await?;
        let cause = "the node belongs to no cluster yet".to_owned();
        ensure!(!status.cluster_id.is_empty(), ClientError::NoAnswer { addr: self.addr.clone(), cause });
        ensure!(
            status.cluster_id == self.id,
            "{} belongs to another cluster than before; nothing was written there; name a new directory",
            self.addr
        );
        self.addr.learn(status.members.iter().filter_map(|member| member.client_addr.parse().ok()));
        for (database, _) in origin.sizes() {
            let lacks =
                || format!("the source has keys in database {database}, which the target cannot select");
            self.routers.of(database).await.with_context(lacks)?;
        }
        self.audit.begin(&mut client).await
    }

    async fn scan(client: &mut Client, scan: &redis::Cmd) -> anyhow::Result<(String, Vec<Vec<u8>>)> {
        Ok(client.scan(scan).await?)
    }

    async fn write(
        &mut self,
        origin: &O,
        database: Database,
        batch: &[Change],
        _former: Former,
    ) -> anyhow::Result<()> {
        let (mut deleted, mut plain, mut paged) = (Vec::new(), Vec::new(), Vec::new());
        for (name, record) in batch {
            match record {
                None => deleted.push(tombstone(name)),
                Some(head) if tree_id(head).is_some() => paged.push((name, head)),
                Some(record) => plain.push(Record { key: name.clone(), ..record.clone() }),
            }
        }
        write(self.routers.of(database).await?, &deleted, true).await?;
        self.load(database, plain).await?;
        self.stage(database, &paged, origin.pages()).await
    }

    async fn check(&mut self, origin: &O, changes: &mut Changes) -> anyhow::Result<()> {
        let mut client = self.client().await?;
        self.audit.run(&mut client, origin, changes).await
    }

    fn disconnect(&mut self) {
        *self = Self::new(&self.addr, &self.id, self.audited());
    }
}

pub(crate) fn tombstone(name: &Bytes) -> Record {
    Record { key: name.clone(), version: 0, expiry_ms: 0, user_flags: 0, value: None }
}

//! A Caskade cluster as the target of a push. Heads and pages are written as they are, whatever their type.
//! Of a key that the cluster has, only the changed pages are sent.
//!
//! Rejects another cluster at the same address.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::options::Budget;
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
use crate::collections::{Routers, tree_id};
use crate::load::{Damaged, Existing, load};
use crate::members;
use crate::router::Router;
use crate::write::{tombstone, write};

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

    async fn write(
        &mut self,
        origin: &O,
        database: Database,
        batch: &[Change],
        _former: Former,
    ) -> anyhow::Result<()> {
        let deleted = batch.iter().filter(|(_, record)| record.is_none()).map(|(name, _)| tombstone(name));
        let router = self.routers.of(database).await?;
        write(router, &Vec::from_iter(deleted), true).await?;
        let live = batch.iter().cloned().filter_map(|(name, record)| Some((name, record?)));
        let (paged, plain): (Vec<_>, Vec<_>) = live.partition(|(_, record)| tree_id(record).is_some());
        replace(router, plain, origin.pages()).await?;
        let new = || (0..LANES).map(|_| Router::new(&self.addr.in_database(database))).collect();
        let lanes = self.lanes.entry(database).or_insert_with(new).iter_mut().enumerate();
        let share = |lane| paged.iter().skip(lane).step_by(LANES).cloned().collect();
        // Every lane ends first, so that no write is in flight when the push is repeated.
        let loads = join_all(lanes.map(|(lane, router)| replace(router, share(lane), origin.pages()))).await;
        let Some(error) = loads.into_iter().find_map(Result::err) else { return Ok(()) };
        bail!(
            "a page of {} is damaged, in the source or on this machine; the target keeps the former value; \
             check both disks",
            Key { database, name: error.downcast::<Damaged>()?.0 }
        )
    }

    async fn check(&mut self, origin: &O, changes: &mut Changes) -> anyhow::Result<()> {
        let mut client = self.client().await?;
        self.audit.run(&mut client, origin, changes).await
    }

    fn disconnect(&mut self) {
        *self = Self::new(&self.addr, &self.id, self.audited());
    }
}

/// Replaces keys. A node skips a record that has expired by its clock, so the older value must be deleted.
async fn replace(
    router: &mut Router,
    mut keys: Vec<(Bytes, Record)>,
    pages: &dyn Source,
) -> anyhow::Result<()> {
    let manner = (Existing::Patch, &Budget::new(0));
    if load(router, &keys, pages, manner, None).await? < keys.len() as u64 {
        let now_ms = router.time_ms(&keys[0].0).await?;
        keys.retain(|(_, record)| is_due(record.expiry_ms, now_ms));
        write(router, &Vec::from_iter(keys.iter().map(|(name, _)| tombstone(name))), true).await?;
        load(router, &keys, pages, manner, None).await?;
    }
    Ok(())
}

//! The spare database of a move, as its mover uses it.
//!
//! Every connection selects it by the pass of the move. So the nodes reject these writes as soon as the move
//! has ended, or another process continues it.

use caskade_engine::spaces::Database;
use redis::cmd;

use super::copy::LocalKeys;
use crate::client::{Addr, Client};
use crate::follow::changes::Changes;
use crate::follow::cluster::{Cluster, tombstone};
use crate::follow::push::{Change, Former, Target};
use crate::router::Router;
use crate::write::write;

/// Keys that are deleted together.
const DELETED: usize = 2000;

pub(super) struct Spare {
    addr: Addr,
    pass: u16,
    cluster: Cluster,
}

impl Spare {
    pub(super) fn new(addr: &Addr, cluster_id: &str, pass: u16) -> Self {
        Self { addr: addr.clone(), pass, cluster: Cluster::new(addr, cluster_id, None) }
    }

    /// Deletes all keys. FLUSHDB would stop the clients of all databases for its last keys.
    pub(super) async fn empty(&self) -> anyhow::Result<()> {
        let addr = self.addr.in_database(self.pass);
        let mut client = Client::connect(&addr).await?;
        let mut router = Router::to_primaries(&addr).await?;
        let mut cursor = "0".to_owned();
        loop {
            let (next, names) = client.scan(cmd("SCAN").arg(&cursor).arg("COUNT").arg(DELETED)).await?;
            let deleted = Vec::from_iter(names.into_iter().map(|name| tombstone(&name.into())));
            write(&mut router, &deleted, true).await?;
            if next == "0" {
                return Ok(());
            }
            cursor = next;
        }
    }
}

/// The pass identifies the cluster, and the [feed](super::feed) checks the writes.
impl Target<LocalKeys> for Spare {
    fn addr(&self) -> &Addr {
        &self.addr
    }

    async fn prepare(&mut self, _origin: &LocalKeys) -> anyhow::Result<()> {
        Ok(())
    }

    async fn scan(client: &mut Client, scan: &redis::Cmd) -> anyhow::Result<(String, Vec<Vec<u8>>)> {
        Ok(client.scan(scan).await?)
    }

    async fn write(
        &mut self,
        origin: &LocalKeys,
        _database: Database,
        batch: &[Change],
        former: Former,
    ) -> anyhow::Result<()> {
        self.cluster.write(origin, self.pass, batch, former).await
    }

    async fn check(&mut self, _origin: &LocalKeys, _changes: &mut Changes) -> anyhow::Result<()> {
        Ok(())
    }

    fn disconnect(&mut self) {
        Target::<LocalKeys>::disconnect(&mut self.cluster);
    }
}

//! The spare database of a move, as its mover uses it.
//!
//! Every connection selects it by the pass of the move. So the nodes reject these writes as soon as the move
//! has ended, or another process continues it.

use caskade_engine::spaces::Database;

use super::copy::LocalKeys;
use crate::client::scan::Walk;
use crate::client::{Addr, Client};
use crate::follow::changes::Changes;
use crate::follow::cluster::Cluster;
use crate::follow::push::{Change, Former, Target};
use crate::router::Router;
use crate::write::{tombstone, write};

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
        let mut walk = Walk::new(DELETED, true);
        while let Some(names) = walk.next(&mut client, b"").await? {
            let deleted = Vec::from_iter(names.into_iter().map(|name| tombstone(&name.into())));
            write(&mut router, &deleted, true).await?;
        }
        Ok(())
    }
}

/// The pass identifies the cluster, and the [copying](super::copying) checks the writes.
impl Target<LocalKeys> for Spare {
    fn addr(&self) -> &Addr {
        &self.addr
    }

    async fn prepare(&mut self, _origin: &LocalKeys) -> anyhow::Result<()> {
        Ok(())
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

//! The steps that change the nodes. Each ends with a healthy cluster, in which every command must work.

use anyhow::Result;
use rand::RngExt;

use super::{WAIT_MAX, World, keys};

/// With fewer nodes the survivors of a crash are no majority.
const NODES_FOR_FAILOVER: usize = 3;

impl World<'_> {
    fn draw_node(&mut self) -> usize {
        let node = self.rng.random_range(0..self.cluster.nodes().len());
        println!("  node {node} of {}", self.cluster.nodes().len());
        node
    }

    pub(super) async fn join(&mut self) -> Result<()> {
        self.write().await?;
        self.cluster.add_node().await?;
        self.write().await?;
        self.cluster.wait_converged(WAIT_MAX).await
    }

    /// Lets a node leave. Each round has one join and one leave, so at least two nodes remain.
    pub(super) async fn leave(&mut self) -> Result<()> {
        self.write().await?;
        let node = self.draw_node();
        let id = self.cluster.node(node)?.status().await?.node_id;
        let mut leaving = self.cluster.take_node(node)?;
        keys::client(self.cluster).await?.plan_and_commit(&["LEAVE", &id]).await?;
        leaving.wait_end(WAIT_MAX).await?;
        self.cluster.wait_converged(WAIT_MAX).await
    }

    pub(super) async fn restart(&mut self) -> Result<()> {
        let node = self.draw_node();
        self.cluster.node_mut(node)?.restart().await?;
        self.cluster.wait_converged(WAIT_MAX).await
    }

    /// Kills a node, and starts it again after writes that it misses.
    pub(super) async fn crash(&mut self) -> Result<()> {
        let node = self.draw_node();
        let id = self.cluster.node(node)?.status().await?.node_id;
        self.cluster.node_mut(node)?.kill9()?;
        if self.cluster.nodes().len() >= NODES_FOR_FAILOVER {
            self.cluster.wait_member_state(&id, "down", WAIT_MAX).await?;
            self.write().await?;
            self.write().await?;
        }
        self.cluster.restart_all().await?;
        self.cluster.wait_converged(WAIT_MAX).await
    }

    pub(super) async fn crash_all(&mut self) -> Result<()> {
        self.cluster.kill9_all()?;
        self.cluster.restart_all().await?;
        self.cluster.wait_converged(WAIT_MAX).await
    }
}

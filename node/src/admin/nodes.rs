//! Operations on one node (`caskctl node`): this node proposes a change for each.

use caskade_api::Accepted;
use caskade_cluster::state::{Announcement, Change, Verdict};

use super::Admin;
use crate::member::{HAND_OVER_TIMEOUT, has_successors};

impl Admin {
    /// `CASK.REBUILD`: makes the copies of a node that is away at once.
    pub(crate) async fn rebuild_node(&self, name: &str) -> Result<Accepted, String> {
        let Announcement { node, incarnation, .. } = *self.topology.state().find_member(name)?;
        self.commit_one(Change::Rebuild { node, incarnation }).await?;
        let message = format!(
            "the copies of node {} are being made on its stand-ins; `caskctl tasks` shows the progress",
            self.topology.state().name_of(node)
        );
        Ok(Accepted { message })
    }

    /// `CASK.DRAIN`: drains the node; answers when its partitions are handed over, or no more of them can be.
    pub(crate) async fn drain_node(&self, name: &str) -> Result<Accepted, String> {
        let Announcement { node, incarnation, .. } = *self.topology.state().find_member(name)?;
        self.commit_one(Change::Drain { node, incarnation }).await?;
        let mut states = self.topology.watch();
        let drained = states.wait_for(|state| state.is_draining(node) && !has_successors(state, node));
        let left = match tokio::time::timeout(HAND_OVER_TIMEOUT, drained).await {
            Ok(Ok(state)) => state.primaries_of(node),
            _ => self.topology.state().primaries_of(node),
        };
        let name = self.topology.state().name_of(node);
        let message = match left {
            0 => format!("node {name} is drained: it is primary of no partition, and keeps its copies"),
            _ => format!(
                "node {name} is being drained: it is still primary of {left} partitions, of which no other \
                 node has a complete copy yet; it hands each over as soon as one has"
            ),
        };
        Ok(Accepted { message })
    }

    /// `CASK.UNDRAIN`: lets the node be primary again.
    pub(crate) async fn undrain_node(&self, name: &str) -> Result<Accepted, String> {
        let Announcement { node, incarnation, .. } = *self.topology.state().find_member(name)?;
        self.commit_one(Change::Undrain { node, incarnation }).await?;
        let message = format!(
            "node {} gets back the partitions for which the ring names it first",
            self.topology.state().name_of(node)
        );
        Ok(Accepted { message })
    }

    /// Commits one change; returns the reason if it is void.
    async fn commit_one(&self, change: Change) -> Result<(), String> {
        match self.commit_for_all(change).await? {
            Verdict::Applied => Ok(()),
            Verdict::Rejected(reason) => Err(format!("{reason}; nothing was changed")),
        }
    }
}

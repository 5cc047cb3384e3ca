//! Makes all acknowledged writes durable on their copies, whatever the setting `sync` of each node is.
//!
//! Invariant: a copy counts only if its node has confirmed a sync that began after the question, and that
//! node knows no newer committed state than the one in which the copy is in-sync.

use std::collections::BTreeSet;

use bytes::Bytes;
use caskade_base::id::{NodeId, Partition};
use caskade_engine::slots::all_partitions;
use caskade_kv::parse_integer;
use futures::future::OptionFuture;

use super::front_ends::FrontEnds;

/// The question for a sync. Its answer is the node's epoch, or [`FAILED`].
pub(crate) const SYNC: &str = "sync";
const FAILED: &str = "failed";

/// The copies that have all acknowledged writes on disk, in the partition with the fewest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durability {
    /// Whether the primary is one of them.
    pub on_primaries: bool,
    /// Number of the others.
    pub replicas: usize,
    /// Whether the primary and every in-sync replica that is up are among them.
    pub is_complete: bool,
    /// Whether every replica is among them, and none is away or being copied.
    pub is_whole: bool,
}

impl FrontEnds {
    /// Returns this node's answer to [`SYNC`].
    pub(crate) async fn answer_sync(&self) -> Vec<Bytes> {
        match self.shared.sync_store().await {
            true => vec![self.shared.state().epoch.to_string().into()],
            false => vec![FAILED.into()],
        }
    }

    /// Lets all nodes that are up sync their stores, and counts the copies that have confirmed it.
    pub async fn make_durable(&self) -> Durability {
        self.make_durable_in(&Vec::from_iter(all_partitions())).await
    }

    /// Does the same for some partitions, and asks only the nodes that have them.
    pub async fn make_durable_in(&self, partitions: &[Partition]) -> Durability {
        let state = self.shared.state();
        let entries = || partitions.iter().filter_map(|partition| state.partition(*partition));
        let mut nodes =
            BTreeSet::from_iter(entries().flat_map(|entry| entry.replicas.iter().map(|it| it.node)));
        let own = OptionFuture::from(nodes.remove(&self.shared.node).then(|| self.answer_sync()));
        let others = nodes.into_iter().filter(|node| state.is_up(*node)).collect();
        let (own, mut answers) = futures::join!(own, self.ask_these(others, vec![SYNC.into()]));
        answers.push((self.shared.node, own));
        let mut synced = BTreeSet::new();
        for (node, words) in answers {
            let Some(words) = words else { continue };
            if words
                .first()
                .and_then(|word| parse_integer(word))
                .is_some_and(|epoch| epoch.cast_unsigned() <= state.epoch)
            {
                synced.insert(node);
            }
        }
        let mut least =
            Durability { on_primaries: true, replicas: usize::MAX, is_complete: true, is_whole: true };
        for entry in entries() {
            let is_counted = |node: &NodeId| entry.is_in_sync(*node) && state.is_up(*node);
            let replicas = || entry.replicas.iter().skip(1).map(|replica| replica.node).filter(is_counted);
            least.on_primaries &= entry.primary().is_some_and(|node| synced.contains(&node));
            least.replicas = least.replicas.min(replicas().filter(|node| synced.contains(node)).count());
            least.is_complete &= least.on_primaries && replicas().all(|node| synced.contains(&node));
            least.is_whole &= least.is_complete && entry.replicas.iter().all(|it| is_counted(&it.node));
        }
        least
    }
}

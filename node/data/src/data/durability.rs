//! Makes all acknowledged writes durable on their copies, whatever the setting `sync` of each node is.
//!
//! Invariant: a copy counts only if its node has confirmed a sync that began after the question, and that
//! node knows no newer committed state than the one in which the copy is in-sync.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::front_ends::FrontEnds;
use crate::id::NodeId;
use crate::kv::parse_integer;

/// The question for a sync. Its answer is the node's epoch, or [`FAILED`]; an earlier release has none.
pub(super) const SYNC: &str = "sync";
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
}

impl FrontEnds {
    /// Returns this node's answer to [`SYNC`].
    pub(super) async fn answer_sync(&self) -> Vec<Bytes> {
        match self.shared.sync_store().await {
            true => vec![self.shared.state().epoch.to_string().into()],
            false => vec![FAILED.into()],
        }
    }

    /// Lets all nodes that are up sync their stores, and counts the copies that have confirmed it. Returns
    /// `None` if a node runs a release that cannot do so.
    pub async fn make_durable(&self) -> Option<Durability> {
        let state = self.shared.state();
        if !state.uses_protocol_2() && state.members.len() > 1 {
            return None;
        }
        let (own, mut answers) = futures::join!(self.answer_sync(), self.ask_each(vec![SYNC.into()]));
        answers.push((self.shared.node, Some(own)));
        let mut synced = BTreeSet::new();
        for (node, words) in answers {
            let Some(words) = words else { continue };
            if parse_integer(words.first()?).is_some_and(|epoch| epoch.cast_unsigned() <= state.epoch) {
                synced.insert(node);
            }
        }
        let mut least = Durability { on_primaries: true, replicas: usize::MAX, is_complete: true };
        for (_, entry) in state.partitions() {
            let is_counted = |node: &NodeId| entry.is_in_sync(*node) && state.is_up(*node);
            let replicas = || entry.replicas.iter().skip(1).map(|replica| replica.node).filter(is_counted);
            least.on_primaries &= entry.primary().is_some_and(|node| synced.contains(&node));
            least.replicas = least.replicas.min(replicas().filter(|node| synced.contains(node)).count());
            least.is_complete &= least.on_primaries && replicas().all(|node| synced.contains(&node));
        }
        Some(least)
    }
}

//! Reports a sample of the keys of this node's transactions to their primaries, which count the hot keys.
//!
//! A primary cannot count them itself: it sees one request for locks, however many transactions share them.
//! A report is only a hint, so nobody waits for it or repeats it.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_base::id::NodeId;
use caskade_cluster::net::{Class, wire};
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::is_internal;

use crate::message::Request;
use crate::shared::Shared;

/// First word of a report. The sampled keys follow it.
pub(crate) const USED: &str = "used";

impl Shared {
    /// Counts an operation on each of these stored keys, at its primary. Never blocks.
    pub(crate) fn note_uses<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) {
        // The samples of a thread depend on its earlier simulations, so a seed would not replay.
        if self.host.simulation().is_some() {
            return;
        }
        let mut reports: BTreeMap<NodeId, Vec<Bytes>> = BTreeMap::new();
        for key in keys.filter(|key| self.heat.selects() && !is_internal(key)) {
            let view = self.view.load();
            let primary = view.primaries[usize::from(partition_of(key))];
            if let Some(primary) = primary {
                reports.entry(primary).or_insert_with(|| vec![USED.into()]).push(key.clone());
            }
        }
        for (node, words) in reports {
            if node == self.node {
                self.count_samples(&words[1..]);
            } else {
                let body = wire::encode(&Request::FrontEnd(words)).into();
                self.peers.call_with(node, Class::Requests, body, drop);
            }
        }
    }

    /// Counts the keys of a report.
    pub(crate) fn count_samples(&self, keys: &[Bytes]) {
        keys.iter().for_each(|key| self.heat.add_sample(partition_of(key), key, &self.host));
    }
}

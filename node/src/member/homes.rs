//! The sizes of the databases that are kept together. Each primary measures its own, and adds them to its
//! report. The coordinator commits them, because the ring balances these databases by their size.

use std::collections::BTreeMap;

use caskade_api::KeptTogether;
use caskade_base::id::{NodeId, Partition};
use caskade_cluster::state::report::HomeSize;
use caskade_cluster::state::{Change, ClusterState};
use caskade_engine::spaces::{Database, Space, home_of};

use super::Member;

impl Member {
    /// Returns number and stored database of each database that is kept together.
    fn databases_together(&self) -> Vec<(u16, Database)> {
        let numbering = self.plane.numberings().directory().present();
        numbering.databases.together().map(|number| (number, numbering.databases.stored(number))).collect()
    }

    /// Returns the sizes of those of them of which this node is the primary.
    pub(super) fn measure_homes(&self) -> Vec<HomeSize> {
        let state = self.plane.state();
        let engine = self.plane.engine();
        let measure = |(_, stored): (u16, Database)| {
            let home = Some(home_of(stored)).filter(|home| state.primary(*home) == Some(self.id))?;
            let of_keys = engine.space_stats(home, Space::Keys(stored));
            // Pages do not name their database.
            let of_pages =
                if of_keys.live_keys > 0 { engine.space_stats(home, Space::Pages).live_bytes } else { 0 };
            Some(HomeSize { stored, keys: of_keys.live_keys, bytes: of_keys.live_bytes + of_pages })
        };
        self.databases_together().into_iter().filter_map(measure).collect()
    }

    /// Returns the primary of a stored database if it is up, and the size in its last report.
    fn reported_home(&self, state: &ClusterState, stored: Database) -> (Option<NodeId>, Option<HomeSize>) {
        let primary = state.primary(home_of(stored)).filter(|node| state.is_up(*node));
        (primary, primary.and_then(|node| self.reports.home_size(node, stored)))
    }

    /// Returns the databases that are kept together, for `CASK.STATUS`.
    pub(crate) fn kept_together(&self, state: &ClusterState) -> Vec<KeptTogether> {
        let describe = |(database, stored)| {
            let (primary, size) = self.reported_home(state, stored);
            KeptTogether {
                database,
                primary: primary.map(|node| node.to_string()),
                keys: size.map(|size| size.keys),
                bytes: size.map(|size| size.bytes),
            }
        };
        self.databases_together().into_iter().map(describe).collect()
    }

    /// Returns the change that records the homes, if that is due. Before its first lease, a node may not have
    /// adopted the numbering, and must not ask.
    pub(super) fn weighing_due(&self, state: &ClusterState) -> Option<Change> {
        let mut present = BTreeMap::<Partition, Option<u64>>::new();
        for (_, stored) in self.databases_together() {
            let (_, size) = self.reported_home(state, stored);
            // Databases 0 and 1023 share their home.
            let sum = present.entry(home_of(stored)).or_insert(Some(0));
            *sum = sum.zip(size).map(|(sum, size)| sum.saturating_add(size.bytes));
        }
        state.weighing_due(&present)
    }
}

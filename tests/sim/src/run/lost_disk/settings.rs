//! The settings of a seed that loses a disk. They are drawn apart from its faults, so that each meets all.

use caskade_engine::SyncPolicy;
use caskade_node::config::Settings;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::run::WEAK_SYNC;

/// Keeps these draws from repeating the first ones of the faults.
const STREAM: u64 = 0x5e77_1265;

/// The settings that users choose against each other's defaults.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DrawnSettings {
    /// Whether the stores sync late. Only the lost disk then loses power, so no write may be lost.
    pub(super) syncs_late: bool,
    /// Whether `min_replicas_to_write` is 1.
    demands_follower: bool,
    /// Whether one node holds no data. Among three nodes, that needs the demand for a follower.
    pub(super) has_witness: bool,
}

impl DrawnSettings {
    pub(super) fn of(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ STREAM);
        let demands_follower = rng.random_ratio(1, 3);
        Self {
            syncs_late: rng.random_ratio(1, 4),
            demands_follower,
            has_witness: demands_follower && rng.random(),
        }
    }

    pub(super) fn sync(self) -> SyncPolicy {
        if self.syncs_late { WEAK_SYNC } else { SyncPolicy::Always }
    }

    pub(super) fn of_nodes(self) -> Settings {
        let mut settings = Settings::default();
        settings.min_replicas_to_write = u32::from(self.demands_follower);
        settings
    }
}

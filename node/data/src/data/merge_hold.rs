//! Keeps the data files that may hold the records which strays have replaced (rule R31).
//!
//! A node starts with such a hold. It covers only the files that exist at its beginning, so it needs no time
//! limit.

use super::shared::Shared;

/// Time in which a primary that has returned supersedes the strays of its stand-in.
const SUPERSEDED_MS: u64 = 10_000;

/// The state of this node's hold.
#[derive(Debug, Default)]
pub(super) struct MergeHold {
    /// Monotonic time since which this node has its lease, and its incomplete copies have their primaries.
    calm_since_ms: Option<u64>,
}

impl MergeHold {
    /// Begins or ends the hold.
    pub(super) fn update(&mut self, shared: &Shared) {
        let view = shared.view.load();
        let mut is_calm = view.takes_part.is_some() && shared.lease.is_held();
        let mut is_base = false;
        let mut is_source = false;
        for (partition, absence) in &view.absences.0 {
            let has_failed_over = !absence.starts.is_empty()
                || view.state.partition(*partition).is_some_and(|entry| absence.awaits_start(entry));
            is_calm &= !absence.is_given_up;
            for base in &absence.bases {
                let Some(needs) = &base.needs else { continue };
                let is_own = base.node == shared.node;
                let is_needed = needs.contains(&shared.node);
                is_calm &= !(is_own || is_needed) || view.state.is_live_primary(*partition);
                is_base |= is_own && has_failed_over;
                is_source |= is_needed && has_failed_over;
            }
        }
        if !is_calm {
            if self.calm_since_ms.take().is_some() {
                shared.engine.hold_merges(true);
            }
            return;
        }
        let now_ms = shared.host.monotonic_ms();
        let is_recent = now_ms < *self.calm_since_ms.get_or_insert(now_ms) + SUPERSEDED_MS;
        if !(is_base || is_source && is_recent) {
            shared.engine.hold_merges(false);
        }
    }
}

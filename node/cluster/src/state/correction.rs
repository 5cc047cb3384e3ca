//! The correction of cluster time: the distance by which Unix time, which clients see, is ahead of it.
//!
//! Cluster time never steps, so that TTLs keep their length. When most wall clocks were set, the coordinator
//! commits their distance instead. Invariant: it is a whole number of seconds, because the history has a
//! consistent state at each whole second of cluster time.

use caskade_base::documents::DocumentName;
use caskade_base::id::Epoch;

use super::bugs::ClusterBug;
use super::parts::{CORRECTION, text_of};
use super::{Change, ClusterState};

const NAME: DocumentName = DocumentName::Part { number: CORRECTION, node: None };
/// Largest distance of wall clocks that agree, and of these from Unix time, in milliseconds.
pub(super) const AGREE_MS: u64 = 1_000;

impl ClusterState {
    /// Returns the milliseconds by which Unix time is ahead of cluster time.
    pub fn correction_ms(&self) -> i64 {
        self.part(CORRECTION, None)
    }

    /// Returns the epoch of the last change of the correction; 0 if there was none.
    pub(super) fn correction_epoch(&self) -> Epoch {
        self.documents.get(&NAME).map_or(0, |document| document.since)
    }

    /// Returns the correction that most members' wall clocks ask for, unless the present one fits them.
    /// `offsets_ms`: by how much the wall clocks of members are ahead of cluster time. A member without a
    /// reading counts against a change, so a wrong clock gains nothing while the others are down.
    pub fn correction_due_ms(&self, mut offsets_ms: Vec<i64>) -> Option<i64> {
        if !self.uses_protocol_7() || ClusterBug::ClocksStayUncorrected.is_planted() {
            return None;
        }
        let most = self.members.len() / 2 + 1;
        offsets_ms.sort_unstable();
        let agreeing = offsets_ms.windows(most).filter(|run| run[0].abs_diff(run[most - 1]) <= AGREE_MS);
        let present_ms = self.correction_ms();
        let nearest_ms = agreeing.map(|run| run[most / 2]).min_by_key(|ms| ms.abs_diff(present_ms))?;
        let whole_ms = nearest_ms.saturating_add(500).div_euclid(1000).saturating_mul(1000);
        (nearest_ms.abs_diff(present_ms) > AGREE_MS).then_some(whole_ms)
    }

    /// Returns the change that replaces the present correction.
    pub fn correction_to(&self, correction_ms: i64) -> Change {
        Change::WriteDocument { name: NAME, replaces: self.correction_epoch(), text: text_of(&correction_ms) }
    }
}

#[cfg(test)]
mod tests;

//! The *gate* that the groups of a [crowd](super::crowd) pass one at a time: the lock of a name beside the
//! hottest key. That key would not do: a group gives it up at a conflict, and so lets the next one in.
//!
//! Invariant (rule R26): a group waits for the gate without any lock, and only within its patience.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::host::Heavy;
use caskade_base::id::Partition;
use caskade_base::pool::{Meter, Share};
use tokio::time::timeout;

use super::committer::Committer;
use super::hold::Hold;
use crate::partition::gate_name;
use crate::route::way::Placement as _;

impl Committer {
    /// Waits for the gate in a partition. It stays shut for others while the returned hold lives.
    pub(crate) async fn pass_gate(self: &Arc<Self>, partition: Partition) -> Option<Hold> {
        let name: Bytes = gate_name(partition);
        let meter: Arc<Meter> = Meter::new(&self.shared.pool, Share::Work);
        let mut hold: Hold =
            Hold::new(self, &Heavy::default(), &meter).filter(|_| self.is_prompt(partition))?;
        hold.blind.insert(name.clone());
        let has_passed = timeout(self.contention.patience(), hold.take_turn(partition, &[name])).await;
        matches!(has_passed, Ok(Ok(true))).then_some(hold)
    }
}

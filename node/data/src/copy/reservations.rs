//! Admits new copies to this node only while they leave the disk space and memory that clients need.
//!
//! A primary asks before each attempt. The room of the whole partition is reserved, so that the admitted
//! copies end, rather than all copies stopping halfway. If clients take that room meanwhile, the copy stops
//! and asks again. A copy that returns asks only if the memory is critical, and may take the clients' room.

use caskade_api::pressure::{RECORD_MEMORY_BYTES, disk_for_clients};
use caskade_base::id::Partition;
use caskade_cluster::state::ReplicaRole;
use caskade_engine::stats::PartitionStats;

use crate::message::BulkAnswer;
use crate::shared::{Reservation, Shared};

impl Shared {
    /// Answers the request for the room of a copy with so many live bytes and records. The request
    /// for a copy that returns has no bytes.
    pub(crate) fn reserve_copy(&self, partition: Partition, bytes: u64, records: u64) -> BulkAnswer {
        self.end_reservations();
        let mut all = self.reservations.lock();
        let asked = Reservation { bytes, records, is_granted: true };
        let lacking = |(partition, of): (&Partition, &Reservation)| {
            let PartitionStats { live_bytes, live_keys, .. } = self.engine.partition_stats(*partition);
            (of.bytes.saturating_sub(live_bytes), of.records.saturating_sub(live_keys))
        };
        if lacking((&partition, &asked)) == (0, 0) {
            all.remove(&partition);
            return BulkAnswer::Stored;
        }
        all.insert(partition, asked);
        let granted = all.iter().filter(|(_, it)| it.is_granted).map(lacking);
        let needed =
            granted.fold((0_u64, 0_u64), |sum, it| (sum.0.saturating_add(it.0), sum.1.saturating_add(it.1)));
        let is_granted = self.has_room_for_copies(asked, needed);
        all.insert(partition, Reservation { is_granted, ..asked });
        if is_granted { BulkAnswer::Stored } else { BulkAnswer::NoRoom }
    }

    /// Revokes the reservation of a copy whose room is gone, and returns whether it has. The copy then asks
    /// again. Other records still pass, such as the last writes of a failed primary.
    pub(crate) fn revoke_without_room(&self, partition: Partition) -> bool {
        let mut all = self.reservations.lock();
        let Some(reservation) = all.get_mut(&partition).filter(|it| it.is_granted) else { return false };
        reservation.is_granted = !self.is_copied(partition) || self.has_room_for_copies(*reservation, (0, 0));
        !reservation.is_granted
    }

    fn has_room_for_copies(&self, asked: Reservation, (bytes, records): (u64, u64)) -> bool {
        let memory_bytes = records.saturating_mul(RECORD_MEMORY_BYTES);
        if asked.bytes == 0 {
            return memory_bytes < self.memory.own().memory_for_returns();
        }
        let disk = self.disks.own();
        let left = disk.space.free_bytes.saturating_sub(bytes);
        let leaves_enough =
            |live_bytes| left > disk_for_clients(disk.marks.low, disk.marks.minimum, live_bytes);
        // The first term spares the sum over all partitions.
        let fits_disk = leaves_enough(u64::MAX)
            || disk.space.total_bytes == 0
            || leaves_enough(self.engine.stats().live_bytes.saturating_add(bytes));
        fits_disk && memory_bytes < self.memory.own().memory_for_copies()
    }

    /// A waiting stand-in counts, because its primary may learn of the rebuild first and ask for room.
    fn is_copied(&self, partition: Partition) -> bool {
        let state = &self.view.load().state;
        let own = state.partition(partition).and_then(|entry| entry.replica(self.node));
        own.is_some_and(|own| own.role == ReplicaRole::Syncing)
    }

    fn end_reservations(&self) {
        self.reservations.lock().retain(|partition, _| self.is_copied(*partition));
    }

    /// Returns the number of the copies that wait for room here.
    pub(crate) fn copies_without_room(&self) -> u32 {
        self.end_reservations();
        // No primary asks such a node.
        if self.disks.own_state().refuses() {
            let state = self.state();
            let incomplete = state.replicas_on(self.node).filter(|(_, it)| it.role != ReplicaRole::InSync);
            return incomplete.filter(|(_, it)| !it.is_waiting_stand_in()).count() as u32;
        }
        self.reservations.lock().values().filter(|it| !it.is_granted).count() as u32
    }
}

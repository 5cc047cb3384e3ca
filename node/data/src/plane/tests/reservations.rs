//! The room that a node reserves for new copies.

use caskade_base::disk::Mark;
use caskade_cluster::state::{ReplicaRole, StandIn};

use super::*;
use crate::message::BulkAnswer;

#[tokio::test]
async fn reservations_add_up_also_before_a_stand_in_learns_of_its_rebuild() {
    for rebuild in [true, false] {
        let disk = FaultyFileSystem::new();
        let plane = plane_of(2, Arc::new(Nobody), &disk, &Stopping::after(u64::MAX, 0));
        let mut state = founded();
        state.epoch += 1;
        for entry in state.partitions.iter_mut().take(3).map(Arc::make_mut) {
            entry.replicas.extend_from_within(..1);
            let own = &mut entry.replicas[1];
            own.node = node(2);
            own.role = ReplicaRole::Syncing;
            own.stand_in = Some(StandIn { of: node(3), rebuild });
        }
        plane.follow(Arc::new(state), 1);
        disk.leave_free(10 << 20);
        plane.shared.disks.set_marks((Mark::Bytes(1 << 20), Mark::Bytes(0)));
        let is_granted =
            |partition| matches!(plane.shared.reserve_copy(partition, 4 << 20, 1), BulkAnswer::Stored);
        assert_eq!([0, 1, 2].map(is_granted), [true, true, false], "rebuild: {rebuild}");
        assert_eq!(plane.shared.copies_without_room(), 1);
    }
}

//! The history on a full disk: a state that cannot be replaced is removed, so that no later process claims
//! changes that it lacks.

use caskade_engine::history::HistoryLimits;

use super::*;

const LIMITS: HistoryLimits = HistoryLimits { keep_ms: 60_000, bytes_max: 1 << 20 };

/// Creates a node that keeps a history, on a disk that is full from then on.
fn on_full_disk() -> (Arc<Plane>, FaultyFileSystem) {
    let disk = FaultyFileSystem::new();
    let plane = alone_on(&disk, &Stopping::after(u64::MAX, 0));
    plane.look_back.set_limits(LIMITS);
    disk.leave_free(0);
    (plane, disk)
}

#[tokio::test]
async fn periods_that_cannot_be_replaced_are_removed() {
    let ((plane, _disk), mut state) = (on_full_disk(), founded());
    let has_periods = || plane.engine().read_metadata("history").unwrap().is_some();
    assert!(has_periods());
    // The copy has missed writes, and receives them again from this epoch on.
    Arc::make_mut(&mut state.partitions[0]).replicas[0].syncing_since = 99;
    plane.look_back.follow(&state);
    assert!(!has_periods());
}

#[tokio::test]
async fn store_has_no_history_after_it_could_not_replace_its_state() {
    let (plane, disk) = on_full_disk();
    assert!(plane.engine().set_history(HistoryLimits { keep_ms: 1, ..LIMITS }).is_err());
    disk.set_capacity(None);
    drop(plane);
    let plane = alone_on(&disk, &Stopping::after(u64::MAX, 0));
    assert_eq!(plane.engine().history().limits.keep_ms, 0);
}

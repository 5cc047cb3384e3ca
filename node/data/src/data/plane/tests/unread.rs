//! Whole records that cannot be read or restored now, for lack of descriptors or space.

use caskade_engine::replicated::position_of;
use caskade_engine::testing::{Fault, FileCall};

use super::*;

const EMFILE: i32 = 24;

async fn increment(plane: &Plane) -> kv::Answer {
    plane.submit(Operation { key: "key".into(), action: Action::Add(1) }).wait().await
}

/// Returns a node whose only key is in a closed file.
async fn with_closed_file() -> (Arc<Plane>, FaultyFileSystem) {
    let disk = FaultyFileSystem::new();
    let plane = alone_on(&disk, &Stopping::after(u64::MAX, 0));
    assert_eq!(increment(&plane).await, sum(1));
    plane.engine().merge().unwrap();
    (plane, disk)
}

#[tokio::test]
async fn lack_of_descriptors_is_no_damage_and_nothing_is_given_up_for_it() {
    let (plane, disk) = with_closed_file().await;
    let record = (partition_of(b"key"), position_of(b"key"), plane.engine().entries_of(b"key")[0].version);
    disk.inject(Fault { errno: EMFILE, ..Fault::io_error(FileCall::Open, 0).lasting() });
    assert_eq!(plane.healer.remove_damaged(node(1), &[record]).await, 0);
    for answer in [plane.submit(read()).wait().await, increment(&plane).await] {
        assert!(matches!(&answer, Err(Failure::Refused(text)) if text.contains("ulimit")), "{answer:?}");
    }
    assert_eq!(plane.healer.stats().missing_records, 0);
    disk.clear_faults();
    assert_eq!(increment(&plane).await, sum(2));
}

#[tokio::test]
async fn whole_record_is_not_given_up_because_it_cannot_be_written_again() {
    let (plane, disk) = with_closed_file().await;
    let record = (partition_of(b"key"), position_of(b"key"), plane.engine().entries_of(b"key")[0].version);
    disk.inject(Fault::disk_full(FileCall::Write, 0));
    assert_eq!(plane.healer.remove_damaged(node(1), &[record]).await, 0);
    assert_eq!(disk.clear_faults(), 1);
    assert_eq!(plane.engine().read(b"key").unwrap().unwrap().value.unwrap(), "1");
}

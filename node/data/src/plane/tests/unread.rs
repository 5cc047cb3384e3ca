//! Whole records that cannot be read or restored at once: they are cold, or descriptors or space lack.

use caskade_engine::replicated::position_of;
use caskade_engine::testing::{Fault, FileCall};

use super::*;
use crate::message::Answer;

const EMFILE: i32 = 24;

async fn increment(plane: &Plane) -> caskade_kv::Answer {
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

#[tokio::test]
async fn node_without_descriptors_does_not_deny_its_record_to_a_peer() {
    let (plane, disk) = with_closed_file().await;
    let version = plane.engine().entries_of(b"key")[0].version;
    let fetch = || plane.healer.fetch_answer(partition_of(b"key"), position_of(b"key"), version);
    disk.inject(Fault { errno: EMFILE, ..Fault::io_error(FileCall::Open, 0).lasting() });
    assert!(matches!(fetch(), Answer::Failed(Failure::Refused(_))));
    disk.clear_faults();
    assert!(matches!(fetch(), Answer::Record(Some(_))));
}

#[tokio::test]
async fn stale_read_of_a_cold_record_does_not_block_its_thread() {
    let (plane, disk) = with_closed_file().await;
    let current = plane.submit(read()).wait().await;
    plane.lease().end();
    disk.evict();
    let ticket = plane.submit_stale(read());
    assert!(matches!(ticket, Ticket::Waiting { ordered: false, .. }));
    assert_eq!(ticket.wait().await, current);
}

#[tokio::test]
async fn stale_read_of_a_cold_record_is_answered_beyond_the_limit_of_waiting_requests() {
    let (plane, disk) = with_closed_file().await;
    let current = plane.submit(read()).wait().await;
    plane.lease().end();
    disk.evict();
    let _waiting = Vec::from_iter(std::iter::from_fn(|| plane.shared.in_flight.begin_waiting(0)));
    assert_eq!(plane.submit_stale(read()).wait().await, current);
}

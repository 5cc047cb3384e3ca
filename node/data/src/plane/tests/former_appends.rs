//! A new primary whose disk still appends records that it received in its former role.

use caskade_base::exchange;
use caskade_base::id::Term;
use caskade_kv::Effect;

use super::*;
use crate::partition::record;

/// Makes the node the primary of a new term while an append is pending. Returns the partition and the term.
fn begin_term(plane: &Plane) -> (Partition, Term) {
    let (partition, mut state) = (partition_of(b"key"), founded());
    plane.cells.cell(partition).storing.fetch_add(1, Ordering::AcqRel);
    state.epoch += 1;
    let entry = Arc::make_mut(&mut state.partitions[usize::from(partition)]);
    entry.term += 1;
    let term = entry.term;
    plane.follow(Arc::new(state), 1);
    assert!(!plane.cells.serves(partition));
    (partition, term)
}

#[tokio::test]
async fn primary_serves_when_its_own_append_ends_last() {
    let plane = alone(u64::MAX, 0);
    let (partition, term) = begin_term(&plane);
    // The log begins only at the end of the batch.
    exchange::batch(|| {
        let records = vec![record("key".into(), Effect::Remove)];
        plane.cells.with_primary(partition, term, |primary| primary.order(records, 0, None, None)).unwrap();
        plane.cells.complete(partition, Completion::Transferred);
        assert!(!plane.cells.serves(partition));
    });
    // The log reports in order, so that append has ended when a later one is answered.
    let later = Operation { key: "other".into(), action: Action::Add(1) };
    plane.submit(later).wait().await.unwrap();
    assert!(plane.cells.serves(partition));
}

#[tokio::test(start_paused = true)]
async fn no_copy_begins_before_the_former_appends_have_ended() {
    let plane = alone(u64::MAX, 0);
    let ((partition, term), mut sent) = (begin_term(&plane), Default::default());
    let mut copy = std::pin::pin!(plane.reconciler.catch_up(partition, term, node(2), &mut sent));
    let limit = Duration::from_secs(1);
    assert!(tokio::time::timeout(limit, &mut copy).await.is_err(), "the copy did not wait");
    plane.cells.complete(partition, Completion::Transferred);
    assert!(tokio::time::timeout(limit, &mut copy).await.is_ok(), "the copy still waits");
}

//! Tests of a snapshot's transfer in chunks.

use super::node;
use crate::topology::chunks::{Assembly, CHUNK_BYTES, Chunk};
use crate::topology::types::{Snapshot, SnapshotMeta, Vote};

fn snapshot(bytes: usize, step: usize) -> Snapshot {
    Snapshot {
        meta: SnapshotMeta::default(),
        snapshot: (0..bytes).map(|at| (at * step % 251) as u8).collect(),
    }
}

fn chunk(snapshot: &Snapshot, number: usize) -> Chunk {
    Chunk::split(Vote::new_committed(1, node(1)), snapshot).nth(number).unwrap()
}

#[test]
fn only_the_last_chunk_completes_a_snapshot_also_after_repetitions() {
    for (bytes, order) in [(1, &[0][..]), (2 * CHUNK_BYTES, &[0, 1]), (2 * CHUNK_BYTES + 1, &[0, 0, 1, 1, 2])]
    {
        let sent = snapshot(bytes, 1);
        let mut assembly = Assembly::default();
        let mut added =
            Vec::from_iter(order.iter().map(|number| assembly.add(chunk(&sent, *number)).unwrap()));
        assert!(added.pop().flatten().unwrap().snapshot == sent.snapshot, "{bytes} bytes");
        assert!(added.iter().all(Option::is_none));
    }
}

#[test]
fn chunk_after_a_gap_or_of_another_snapshot_is_refused_and_a_new_transfer_succeeds() {
    let first = snapshot(3 * CHUNK_BYTES, 1);
    let second = snapshot(CHUNK_BYTES + 1, 2);
    let mut assembly = Assembly::default();
    assembly.add(chunk(&first, 0)).unwrap();
    assert!(assembly.add(chunk(&first, 2)).is_err());
    assembly.add(chunk(&first, 1)).unwrap();
    assert!(assembly.add(chunk(&second, 1)).is_err());
    assembly.add(chunk(&second, 0)).unwrap();
    assert!(assembly.add(chunk(&second, 1)).unwrap().unwrap().snapshot == second.snapshot);
}

//! The history of a partition whose nodes all start from copies of their directories.

use caskade_cluster::state::samples::announcement;
use caskade_cluster::state::started::Started;
use caskade_cluster::state::{Announcement, Change, PrimaryRef, ReplicaRef, Verdict};
use caskade_engine::history::HistoryLimits;

use super::*;

fn apply(state: &mut ClusterState, change: Change) {
    assert_eq!(state.apply(&[change]), [Verdict::Applied]);
}

fn register(number: u8, incarnation: u64) -> Change {
    Change::Register(Announcement { protocol: 2, ..announcement(number, incarnation) })
}

/// Returns a state in which the nodes 1 and 2 run for the second time, and have partition 0 in-sync.
fn pair() -> ClusterState {
    let mut state = founded();
    for change in [register(1, 2), Change::RaiseProtocol(2), register(2, 2)] {
        apply(&mut state, change);
    }
    let flip = Change::CaughtUp {
        primary: PrimaryRef { partition: 0, term: state.partitions[0].term, incarnation: 2 },
        replica: ReplicaRef { node: node(2), incarnation: 2, syncing_since: state.epoch },
        source_digest: 0,
        target_digest: 0,
        sent_keys: 0,
        sent_bytes: 0,
        collected: 0,
    };
    apply(&mut state, flip);
    state
}

/// Returns the states of a restart. The first step of a node registers it, and its second one reports a copy.
fn restart(steps: [u8; 4]) -> Vec<Arc<ClusterState>> {
    let mut state = pair();
    Vec::from_iter(steps.iter().enumerate().map(|(index, number)| {
        let node = node(*number);
        let copy = Started { node, incarnation: 3, run: 1, found: None, saved: 1, is_copy: true, lost: None };
        let is_registered = steps[..index].contains(number);
        apply(&mut state, if is_registered { Change::Started(copy) } else { register(*number, 3) });
        Arc::new(state.clone())
    }))
}

#[tokio::test]
async fn primary_keeps_the_history_in_any_order_of_starts_and_whichever_states_it_skips() {
    for steps in [[1, 1, 2, 2], [1, 2, 1, 2], [1, 2, 2, 1], [2, 2, 1, 1], [2, 1, 2, 1], [2, 1, 1, 2]] {
        let states = restart(steps);
        let primary = if states[3].primary(0) == Some(node(1)) { 1 } else { 2 };
        for skipped in 0..states.len() {
            let machine = Stopping::after(u64::MAX, 1000);
            let plane = plane_of(primary, Arc::new(Nobody), &FaultyFileSystem::new(), &machine);
            plane.time().with_clock(|clock, monotonic_ms| clock.lead(monotonic_ms, 0));
            plane.look_back.set_limits(HistoryLimits { keep_ms: 60_000, bytes_max: 1 << 20 });
            plane.follow(Arc::new(pair()), 2);
            let since_ms = plane.look_back.complete_since_ms(0).unwrap();

            machine.readings_left.store(0, Ordering::SeqCst);
            plane.follow(Arc::new(pair()), 3);
            states[skipped..].iter().for_each(|state| plane.follow(Arc::clone(state), 3));
            let after = plane.look_back.complete_since_ms(0);
            assert_eq!(after, Some(since_ms), "{steps:?}, without the first {skipped} states");
        }
    }
}

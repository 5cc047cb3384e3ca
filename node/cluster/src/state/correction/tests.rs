//! Tests which wall clocks correct the time that clients see.

use super::super::events::between;
use super::super::samples::{after, cluster_of};
use super::*;

const HOURS_2: i64 = 7_200_000;

fn upgraded(members: u8) -> ClusterState {
    ClusterState { protocol_version: 7, ..cluster_of(members) }
}

#[test]
fn only_a_majority_of_all_members_that_agrees_corrects_the_time() {
    let cases: [(u8, &[i64], Option<i64>); 10] = [
        (1, &[HOURS_2 + 499], Some(HOURS_2)),
        (1, &[-HOURS_2 - 501], Some(-HOURS_2 - 1_000)),
        (1, &[1_000], None),
        (2, &[0, HOURS_2], None),
        (2, &[HOURS_2], None),
        (3, &[0, HOURS_2, 20], None),
        (3, &[HOURS_2, 0, HOURS_2 - 900], Some(HOURS_2)),
        (3, &[HOURS_2, 0, 2 * HOURS_2], None),
        (3, &[i64::MIN, i64::MAX], None),
        (4, &[HOURS_2, HOURS_2, 0, 0], None),
    ];
    for (members, offsets_ms, due_ms) in cases {
        assert_eq!(upgraded(members).correction_due_ms(offsets_ms.to_vec()), due_ms, "{offsets_ms:?}");
    }
}

#[test]
fn cluster_with_nodes_of_the_last_release_gets_no_correction() {
    let state = ClusterState { protocol_version: 6, ..cluster_of(1) };
    assert_eq!(state.correction_due_ms(vec![HOURS_2]), None);
}

#[test]
fn committed_correction_is_reported_and_ends_when_the_clocks_return() {
    let before = upgraded(1);
    let state = after(&before, [before.correction_to(-HOURS_2)]);
    assert_eq!((state.correction_ms(), state.correction_due_ms(vec![300 - HOURS_2])), (-HOURS_2, None));
    assert_eq!(state.correction_due_ms(vec![300]), Some(0));
    assert!(between(&before, &state, 0)[0].message.contains("back by 2 h"));
}

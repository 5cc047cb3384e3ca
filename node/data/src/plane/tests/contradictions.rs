//! The records that a replica rejects, because it has their version (rule R1).

use caskade_engine::Record;

use super::*;
use crate::partition::{reversal_version, version};

#[tokio::test]
async fn only_reversals_of_different_keys_may_share_a_version() {
    let record = |key: &'static str, version, value: &'static str| Record {
        key: key.into(),
        version,
        expiry_ms: 0,
        user_flags: 0,
        value: Some(value.into()),
    };
    let plane = alone(u64::MAX, 0);
    let reversal = reversal_version(5, b"{tag}a");
    let write = version(5, 1);
    plane.engine().apply(vec![record("{tag}a", reversal, "x"), record("{tag}b", write, "x")]).unwrap();
    let twin = record("{tag}c", reversal, "y");
    assert!(!plane.cells.contradicts(&[twin.clone(), record("{tag}a", reversal, "x")]));
    assert!(plane.cells.contradicts(&[twin.clone(), record("{tag}a", reversal, "y")]));
    assert!(plane.cells.contradicts(&[twin, record("{tag}d", write, "x")]));
}

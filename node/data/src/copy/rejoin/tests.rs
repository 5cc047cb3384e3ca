//! Tests of the counts of a merge.

use caskade_engine::spaces::receipt_key;

use super::*;

#[test]
fn only_keys_of_clients_are_counted_and_named() {
    let mut merged = Rejoined::default();
    for key in [&receipt_key(7, b"lane")[..], &journal_key(7), b"key"] {
        for verdict in
            [MergeVerdict::Write, MergeVerdict::Leave, MergeVerdict::Conflict, MergeVerdict::Incomplete]
        {
            for has_value in [true, false] {
                merged.count(NodeId::from_bytes([1; 32]), verdict, key, has_value);
            }
        }
    }
    assert_eq!((merged.written, merged.deleted, merged.conflicts, merged.incomplete), (1, 1, 2, 2));
    assert_eq!(merged.named, ["key", "key"]);
}

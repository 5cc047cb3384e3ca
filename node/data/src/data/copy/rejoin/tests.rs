//! Tests of the verdicts of a merge.

use caskade_engine::spaces::receipt_key;

use super::*;

const SEEN: OlderGeneration = OlderGeneration { first_term: 100, seen: Some(0x0500_0000_0009) };

fn record(term: u32, sequence: u64, value: Option<&'static str>) -> Record {
    Record {
        key: Bytes::from_static(b"key"),
        version: version(term, sequence),
        expiry_ms: 0,
        user_flags: 0,
        value: value.map(|value| Bytes::from_static(value.as_bytes())),
    }
}

fn mine(position: u64, version: u64) -> InventoryEntry {
    InventoryEntry { position, version, tombstone: false }
}

#[test]
fn only_records_that_the_base_never_saw_are_examined() {
    let (seen, later, new) = (version(5, 9), version(5, 10), version(100, 1));
    assert_eq!(SEEN.seen, Some(seen));
    let here = [mine(1, seen), mine(2, seen), mine(3, new), mine(4, later)];
    let theirs = [
        (1, seen, false),
        (2, later, false),
        (3, later, true),
        (4, later, false),
        (5, later, false),
        (6, seen, false),
        (7, new, false),
    ];
    assert_eq!(
        unseen(&here, &theirs, &SEEN),
        [2, 3, 5],
        "a record that is absent here was deleted here, if the base had seen it"
    );
    let unknown = OlderGeneration { seen: None, ..SEEN };
    assert_eq!(unseen(&here, &theirs, &unknown), [2, 5, 6]);
}

#[test]
fn write_of_the_lost_side_is_ordered_again_if_the_key_did_not_change_since() {
    let theirs = record(5, 10, Some("theirs"));
    assert_eq!(verdict(None, &theirs, &SEEN), Verdict::Write);
    assert_eq!(verdict(Some(&record(5, 3, Some("old"))), &theirs, &SEEN), Verdict::Write);
    let deletion = record(5, 10, None);
    assert_eq!(verdict(Some(&record(5, 3, Some("old"))), &deletion, &SEEN), Verdict::Write);
    assert_eq!(verdict(None, &deletion, &SEEN), Verdict::Leave, "the key is absent");
}

#[test]
fn key_changed_on_both_sides_keeps_the_present_generation_s_state() {
    let theirs = record(5, 10, Some("theirs"));
    assert_eq!(verdict(Some(&record(100, 1, Some("mine"))), &theirs, &SEEN), Verdict::Conflict);
    assert_eq!(
        verdict(Some(&record(100, 1, None)), &theirs, &SEEN),
        Verdict::Conflict,
        "deleted stays deleted"
    );
    assert_eq!(verdict(Some(&record(100, 1, Some("theirs"))), &theirs, &SEEN), Verdict::Leave);
}

#[test]
fn only_keys_of_clients_are_counted_and_named() {
    let mut merged = Rejoined::default();
    for key in [&receipt_key(7, b"lane")[..], &journal_key(7), b"key"] {
        for verdict in [Verdict::Write, Verdict::Leave, Verdict::Conflict, Verdict::Incomplete] {
            for has_value in [true, false] {
                merged.count(NodeId::from_bytes([1; 32]), verdict, key, has_value);
            }
        }
    }
    assert_eq!((merged.written, merged.deleted, merged.conflicts, merged.incomplete), (1, 1, 2, 2));
    assert_eq!(merged.named, ["key", "key"]);
}

#[test]
fn record_that_the_base_had_seen_is_never_restored() {
    assert_eq!(verdict(None, &record(5, 9, Some("deleted since")), &SEEN), Verdict::Leave);
    let unknown = OlderGeneration { seen: None, ..SEEN };
    assert_eq!(verdict(Some(&record(6, 1, None)), &record(5, 10, Some("old")), &unknown), Verdict::Leave);
    assert_eq!(verdict(Some(&record(100, 1, None)), &record(5, 10, Some("old")), &unknown), Verdict::Leave);
}

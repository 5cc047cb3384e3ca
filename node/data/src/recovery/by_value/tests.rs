//! Tests of the verdicts of a merge.

use bytes::Bytes;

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

fn mine(position: u64, version: u64) -> ListedRecord {
    ListedRecord { position: KeyPosition(position), version: RecordVersion(version) }
}

fn unseen(here: &[ListedRecord], theirs: &[(u64, u64, bool)], unmerged: &OlderGeneration) -> Vec<u64> {
    let theirs = Vec::from_iter(theirs.iter().map(|it| mine(it.0, it.1)));
    MergeRule { unmerged: *unmerged, common: None }.unseen(here, &theirs).iter().map(|it| it.0).collect()
}

fn verdict(current: Option<&Record>, theirs: &Record, unmerged: &OlderGeneration) -> MergeVerdict {
    MergeRule { unmerged: *unmerged, common: None }.judge(&LocalKey::new(current.cloned(), None), theirs)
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
    assert_eq!(verdict(None, &theirs, &SEEN), MergeVerdict::Write);
    assert_eq!(verdict(Some(&record(5, 3, Some("old"))), &theirs, &SEEN), MergeVerdict::Write);
    let deletion = record(5, 10, None);
    assert_eq!(verdict(Some(&record(5, 3, Some("old"))), &deletion, &SEEN), MergeVerdict::Write);
    assert_eq!(verdict(None, &deletion, &SEEN), MergeVerdict::Leave, "the key is absent");
}

#[test]
fn key_changed_on_both_sides_keeps_the_present_generation_s_state() {
    let theirs = record(5, 10, Some("theirs"));
    assert_eq!(verdict(Some(&record(100, 1, Some("mine"))), &theirs, &SEEN), MergeVerdict::Conflict);
    assert_eq!(
        verdict(Some(&record(100, 1, None)), &theirs, &SEEN),
        MergeVerdict::Conflict,
        "deleted stays deleted"
    );
    assert_eq!(verdict(Some(&record(100, 1, Some("theirs"))), &theirs, &SEEN), MergeVerdict::Leave);
}

#[test]
fn record_that_the_base_had_seen_is_never_restored() {
    assert_eq!(verdict(None, &record(5, 9, Some("deleted since")), &SEEN), MergeVerdict::Leave);
    let unknown = OlderGeneration { seen: None, ..SEEN };
    assert_eq!(
        verdict(Some(&record(6, 1, None)), &record(5, 10, Some("old")), &unknown),
        MergeVerdict::Leave
    );
    assert_eq!(
        verdict(Some(&record(100, 1, None)), &record(5, 10, Some("old")), &unknown),
        MergeVerdict::Leave
    );
}

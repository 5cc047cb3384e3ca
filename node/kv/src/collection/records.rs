//! Support for readers of stored records that meet collections and databases.

use caskade_engine::spaces::{Space, is_alarm, is_internal, space_of};
use caskade_engine::{ContentSum, HEAD, Record};

use super::Head;

/// Returns whether a record is a head, is a part of a collection, or has a key of another database than 0.
/// A reader that knows only strings would take it for one, or leave it out.
pub fn needs_types(record: &Record) -> bool {
    record.value.is_some()
        && match space_of(&record.key) {
            Space::Keys(0) => record.user_flags & HEAD != 0,
            Space::Other => is_alarm(&record.key),
            _ => true,
        }
}

/// Adds the content of a client's key to a sum; ignores other records. A head counts without its tree id and
/// page numbering, so all copies of a collection have one sum. Its checksums cover the pages.
pub fn add_content(sum: &mut ContentSum, record: &Record, now_ms: u64) {
    if is_internal(&record.key) {
        return;
    }
    match record.value.as_ref().filter(|_| record.user_flags & HEAD != 0).and_then(Head::decode) {
        Some(head) => {
            let value = Some(Head { paging: None, ..head }.encode());
            sum.add(&Record { value, ..record.clone() }, now_ms);
        }
        None => sum.add(record, now_ms),
    }
}

#[cfg(test)]
mod tests {
    use caskade_engine::slots::reserved_key;
    use caskade_engine::spaces::{Placement, alarm_key, anchor_key, page_key, stored_key};

    use super::super::{Kind, Paging};
    use super::*;

    fn record(key: &[u8], user_flags: u64, head: &Head) -> Record {
        Record { key: key.to_vec().into(), version: 1, expiry_ms: 0, user_flags, value: Some(head.encode()) }
    }

    #[test]
    fn only_strings_of_database_0_journals_and_tombstones_need_no_types() {
        let needs = |key: &[u8], flags| needs_types(&record(key, flags, &Head::default()));
        assert!(!needs(b"k", 7) && !needs(&reserved_key(3, "transactions"), 0));
        assert!(needs(b"k", Kind::Set.flags()));
        for key in
            [page_key(3, 1, 0), anchor_key(3, 1), alarm_key(b"k"), stored_key(1, Placement::Spread, b"")]
        {
            assert!(needs(&key, 0));
            assert!(!needs_types(&Record { value: None, ..record(&key, 0, &Head::default()) }));
        }
    }

    #[test]
    fn sum_of_a_collection_depends_on_its_content_and_not_on_its_tree_id() {
        let sum = |key: &[u8], id, alarm_ms| {
            let head = Head { alarm_ms, paging: Some(Paging::new(id)), ..Head::default() };
            let mut sum = ContentSum::default();
            add_content(&mut sum, &record(key, Kind::Hash.flags(), &head), 0);
            sum
        };
        assert_eq!(sum(b"k", 1, 5), sum(b"k", 2, 5));
        assert_ne!(sum(b"k", 1, 5), sum(b"k", 1, 6));
        assert_eq!(sum(&page_key(3, 1, 0), 1, 5), ContentSum::default());
    }
}

//! Tests of tables whose entries arrive or leave in the order of their positions.

use super::*;

const ENTRIES: u64 = 50_000;

fn ascending() -> Vec<Entry> {
    let at = Location { file: 1, offset: 0, len: 40 };
    let position = |number: u64| xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes());
    let mut entries: Vec<Entry> =
        (0..ENTRIES).map(|number| Entry::new(position(number), number, at, false)).collect();
    entries.sort_by_key(|entry| entry.position);
    entries
}

/// Returns the entries of each step of this many slots.
fn steps(table: &Table, slots: usize) -> Vec<Vec<Entry>> {
    let (mut steps, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next {
        next = table.end_of_step(from, slots);
        steps.push(table.between(from, next).copied().collect());
    }
    steps
}

#[test]
fn entries_of_one_long_run_are_found_and_listed_in_bounded_steps() {
    let (mut table, all) = (Table::default(), ascending());
    let (first, later) = all.split_at(all.len() / 4);
    first.iter().for_each(|entry| table.insert(*entry));
    assert!(table.displacement() > 10 * BLOCK_SLOTS);
    assert!(first.iter().all(|entry| table.at(entry.position).eq([entry])));
    assert!(later.iter().all(|entry| table.at(entry.position).next().is_none()));
    let steps = steps(&table, 500);
    assert!(steps.iter().all(|step| step.len() <= 500));
    assert_eq!(steps.concat(), first);
}

#[test]
fn removals_in_the_order_of_positions_never_crowd_the_table() {
    let all = ascending();
    let mut table = Table::from_sorted(&all);
    for (removed, entry) in all.iter().enumerate() {
        if removed % 2_000 == 0 {
            assert!(table.displacement() <= DISPLACEMENT_MAX, "after {removed} removals");
            assert_eq!(steps(&table, 500).concat(), all[removed..]);
        }
        assert!(table.remove(entry));
    }
    assert_eq!(table.allocated_bytes(), 0);
}

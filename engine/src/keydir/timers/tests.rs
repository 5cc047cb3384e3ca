//! The timers against a model, and their cost in blocks and bytes.

use super::*;

/// Returns a number that looks random (SplitMix64).
fn mix(number: u64) -> u64 {
    let mixed = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Returns the timers that a whole search shows, in its order, and the number of its steps.
fn search(timers: &mut Timers, until_ms: u64, limit: usize) -> (Vec<Timer>, usize) {
    let mut found = Vec::new();
    let mut steps = 0;
    let mut next = Some(DueCursor::default());
    while let Some(from) = next {
        next = timers.step(until_ms, from, limit, |timer| found.push(*timer));
        steps += 1;
    }
    (found, steps)
}

fn check_invariants(timers: &Timers) {
    let noted = timers.blocks.iter().map(|(start, block)| (block.earliest_ms, *start));
    assert_eq!(BTreeSet::from_iter(noted), timers.by_time);
    assert!(timers.blocks.keys().next().is_none_or(|start| *start == 0));
    for (start, block) in &timers.blocks {
        let least = if *start == 0 { 0 } else { BLOCK_TIMERS_MIN };
        assert!((least..=BLOCK_TIMERS_MAX).contains(&block.timers.len()));
        assert!(block.timers.capacity() <= block.timers.len() + 2 * GROWTH);
        assert!(block.earliest_ms <= earliest_of(&block.timers, 0));
        assert!(block.timers.iter().all(|timer| timers.has(timer.position)));
    }
    let all = timers.blocks.values().flat_map(|block| &block.timers);
    assert!(all.clone().is_sorted_by(|a, b| a.position < b.position));
    assert_eq!(all.filter(|timer| timer.due_ms == UNDATED).count(), timers.undated());
}

/// Dates the timers as the keydir does, and compares a search with the expiries by position and key.
fn check(timers: &mut Timers, model: &BTreeMap<(u64, u64), u64>, until_ms: u64) {
    check_invariants(timers);
    let earliest_at = |position| *model.range((position, 0)..=(position, 1)).map(|it| it.1).min().unwrap();
    while timers.undated() > 0 {
        timers.next_undated(10).into_iter().for_each(|position| timers.date(position, earliest_at(position)));
    }
    let mut wanted: Vec<Timer> =
        model.keys().map(|&(position, _)| Timer { position, due_ms: earliest_at(position) }).collect();
    wanted.dedup();
    assert_eq!(timers.blocks.values().map(|block| block.timers.len()).sum::<usize>(), wanted.len());
    wanted.retain(|timer| timer.due_ms <= until_ms);
    let (mut found, _) = search(timers, until_ms, 50);
    assert_eq!(earliest_of(&found[..found.len().min(BLOCK_TIMERS_MAX)], 0), earliest_of(&wanted, 0));
    found.sort_by_key(|timer| timer.position);
    assert_eq!(found, wanted);
}

#[test]
fn search_finds_what_a_model_finds_while_keys_come_are_renewed_and_go() {
    let mut timers = Timers::default();
    let mut model = BTreeMap::new();
    for step in 0..120_000_u64 {
        let draw = |which: u64, bound: u64| mix(step * 8 + which) % bound;
        let number = draw(0, 3000);
        let position = [0, u64::MAX].get(number as usize).copied().unwrap_or(mix(number));
        // A few positions have two keys. The number of keys rises and falls.
        let key = (position, if number < 50 { draw(1, 2) } else { 0 });
        let removes = draw(2, 20) < if (step / 15_000).is_multiple_of(2) { 2 } else { 19 };
        let expiry_ms = (!removes).then(|| 1 + draw(3, 1000));
        let former = match expiry_ms {
            Some(expiry_ms) => model.insert(key, expiry_ms),
            None => model.remove(&key),
        };
        if former.or(expiry_ms).is_some() {
            timers.change(position, former.is_some(), expiry_ms.map(|ms| ms * draw(4, 20).min(1)));
        }
        if step.is_multiple_of(1000) {
            check(&mut timers, &model, draw(5, 1200));
        }
    }
    model.keys().for_each(|(position, _)| timers.change(*position, true, None));
    assert!(timers.blocks.is_empty() && timers.by_time.is_empty() && timers.shared.is_empty());
}

#[test]
fn keys_that_are_not_due_cost_no_steps_and_renewals_no_memory() {
    const KEYS: u64 = 100_000;
    let mut timers = Timers::default();
    for round in 0..3 {
        (0..KEYS).for_each(|key| timers.change(mix(key), round > 0, Some(1000 * (round + 1))));
    }
    let block_bytes = |block: &Block| block.timers.capacity() * size_of::<Timer>() + 2 * size_of::<Block>();
    assert!(timers.blocks.values().map(block_bytes).sum::<usize>() < 19 * KEYS as usize);
    // The first search corrects the times of the renewed blocks.
    assert_eq!(search(&mut timers, 2999, 50).0, []);
    (KEYS..KEYS + 20).for_each(|key| timers.change(mix(key), false, Some(5)));
    assert!(timers.by_time.range(..(3000, 0)).count() <= 20);
    let (found, steps) = search(&mut timers, 2999, 50);
    assert_eq!((found.len(), steps), (20, 1));
}

#[test]
fn latest_expiry_is_not_taken_for_an_unknown_one() {
    let mut timers = Timers::default();
    timers.change(1, false, Some(u64::MAX));
    timers.change(2, false, Some(0));
    assert_eq!(timers.next_undated(10), [2]);
    assert_eq!(search(&mut timers, u64::MAX, 10).0, [Timer { position: 1, due_ms: u64::MAX - 1 }]);
}

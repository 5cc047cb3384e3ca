//! Compares replies whose order, choice or times are the server's own.

use std::collections::{BTreeMap, BTreeSet};

use super::compare::near;
use super::reply::Reply;
use super::sequence::is_one_of;
use super::wire::Words;

/// Names in XINFO whose values are times.
const TIMES: [&[u8]; 4] = [b"idle", b"inactive", b"seen-time", b"active-time"];
/// Beginnings of the names in XINFO that describe Redis's memory, or that Redis 8 has added.
const OWN_NAMES: [&[u8]; 5] = [b"radix-tree-", b"idmp-", b"pids-", b"iids-", b"nacked-"];
/// Lowest number that is taken for a time since 1970.
const UNIX_MS_MIN: i64 = 1_000_000_000_000;

/// Returns the elements of a reply in sorted groups of `width`.
fn groups(reply: &Reply, width: usize) -> Option<Vec<&[Reply]>> {
    let mut groups: Vec<_> = reply.elements()?.chunks(width).collect();
    groups.sort();
    Some(groups)
}

/// Returns whether two arrays have the same groups of `width` elements, in any order.
pub(super) fn same_groups(theirs: &Reply, ours: &Reply, width: usize) -> bool {
    theirs.same_type(ours) && groups(theirs, width).is_some_and(|theirs| Some(theirs) == groups(ours, width))
}

/// Compares two pages of a scan: their contents, if each is a whole walk.
pub(super) fn same_walk(words: &Words, theirs: &Reply, ours: &Reply) -> bool {
    let (Some([their_cursor, theirs]), Some([our_cursor, ours])) = (theirs.elements(), ours.elements())
    else {
        return false;
    };
    let has = |wanted: &[u8]| words.iter().skip(3).any(|word| word.eq_ignore_ascii_case(wanted));
    let width = 1 + usize::from(is_one_of(words, &["HSCAN", "ZSCAN"]) && !has(b"NOVALUES"));
    let (start, end) =
        (words.get(if is_one_of(words, &["SCAN"]) { 1 } else { 2 }), Reply::Bulk(b"0".to_vec()));
    let is_whole = start.is_some_and(|start| start == b"0") && [their_cursor, our_cursor] == [&end; 2];
    their_cursor.same_type(our_cursor)
        && match (is_whole, is_one_of(words, &["ZSCAN"])) {
            (true, true) => same_groups(&with_plain_scores(theirs), &with_plain_scores(ours), width),
            (true, false) => same_groups(theirs, ours, width),
            (false, _) => theirs.same_type(ours),
        }
}

/// Returns a page of ZSCAN with one text for each number. Redis's digits depend on the set's encoding.
fn with_plain_scores(page: &Reply) -> Reply {
    let mut page = page.clone();
    if let Reply::Many(_, elements) = &mut page {
        for score in elements.iter_mut().skip(1).step_by(2) {
            if let Reply::Bulk(text) = score
                && let Ok(number) = String::from_utf8_lossy(text).parse::<f64>()
            {
                *text = format!("{number:e}").into_bytes();
            }
        }
    }
    page
}

/// Returns whether two replies have the same types and lengths.
pub(super) fn same_shape(theirs: &Reply, ours: &Reply) -> bool {
    let (their_parts, our_parts) =
        (theirs.elements().unwrap_or_default(), ours.elements().unwrap_or_default());
    theirs.same_type(ours)
        && their_parts.len() == our_parts.len()
        && their_parts.iter().zip(our_parts).all(|(theirs, ours)| same_shape(theirs, ours))
}

/// Returns the texts and numbers of a reply, without its arrays.
pub(super) fn leaves(reply: &Reply) -> Vec<&Reply> {
    reply.elements().map_or_else(|| vec![reply], |elements| elements.iter().flat_map(leaves).collect())
}

/// Returns whether the reply to `COMMAND key [count [WITHVALUES]]` has only elements of the reply with all of
/// them, and repeats one only if the count is negative.
pub(super) fn is_sample(words: &Words, sample: &Reply, all: &Reply) -> bool {
    let (width, sample, all) = (if words.len() > 3 { 2 } else { 1 }, leaves(sample), leaves(all));
    let distinct: BTreeSet<_> = sample.chunks(width).collect();
    let may_repeat = words.get(2).is_some_and(|count| count.starts_with(b"-"));
    distinct.is_subset(&all.chunks(width).collect()) && (may_repeat || distinct.len() * width == sample.len())
}

/// Returns the values of a description of XINFO by their names; `None` for any other reply.
fn by_name(elements: &[Reply]) -> Option<BTreeMap<&[u8], &Reply>> {
    let (pairs, []) = elements.as_chunks() else { return None };
    let mut named = BTreeMap::new();
    for [name, value] in pairs {
        let Reply::Bulk(name) = name else { return None };
        if !OWN_NAMES.iter().any(|own| name.starts_with(own)) {
            named.insert(name.as_slice(), value);
        }
    }
    (named.contains_key(&b"name"[..]) || named.contains_key(&b"length"[..])).then_some(named)
}

/// Compares replies of XINFO and XPENDING. Their times may differ slightly.
pub(super) fn same_description(theirs: &Reply, ours: &Reply) -> bool {
    let (Some(their_parts), Some(our_parts)) = (theirs.elements(), ours.elements()) else {
        return theirs == ours || matches!(theirs, Reply::Integer(UNIX_MS_MIN..)) && near(theirs, ours);
    };
    if !theirs.same_type(ours) {
        return false;
    }
    if let (Some(theirs), Some(ours)) = (by_name(their_parts), by_name(our_parts)) {
        let fits = |((name, theirs), ours): ((&&[u8], &&Reply), &&Reply)| {
            same_description(theirs, ours) || TIMES.contains(name) && near(theirs, ours)
        };
        return theirs.keys().eq(ours.keys()) && theirs.iter().zip(ours.values()).all(fits);
    }
    // A pending entry is its id, its consumer, its idle time, and the number of its deliveries.
    let is_pending =
        matches!(their_parts, [Reply::Bulk(_), Reply::Bulk(_), Reply::Integer(_), Reply::Integer(_)]);
    their_parts.len() == our_parts.len()
        && their_parts.iter().zip(our_parts).enumerate().all(|(place, (theirs, ours))| {
            same_description(theirs, ours) || is_pending && place == 2 && near(theirs, ours)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(line: &str) -> Reply {
        let element = |word: &str| word.parse().map_or_else(|_| Reply::Bulk(word.into()), Reply::Integer);
        Reply::Many(b'*', line.split(' ').map(element).collect())
    }

    #[test]
    fn sample_has_only_present_pairs_and_repeats_them_only_for_a_negative_count() {
        let fits = |count: &str, sample: &str| {
            let words = ["HRANDFIELD", "k", count, "WITHVALUES"].map(Vec::from).to_vec();
            is_sample(&words, &texts(sample), &texts("a x b y"))
        };
        assert!(fits("2", "b y a x") && fits("-2", "a x a x"));
        assert!(!fits("2", "a x a x") && !fits("2", "a y b x") && !fits("-1", "c x"));
    }

    #[test]
    fn descriptions_may_differ_in_times_but_not_in_counts() {
        let same = |theirs, ours| same_description(&texts(theirs), &texts(ours));
        assert!(same("name a idle 3 nacked-count 0", "name a idle 9") && same("1-1 a 3 1", "1-1 a 9 1"));
        assert!(!same("name a pending 3", "name a pending 4") && !same("1-1 a 3 1", "1-1 a 3 2"));
        assert!(!same("name a idle 3", "name a"));
    }
}

//! The patch of a list: a trim to the part that stays, edits within that part, and pushes at both ends.
//!
//! Redis inserts and removes by value only. So an edit first replaces the element at its place by a random
//! *marker*. Invariant: at least one element stays, so the key never ends.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use caskade_commands::content;
use caskade_kv::Stop;

use super::commands::{Patch, Whole, require};
use super::pair::{Pair, Run, Value};
use crate::export::commands::on;

/// The trees of a list: a buffer in the head, the body, and another buffer.
const LEFT: usize = 0;
const BODY: usize = 1;
/// Work of the server for the edits within a list, in LSETs. Beyond it, pushing the elements is faster.
// docs/limits.md#following-and-standby: Push to Redis: edits within one list, of which an insertion counts 66
// | the list is rewritten, except its longest unchanged part
const LIST_EDITS_MAX: u64 = 16_384;
/// Work of a LINSERT, which compares each element on its way, in LSETs.
const INSERT_COST: u64 = 64;

/// Returns the elements of a range of ranks.
fn range<'v>(
    list: &'v Value<'_>,
    ranks: Range<u64>,
) -> impl DoubleEndedIterator<Item = Result<Bytes, Stop>> + 'v {
    let mut first = 0;
    let [left, body, right, ..] = &list.content.trees;
    let shares = [left, body, right].map(|tree| {
        let share = tree.range(ranks.start.saturating_sub(first)..ranks.end.saturating_sub(first));
        first += tree.len();
        share
    });
    shares.into_iter().flatten().map(|item| item.map(|item| item.value))
}

pub(super) fn patch(pair: &Pair<'_>, patch: &mut Patch<'_>) -> Result<(), Whole> {
    let mut runs = pair.shared(BODY)?;
    for run in &mut runs {
        run.old += pair.old.content.trees[LEFT].len();
        run.new += pair.new.content.trees[LEFT].len();
    }
    runs.sort_unstable_by_key(|run| std::cmp::Reverse(run.len));
    let longest = *runs.first().ok_or(Whole)?;
    let edits =
        keeping(pair, patch.key, &in_order(&runs)).or_else(|_| keeping(pair, patch.key, &[longest]))?;
    patch.commands.extend(edits.commands);
    Ok(())
}

/// Returns runs that have the same order in both lists, and prefers the first ones. A queue of equal elements
/// has others: it reuses the page of one end, with the same content, at its other end.
fn in_order(runs: &[Run]) -> Vec<Run> {
    let mut chosen = BTreeMap::<u64, Run>::new();
    for run in runs {
        let fits = chosen.range(..run.old).next_back().is_none_or(|(_, before)| before.new < run.new)
            && chosen.range(run.old..).next().is_none_or(|(_, after)| after.new > run.new);
        if fits {
            chosen.insert(run.old, *run);
        }
    }
    chosen.into_values().collect()
}

/// Returns the number of the equal elements with which two sequences begin.
fn common(
    old: impl Iterator<Item = Result<Bytes, Stop>>,
    new: impl Iterator<Item = Result<Bytes, Stop>>,
) -> Result<u64, Stop> {
    let mut count = 0;
    for (old, new) in old.zip(new) {
        if old? != new? {
            break;
        }
        count += 1;
    }
    Ok(count)
}

/// Returns the patch that keeps these runs, which are in the order of both lists.
fn keeping<'k>(pair: &Pair<'_>, key: &'k [u8], runs: &[Run]) -> Result<Patch<'k>, Whole> {
    let Pair { old, new } = pair;
    let first = *runs.first().ok_or(Whole)?;
    let last = *runs.last().ok_or(Whole)?;
    let before = common(range(old, 0..first.old).rev(), range(new, 0..first.new).rev())?;
    let after = common(range(old, last.old_end()..u64::MAX), range(new, last.new_end()..u64::MAX))?;
    let staying = first.old - before..last.old_end() + after;
    let mut editor = Editor::new(key, before);
    if staying != (0..content::len(&old.content)) {
        editor.patch.add(on(&["LTRIM"], key).arg(staying.start).arg(staying.end - 1))?;
    }
    for (run, next) in runs.iter().zip(runs.iter().skip(1)) {
        editor.at += run.len;
        editor.edit(pair, run.old_end()..next.old, run.new_end()..next.new)?;
    }
    let mut patch = editor.end()?;
    patch.add_texts(&on(&["LPUSH"], key), range(new, 0..first.new - before).rev())?;
    patch.add_texts(&on(&["RPUSH"], key), range(new, last.new_end() + after..u64::MAX))?;
    Ok(patch)
}

/// The edits within a list, from left to right.
struct Editor<'k> {
    patch: Patch<'k>,
    /// The index of the next element in the server's list.
    at: u64,
    /// The marker of the elements to remove, and their number.
    removal: String,
    removed: u64,
    /// The marker of the place of an insertion.
    pivot: String,
    cost: u64,
}

impl<'k> Editor<'k> {
    fn new(key: &'k [u8], at: u64) -> Self {
        let [removal, pivot] = [(); 2].map(|()| format!("caskade-{:032x}", rand::random::<u128>()));
        Self { patch: Patch::new(key), at, removal, removed: 0, pivot, cost: 0 }
    }

    /// Turns the elements between two runs into the present ones.
    fn edit(&mut self, pair: &Pair<'_>, mut old: Range<u64>, mut new: Range<u64>) -> Result<(), Whole> {
        // Each includes the first element of the next run, before which an insertion may be needed.
        let mut olds = range(&pair.old, old.start..old.end + 1);
        let mut news = range(&pair.new, new.start..new.end + 1);
        let mut former = olds.next().ok_or(Whole)??;
        let mut present = news.next().ok_or(Whole)??;
        while !old.is_empty() || !new.is_empty() {
            let surplus = (old.end - old.start).cmp(&(new.end - new.start));
            let is_equal = former == present && !old.is_empty() && !new.is_empty();
            match surplus {
                _ if is_equal => {}
                std::cmp::Ordering::Equal => self.set(&present)?,
                std::cmp::Ordering::Greater => self.remove()?,
                std::cmp::Ordering::Less => self.insert(&present, &former)?,
            }
            self.at += 1;
            if is_equal || surplus.is_ge() {
                old.start += 1;
                former = olds.next().ok_or(Whole)??;
            }
            if is_equal || surplus.is_le() {
                new.start += 1;
                present = news.next().ok_or(Whole)??;
            }
        }
        Ok(())
    }

    fn set(&mut self, value: &[u8]) -> Result<(), Whole> {
        self.cost += 1;
        require(self.cost <= LIST_EDITS_MAX)?;
        self.patch.add(on(&["LSET"], self.patch.key).arg(self.at).arg(value))
    }

    fn remove(&mut self) -> Result<(), Whole> {
        self.removed += 1;
        self.set(self.removal.clone().as_bytes())
    }

    /// Inserts a value before the next element.
    fn insert(&mut self, value: &[u8], next: &[u8]) -> Result<(), Whole> {
        self.cost += INSERT_COST;
        self.set(self.pivot.clone().as_bytes())?;
        self.patch.add(on(&["LINSERT"], self.patch.key).arg("AFTER").arg(&self.pivot).arg(next))?;
        self.set(value)
    }

    fn end(mut self) -> Result<Patch<'k>, Whole> {
        if self.removed > 0 {
            self.patch.add(on(&["LREM"], self.patch.key).arg(self.removed).arg(&self.removal))?;
        }
        Ok(self.patch)
    }
}

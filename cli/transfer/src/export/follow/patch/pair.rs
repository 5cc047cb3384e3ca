//! The former and the present value of a large key, and the subtrees that both have.
//!
//! A pointer has the checksum of all that is below it, so equal pointers lead to equal items. The comparison
//! reads only inner pages that differ.

use std::collections::BTreeMap;

use caskade_commands::content;
use caskade_engine::Record;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::page_key;
use caskade_kv::collection::{Collection, Kind, Pointer, Source};
use caskade_kv::{Stop, paged};
use redis::Cmd;

use super::commands::{Expected, OVERHEAD_BYTES, PATCH_BYTES_MAX, Whole, require};
use crate::clock::now_ms;
use crate::collections::{self, tree_id};
use crate::export::commands::on;

/// Time from now within which a field may have expired when the server counts it, in milliseconds.
const SOON_MS: u64 = 5000;

/// Returns whether two heads are of one type.
pub(super) fn are_alike(one: &Record, other: &Record) -> bool {
    one.user_flags == other.user_flags || paged::is_paged(one.user_flags) && paged::is_paged(other.user_flags)
}

/// One value of a key. Changes of its trees stay in memory.
pub(super) struct Value<'a> {
    head: &'a Record,
    pages: &'a dyn Source,
    pub(super) content: Collection<'a>,
}

/// A subtree, and the rank of its first item.
type Placed = (u64, Pointer);

fn placed(mut rank: u64, pointers: Vec<Pointer>) -> impl Iterator<Item = Placed> {
    pointers.into_iter().map(move |pointer| {
        rank += pointer.count;
        (rank - pointer.count, pointer)
    })
}

impl<'a> Value<'a> {
    pub(super) fn open(head: &'a Record, pages: &'a dyn Source) -> Result<Self, Stop> {
        // The chunks of a string are the first tree of a collection that may be empty.
        let user_flags =
            if paged::is_paged(head.user_flags) { Kind::Stream.flags() } else { head.user_flags };
        Ok(Self { head, pages, content: collections::open(&Record { user_flags, ..head.clone() }, pages)? })
    }

    /// Returns the length of a string.
    pub(super) fn string_len(&self) -> u64 {
        self.head.value.as_ref().map_or(0, paged::len)
    }

    /// Returns the command that asks a server for the length of a key, and the replies for this value.
    pub(super) fn length(&self, key: &[u8]) -> Result<(Cmd, Expected), Stop> {
        let exactly = |name: &str, len: u64| Ok((on(&[name], key), Expected::Number(len..=len)));
        let len = content::len(&self.content);
        match Kind::of(self.head.user_flags) {
            None => exactly("STRLEN", self.string_len()),
            Some(Kind::List) => exactly("LLEN", len),
            Some(Kind::Set) => exactly("SCARD", len),
            Some(Kind::SortedSet) => exactly("ZCARD", len),
            Some(Kind::Stream) => exactly("XLEN", len),
            Some(Kind::Hash) => {
                // Each side removes expired fields at its own time.
                let stored = self.content.trees[0].len();
                let due = content::fields_due_before(&self.content, now_ms() + SOON_MS)?;
                Ok((on(&["HLEN"], key), Expected::Number(stored.saturating_sub(due)..=stored)))
            }
        }
    }

    /// Replaces the subtrees of one height by their children.
    fn descend(&self, subtrees: Vec<Placed>, height: u8) -> Result<Vec<Placed>, Stop> {
        let partition = partition_of(&self.head.key);
        let id = tree_id(self.head).unwrap_or_default();
        let mut lower = Vec::new();
        for (rank, pointer) in subtrees {
            if pointer.height == height {
                let page = self.pages.page(&page_key(partition, id, pointer.number).into())?;
                let children = page.and_then(|page| pointer.children_in(&page)).ok_or(Stop::Damaged)?;
                lower.extend(placed(rank, children));
            } else {
                lower.push((rank, pointer));
            }
        }
        Ok(lower)
    }
}

/// Consecutive items that both values have: the ranks of the first one, and their number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) old: u64,
    pub(super) new: u64,
    pub(super) len: u64,
}

impl Run {
    pub(super) fn old_end(self) -> u64 {
        self.old + self.len
    }

    pub(super) fn new_end(self) -> u64 {
        self.new + self.len
    }
}

pub(super) struct Pair<'a> {
    pub(super) old: Value<'a>,
    pub(super) new: Value<'a>,
}

impl Pair<'_> {
    /// Opens both values again, without the changes of their trees.
    pub(super) fn reopened(&self) -> Result<Self, Stop> {
        Ok(Self {
            old: Value::open(self.old.head, self.old.pages)?,
            new: Value::open(self.new.head, self.new.pages)?,
        })
    }

    /// Returns the items of the subtrees that a tree has in both values, by their former ranks. The tree must
    /// be unchanged in memory.
    pub(super) fn shared(&self, tree: usize) -> Result<Vec<Run>, Stop> {
        let mut old = Vec::from_iter(placed(0, self.old.content.trees[tree].pointers()));
        let mut new = Vec::from_iter(placed(0, self.new.content.trees[tree].pointers()));
        let mut runs = Vec::new();
        loop {
            let mut by_number = BTreeMap::from_iter(old.into_iter().map(|it| (it.1.number, it)));
            new.retain(|(rank, pointer)| match by_number.get(&pointer.number) {
                Some(&(old_rank, former)) if former == *pointer => {
                    runs.push(Run { old: old_rank, new: *rank, len: pointer.count });
                    by_number.remove(&pointer.number);
                    false
                }
                _ => true,
            });
            old = by_number.into_values().collect();
            let height = old.iter().chain(&new).map(|(_, pointer)| pointer.height).max().unwrap_or(0);
            if height == 0 || old.is_empty() || new.is_empty() {
                break;
            }
            old = self.old.descend(old, height)?;
            new = self.new.descend(new, height)?;
        }
        runs.sort_unstable_by_key(|run| run.old);
        runs.dedup_by(|next, run| {
            let is_adjacent = (run.old_end(), run.new_end()) == (next.old, next.new);
            run.len += if is_adjacent { next.len } else { 0 };
            is_adjacent
        });
        Ok(runs)
    }

    /// Removes the shared subtrees of a map or a sorted tree from both values. The other items remain, so the
    /// code of their type can read them.
    pub(super) fn prune(&mut self, tree: usize) -> Result<(), Stop> {
        let mut runs = self.shared(tree)?;
        for run in runs.iter().rev() {
            self.old.content.trees[tree].remove_range(run.old..run.old_end())?;
        }
        runs.sort_unstable_by_key(|run| run.new);
        for run in runs.iter().rev() {
            self.new.content.trees[tree].remove_range(run.new..run.new_end())?;
        }
        Ok(())
    }

    /// Checks that the items of these trees fit into the memory of a patch.
    pub(super) fn check_size(&self, trees: &[usize]) -> Result<(), Whole> {
        require([&self.old, &self.new].iter().all(|value| {
            let trees = trees.iter().map(|tree| &value.content.trees[*tree]);
            trees.map(|tree| tree.bytes() + tree.len() * OVERHEAD_BYTES).sum::<u64>() <= PATCH_BYTES_MAX
        }))
    }
}

/// The items in which two values differ.
pub(super) struct Difference<K, V> {
    /// The items that are new or changed, in their present order, each after its former state.
    pub(super) written: Vec<(Option<V>, V)>,
    /// The items that only the former value has.
    pub(super) removed: BTreeMap<K, V>,
}

impl<K: Ord, V: PartialEq> Difference<K, V> {
    /// Compares the items that have the same identity.
    pub(super) fn of(
        old: impl Iterator<Item = Result<V, Stop>>,
        new: impl Iterator<Item = Result<V, Stop>>,
        identity: impl Fn(&V) -> K,
    ) -> Result<Self, Stop> {
        let mut removed: BTreeMap<K, V> =
            old.map(|item| item.map(|item| (identity(&item), item))).collect::<Result<_, _>>()?;
        let mut written = Vec::new();
        for item in new {
            let item = item?;
            let former = removed.remove(&identity(&item));
            if former.as_ref() != Some(&item) {
                written.push((former, item));
            }
        }
        Ok(Self { written, removed })
    }
}

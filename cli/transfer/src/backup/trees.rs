//! Checks that each collection of a backup has all its pages, in one reading of the records in any order.
//!
//! A restore accepts a page only if its parent names exactly it, and so does this check. Memory holds two
//! numbers for each page of one partition, and two more in its parent.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::{Space, TreeId, space_of, tree_of};
use caskade_engine::{HEAD, Record};
use caskade_kv::NewEntry;
use caskade_kv::collection::{Pointer, check_foreign};
use xxhash_rust::xxh3::xxh3_64;

use super::description::Description;
use super::records::Records;
use crate::collections::head_of;
use crate::collections::names::{Key, Keys};
use crate::output::count;

/// The number of a page, and a hash of all else that its parent knows about it.
type Mark = (u64, u64);

fn mark(&Pointer { number, checksum, height, count, bytes }: &Pointer) -> Mark {
    (number, xxh3_64([checksum, height.into(), count, bytes].map(u64::to_le_bytes).as_flattened()))
}

/// The pages of one tree id, by number.
#[derive(Default)]
struct Pages {
    marks: HashMap<u64, u64>,
    children: HashMap<u64, Vec<Mark>>,
}

impl Pages {
    /// Returns whether these pages and all below them are there. Each counts once.
    fn has_all(mut self, mut waiting: Vec<Mark>) -> bool {
        while let Some((number, mark)) = waiting.pop() {
            if self.marks.remove(&number) != Some(mark) {
                return false;
            }
            waiting.extend(self.children.remove(&number).unwrap_or_default());
        }
        true
    }
}

/// The collections of one partition.
#[derive(Default)]
struct Outline {
    pages: HashMap<TreeId, Pages>,
    /// The heads that need pages: stored key, tree id and children. Without an id, a head cannot be read.
    heads: Vec<(Bytes, Option<TreeId>, Vec<Mark>)>,
}

impl Outline {
    fn add(&mut self, record: &Record) {
        let Some(value) = &record.value else { return };
        if record.user_flags & HEAD != 0 {
            let entry = NewEntry { value: value.clone(), user_flags: record.user_flags, expiry_ms: 0 };
            let head = check_foreign(&entry).and(head_of(record));
            let pointers = head.as_ref().and_then(|head| head.pointers());
            if pointers.as_ref().is_none_or(|pointers| !pointers.is_empty()) {
                let id = pointers.as_ref().and(head).and_then(|head| Some(head.paging?.id));
                let children = pointers.iter().flatten().map(mark).collect();
                self.heads.push((Bytes::copy_from_slice(&record.key), id, children));
            }
        } else if space_of(&record.key) == Space::Pages
            && let Some((id, Some(number))) = tree_of(&record.key)
            && let Some((own, children)) = Pointer::around(number, value)
        {
            let pages = self.pages.entry(id).or_default();
            pages.marks.insert(number, mark(&own).1);
            if !children.is_empty() {
                pages.children.insert(number, children.iter().map(mark).collect());
            }
        }
    }

    /// Returns the stored keys of the collections that lack a page.
    fn broken(self) -> impl Iterator<Item = Bytes> {
        let Self { mut pages, heads } = self;
        heads.into_iter().filter_map(move |(key, id, children)| {
            let is_whole = id.and_then(|id| pages.remove(&id)).is_some_and(|pages| pages.has_all(children));
            (!is_whole).then_some(key)
        })
    }
}

/// The collections of a backup that lack a page, or have a wrong one.
#[derive(Debug, Default)]
pub(super) struct Broken {
    /// Their stored keys.
    pub(super) stored: BTreeSet<Bytes>,
    pub(super) keys: Keys,
}

impl Broken {
    /// Reads all records of a backup. Those that had expired at its time do not count: no restore writes
    /// them. Blocks.
    pub(super) fn find(records: &dyn Records, description: &Description) -> anyhow::Result<Self> {
        let mut broken = Self::default();
        for partition in all_partitions() {
            let mut outline = Outline::default();
            for page in records.pages(partition) {
                let is_present = |record: &&Record| record.is_present(description.time_ms());
                page?.iter().filter(is_present).for_each(|record| outline.add(record));
            }
            broken.stored.extend(outline.broken());
        }
        let keys = broken.stored.iter().filter_map(|stored| Key::of(&description.databases, stored));
        keys.for_each(|key| broken.keys.note(&key));
        Ok(broken)
    }

    /// Describes them; `None` if there are none.
    pub(super) fn problem(&self) -> Option<String> {
        let Keys { count: keys @ 1.., .. } = self.keys else { return None };
        Some(format!("{} collections lack a page or have a damaged one: {}", count(keys), self.keys.text()))
    }
}

#[cfg(test)]
mod tests {
    use caskade_commands::content;
    use caskade_engine::slots::{Partition, partition_of};
    use caskade_kv::collection::{Collection, Element, Kind, PAGE_BYTES_MIN};

    use super::super::records::Pages;
    use super::*;
    use crate::collections::{NoPages, stage};

    struct Listed(Vec<Record>);

    impl Records for Listed {
        fn pages(&self, partition: Partition) -> Pages<'_> {
            let records = self.0.iter().filter(|record| partition_of(&record.key) == partition);
            Box::new(std::iter::once(Ok(records.cloned().collect())))
        }
    }

    impl caskade_kv::collection::Source for Listed {
        fn page(&self, key: &Bytes) -> Result<Option<Bytes>, caskade_kv::Stop> {
            Ok(self.0.iter().find(|record| record.key == key).and_then(|record| record.value.clone()))
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn check_and_restore_reject_the_same_collections_whichever_page_is_lost_or_changed() {
        let mut list = Collection::new(&"k".into(), Kind::List, &NoPages, PAGE_BYTES_MIN);
        for number in 0..150 {
            content::add(&mut list, Element::Member(format!("element {number}").into())).unwrap();
        }
        let whole = Vec::from_iter(list.finish(|| 7).into_iter().filter_map(|(key, entry)| {
            let NewEntry { value, user_flags, expiry_ms } = entry?;
            Some(Record { key, version: 1, expiry_ms, user_flags, value: Some(value) })
        }));
        let head = whole.last().unwrap();
        let verdicts = async |records: Vec<Record>| {
            let records = Listed(records);
            let broken = Broken::find(&records, &Description::default()).unwrap();
            (broken.problem().is_none(), stage::is_whole(head, &mut &records).await.unwrap())
        };
        assert_eq!(verdicts(whole.clone()).await, (true, true));
        let pages = Vec::from_iter((0..whole.len()).filter(|at| space_of(&whole[*at].key) == Space::Pages));
        assert!(pages.len() > 20);
        for (at, other) in pages.iter().zip(pages.iter().cycle().skip(1)) {
            for value in [None, whole[*other].value.clone()] {
                let mut damaged = whole.clone();
                damaged[*at].value = value;
                assert_eq!(verdicts(damaged).await, (false, false), "record {at}");
            }
        }
    }
}

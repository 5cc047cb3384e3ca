//! **Tree**: on every in-sync copy, each page that a head reaches has its checksum and count. At rest no
//! other page lives, except those of a stage that has not ended. No store has a head under peer protocol 1.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_cluster::state::ClusterState;
use caskade_engine::replicated::Store;
use caskade_engine::slots::{Partition, partition_of};
use caskade_engine::spaces::{anchor_key, page_key, tree_of};
use caskade_engine::{Record, Version};
use caskade_kv::collection::{Anchor, Collection, Head, PAGE_BYTES, PageWalk, Source, Stage};
use caskade_kv::{NewEntry, Stop, is_head, paged};

use super::Watch;
use crate::together::in_first_database;
use crate::world::{Process, World};

/// Each look checks the trees whose heads have changed, and those of one more key.
#[derive(Default)]
pub(super) struct Trees {
    /// Number of the looks so far.
    looks: usize,
    /// Version of the head that was checked last, by the numbers of its key and its node.
    checked: BTreeMap<(usize, usize), Version>,
}

impl Watch for Trees {
    fn check(&mut self, world: &World) -> Result<(), String> {
        self.looks += 1;
        let mut copies = BTreeMap::<Partition, Vec<(usize, &Process)>>::new();
        for (index, key) in world.collections.iter().enumerate() {
            let key = &in_first_database(key);
            let (partition, has_turn) = (partition_of(key), index == self.looks % world.collections.len());
            // A flipped bit removes a record from a copy, until it is healed.
            let sound = || in_sync(world, partition).filter(|it| Some(it.0) != world.flipping).collect();
            for &(number, process) in &*copies.entry(partition).or_insert_with(sound) {
                let Some(head) = head_on(&process.engine, key)? else { continue };
                if self.checked.insert((index, number), head.version) == Some(head.version) && !has_turn {
                    continue;
                }
                reached(&process.engine, &head).map_err(|why| format!("{key:?} on node {number} {why}"))?;
            }
        }
        Ok(())
    }
}

/// Checks all trees, and that the copies of their partitions have no other page, anchor or scrap.
///
/// # Errors
/// The violation.
pub(crate) fn check_at_rest(world: &World) -> Result<(), String> {
    let partitions = world.collections.iter().map(|key| partition_of(&in_first_database(key)));
    for partition in partitions.collect::<BTreeSet<_>>() {
        for (number, process) in in_sync(world, partition) {
            let checked = check_copy(process, partition);
            checked.map_err(|why| format!("partition {partition} on node {number} at rest: {why}"))?;
        }
    }
    Ok(())
}

fn check_copy(Process { engine, node, .. }: &Process, partition: Partition) -> Result<(), String> {
    let live = engine.inventory(partition).into_iter().filter(|entry| !entry.tombstone);
    let positions: Vec<u64> = live.map(|entry| entry.position).collect();
    let mut records = engine.read_positions(partition, &positions).map_err(|error| error.to_string())?;
    records.retain(|record| record.value.is_some());
    let (mut needed, mut staged) = (BTreeSet::new(), BTreeSet::new());
    for record in &records {
        if is_head(record.user_flags) {
            needed.extend(reached(engine, record).map_err(|why| format!("{:?} {why}", record.key))?);
        } else if let Some((id, None)) = tree_of(&record.key) {
            let stage = record.value.as_ref().and_then(Stage::decode);
            staged.extend(stage.filter(|stage| stage.until_ms > node.plane.cluster_ms()).map(|_| id));
        }
    }
    let is_garbage =
        |key: &Bytes| tree_of(key).is_some_and(|(id, _)| !staged.contains(&id) && !needed.contains(key));
    match records.iter().find(|record| is_garbage(&record.key)) {
        Some(record) => Err(format!("no key needs {:?}", record.key)),
        None => Ok(()),
    }
}

/// Returns the running nodes whose copies are in-sync, by their own states and by the newest of their logs.
fn in_sync(world: &World, partition: Partition) -> impl Iterator<Item = (usize, &Process)> {
    world.nodes.iter().enumerate().filter_map(move |(number, node)| {
        let process = node.process.as_ref()?;
        let has_it =
            |state: &ClusterState| state.partition(partition).is_some_and(|it| it.is_in_sync(node.id));
        (has_it(&node.log.state()) && has_it(&process.node.plane.state())).then_some((number, process))
    })
}

fn head_on(engine: &Store, key: &[u8]) -> Result<Option<Record>, String> {
    let record = engine.read(key).map_err(|error| error.to_string())?;
    Ok(record.filter(|record| record.value.is_some() && is_head(record.user_flags)))
}

/// The pages of a store.
struct Pages<'a>(&'a Store);

impl Source for Pages<'_> {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        let record = self.0.read(key).map_err(|error| error.to_string())?;
        Ok(record.and_then(|record| record.value))
    }
}

/// Checks the collection of a head, and returns the keys of its anchor and its pages.
fn reached(engine: &Store, record: &Record) -> Result<Vec<Bytes>, String> {
    let (pages, partition) = (Pages(engine), partition_of(&record.key));
    let value = record.value.clone().unwrap_or_default();
    let head = Head::decode(&value).ok_or("is no head")?;
    let Some(id) = head.paging.as_ref().map(|paging| paging.id) else { return Ok(Vec::new()) };
    let mut keys = vec![Bytes::from(anchor_key(partition, id))];
    let anchor = pages.page(&keys[0]).ok().flatten().as_ref().and_then(Anchor::decode);
    let anchor = anchor.filter(|anchor| anchor.owner == record.key).ok_or("has no anchor that names it")?;
    let mut walk = PageWalk::new(&head).map_err(|_| "has a damaged root")?;
    while let Some(number) = { walk.waiting().next().map(|pointer| pointer.number) } {
        let key = Bytes::from(page_key(partition, id, number));
        let page = engine.read(&key).map_err(|error| error.to_string())?;
        if page.as_ref().is_some_and(|page| page.expiry_ms != 0) {
            return Err(format!("has the page {number} with an expiry, which PERSIST would not remove"));
        }
        let page = page.and_then(|record| record.value);
        let flaw = if page.is_some() { "a wrong" } else { "no" };
        walk.advance(page).map_err(|_| format!("has {flaw} page {number}"))?;
        if number >= anchor.ceiling {
            return Err(format!("has the page {number} above the ceiling of its anchor"));
        }
        keys.push(key);
    }
    let entry = NewEntry { value, user_flags: record.user_flags, expiry_ms: record.expiry_ms };
    let checked = match paged::is_paged(entry.user_flags) {
        true => paged::whole(&record.key, &entry, &pages).map(drop),
        false => Collection::open(&record.key, &entry, &pages, PAGE_BYTES).and_then(|it| it.check()),
    };
    checked.map(|()| keys).map_err(|_| "has elements out of order".to_owned())
}

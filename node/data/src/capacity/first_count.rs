//! Finds the bytes in the pages of a limited database, once in a term: walks through the anchors of each
//! partition, and reads their owners. Cold ones come from a [`Survey`] of all waiting partitions first.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::id::{Partition, Term};
use caskade_engine::Record;
use caskade_engine::replicated::{LiveEntry, Store};
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, space_of, tree_of};
use caskade_kv::collection::Anchor;

use super::hand::with_serving;
use crate::cells::{Cells, PrimaryState};
use crate::maintenance::survey::{Survey, Surveyed};
use crate::partition::Gate as _;

/// Anchors and scraps of one step.
const STEP_ROOTS: usize = 64;

/// The surveys of one node.
#[derive(Default)]
pub(super) struct FirstCounts {
    /// With its partitions.
    running: Option<(Survey, BTreeSet<Partition>)>,
    /// The partitions of the next one.
    waiting: BTreeSet<Partition>,
    /// Whether the present round has added one. The next round may then add more.
    has_grown: bool,
}

impl FirstCounts {
    /// Continues the surveys at the end of a round, for as long as `is_in_time`. Blocks.
    pub(super) fn survey(&mut self, cells: &Arc<Cells>, is_in_time: impl Fn() -> bool) {
        let shared = &cells.shared;
        if !std::mem::take(&mut self.has_grown) && self.running.is_none() && !self.waiting.is_empty() {
            let partitions = std::mem::take(&mut self.waiting);
            let survey = Survey::begin(&shared.engine, partitions.iter().copied(), |_, _| true);
            self.running = survey.map(|survey| (survey, partitions));
        }
        while let Some((survey, _)) = self.running.as_mut().filter(|_| is_in_time()) {
            let Some(found) = survey.step(&shared.engine) else { return self.running = None };
            for Surveyed { anchor, owner, .. } in found {
                let Some(owner) = owner else { continue };
                with_serving(cells, partition_of(&owner.key), |primary| {
                    primary.note_surveyed(&shared.allowances, anchor.version, &owner);
                });
            }
        }
    }

    /// Does the step of a partition's walk from a position on. Returns `false` if that waits for a survey.
    /// Blocks.
    pub(super) fn walk(
        &mut self,
        cells: &Arc<Cells>,
        (partition, term): (Partition, Term),
        from: u64,
    ) -> bool {
        let shared = &cells.shared;
        let is_surveyed = self.running.as_ref().is_some_and(|(_, all)| all.contains(&partition));
        if is_surveyed || self.waiting.contains(&partition) {
            return false;
        }
        let (mut roots, next) = shared.engine.live_entries(partition, Space::Roots, from, STEP_ROOTS);
        let is_cold = |root: &LiveEntry| shared.engine.is_cold_at(partition, root.position);
        let may_pay = from == 0 && roots.iter().any(is_cold);
        let waits = cells.with_primary(partition, term, |primary| {
            roots.retain(|root| !primary.is_surveyed(root.version));
            may_pay && primary.begins_survey()
        });
        if waits == Some(true) {
            self.has_grown = self.waiting.insert(partition);
            return false;
        }
        let owners = read_owners(cells, partition, &roots);
        let note = |it: &mut PrimaryState| it.note_owners(&shared.allowances, &owners, (from, next));
        cells.with_primary(partition, term, note);
        true
    }
}

/// Returns the keys of limited databases that own these anchors. The pages of a damaged key count from its
/// next write on.
fn read_owners(Cells { shared, .. }: &Cells, partition: Partition, roots: &[LiveEntry]) -> Vec<Record> {
    let owner = |root: Record| match tree_of(&root.key)? {
        (_, None) => Some(Anchor::decode(&root.value?)?.owner),
        (_, Some(_)) => None,
    };
    let is_limited =
        |key: &Bytes| matches!(space_of(key), Space::Keys(it) if shared.allowances.policy(it).is_some());
    let owners = read_entries(&shared.engine, partition, roots).into_iter().filter_map(owner);
    owners.filter(is_limited).filter_map(|key| shared.engine.read(&key).ok()?).collect()
}

/// Returns the records of those entries that are neither damaged nor replaced. Blocks.
fn read_entries(engine: &Store, partition: Partition, entries: &[LiveEntry]) -> Vec<Record> {
    let mut positions = Vec::from_iter(entries.iter().map(|entry| entry.position));
    positions.dedup();
    let alone = |entry: &LiveEntry| engine.read_version(partition, entry.position, entry.version).ok()?;
    let mut records = engine
        .read_positions(partition, &positions)
        .unwrap_or_else(|_| entries.iter().filter_map(alone).collect());
    records.retain(|record| entries.iter().any(|entry| entry.version == record.version));
    records
}

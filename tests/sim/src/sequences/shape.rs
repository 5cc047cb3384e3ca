//! Tells the states of the search apart, without the epochs, terms and numbers of writes that led to them.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::model::{Model, PARTITION, id};

impl Model {
    /// Returns a hash of all that later events depend on.
    pub(super) fn shape(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let state = &self.state;
        let entry = self.entry();
        for (number, machine) in self.machines.iter().enumerate() {
            let node = id(number);
            let is_current = entry.replica(node).map(|replica| replica.assigned == machine.disk.assigned);
            (machine.runs, machine.is_lost, machine.went_back, machine.place, self.acts(number), is_current)
                .hash(&mut hasher);
            (state.member(node).map(|it| state.share_of(it)), state.is_up(node)).hash(&mut hasher);
        }
        for replica in &entry.replicas {
            let older = entry.replicas.iter().filter(|other| other.assigned < replica.assigned).count();
            let of_plan = state
                .plans
                .running
                .as_ref()
                .map(|plan| (replica.assigned >= plan.epoch, replica.syncing_since >= plan.epoch));
            (
                replica.node,
                replica.role.word(),
                replica.stand_in.map(|it| (it.of, it.rebuild)),
                replica.complete,
            )
                .hash(&mut hasher);
            (replica.unmerged.is_some(), replica.assigned.cmp(&replica.syncing_since), older, of_plan)
                .hash(&mut hasher);
        }
        if let Some(absence) = state.absences().of(PARTITION) {
            absence.bases.iter().for_each(|base| (base.node, &base.needs).hash(&mut hasher));
            (absence.writes_alone, absence.alone_since_s, absence.awaits_start(entry)).hash(&mut hasher);
        }
        (
            state.ring.replicas(PARTITION),
            &self.voters,
            self.lost.len(),
            self.may_lack,
            self.may_need_operator,
        )
            .hash(&mut hasher);
        let sets = || {
            self.machines
                .iter()
                .map(|it| it.disk.writes)
                .chain(self.lost.iter().copied())
                .chain([self.exposed, 1])
        };
        let holders = |write: u32| sets().fold(0_u32, |holders, set| holders << 1 | (set >> write & 1));
        // A write is safe whenever another one is that has only some of its holders.
        let all = BTreeSet::from_iter((0..self.writes).map(holders));
        let is_weakest = |one: &&u32| !all.iter().any(|other| other != *one && other & **one == *other);
        all.iter().filter(is_weakest).for_each(|holders| holders.hash(&mut hasher));
        self.records.iter().for_each(|records| records.hash_shape(&self.starts(), &mut hasher));
        hasher.finish()
    }
}

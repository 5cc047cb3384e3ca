//! The steps of the nodes that concern [records](crate::sequences::records). Other clusters skip them.

use caskade_cluster::state::absence::TermStart;
use caskade_cluster::state::reassembly::Reassembly;
use caskade_cluster::state::{Change, Replica, Tail};
use caskade_data::recovery::{Evidence, RecordVersion, check_unshared_tails, kept_states};

use super::{Event, Model, PARTITION, id, number};
use crate::sequences::records::{KeyChange, WriteGroup};

impl Model {
    /// Adds the further writes, and drops the events that only multiply the states.
    pub(super) fn fit_events_to_records(&self, events: &mut Vec<Event>) {
        events
            .retain(|it| !matches!(it, Event::StopUnderWrites(_) | Event::ReturnEmpty(_) | Event::GoBack(_)));
        let Some(group) = self.write_group() else { return };
        events.push(Event::Write(KeyChange::DeleteFirst));
        let all = group.followers.iter().fold(1 << group.primary, |bits: u8, at| bits | 1 << at);
        events.extend(
            (1..=all).filter(|bits| bits & !all == 0).map(|reached| Event::CrashAmidWrite { reached }),
        );
    }

    pub(super) fn write_group(&self) -> Option<WriteGroup> {
        let followers = self.entry().followers().map(|replica| number(replica.node)).collect();
        Some(WriteGroup { term: self.entry().term, primary: self.primary()?.0, followers })
    }

    pub(in crate::sequences) fn starts(&self) -> Vec<TermStart> {
        self.state.absences().0.remove(&PARTITION).map(|absence| absence.starts).unwrap_or_default()
    }

    pub(super) fn crash_amid_write(&mut self, reached: u8) {
        let Some(group) = self.serving().and(self.write_group()) else { return };
        let acting =
            (0..self.machines.len()).filter(|at| self.acts(*at)).fold(0, |bits: u8, at| bits | 1 << at);
        if self.reconcile_in_sync(&group)
            && let Some(records) = &mut self.records
        {
            records.write(&group, KeyChange::MoveToFirst, Some(reached & acting));
        }
        self.machines[group.primary].runs = false;
    }

    /// Returns the tail of a new primary, which first fetches the other copies after a give-up.
    pub(super) fn prepare_term(&mut self, at: usize) -> Tail {
        let entry = self.entry();
        let term = entry.term;
        let is_source = |it: &&Replica| {
            self.acts(number(it.node)) && it.unmerged.is_some_and(|it| it.first_term == entry.lossy_term)
        };
        let sources = Vec::from_iter(entry.replicas.iter().filter(is_source).map(|it| number(it.node)));
        let Some(records) = &mut self.records else { return Tail { after: 0, highest: 0, digest: 0 } };
        if let Some(absence) = self.state.absences().of(PARTITION).filter(|it| it.is_given_up)
            && let Err(reason) = records.recover(at, &sources, &absence.starts, Evidence::FilesOfAllCopies)
        {
            records.fault = Some(format!("a give-up waits: {reason}"));
        }
        let tail = records.tail(at);
        records.unshared = (tail.after < tail.highest).then_some((term, tail));
        tail
    }

    /// Lets the primary make the in-sync copies equal, serve a read, and send its tail to a follower.
    pub(super) fn serve_records(&mut self) {
        let Some(group) = self.records.as_ref().and_then(|_| self.write_group()) else { return };
        let is_serving = self.reconcile_in_sync(&group);
        let takes_tail = |at: &&usize| is_serving || !self.entry().is_in_sync(id(**at));
        let follower = group.followers.iter().filter(takes_tail).find_map(|at| self.follower(*at));
        let Some(records) = &mut self.records else { return };
        if is_serving && !self.may_lack {
            records.read(group.primary);
        }
        if let Some((primary, holder)) = follower
            && let Some((_, tail)) = records.unshared.take().filter(|(term, _)| *term == group.term)
        {
            records.send(group.primary, number(holder.node), tail.after);
            self.commit(&[Change::BeginTerm { primary, tail, holder: Some(holder) }]);
        }
    }

    /// Returns whether all in-sync copies equal the primary now, so that it serves.
    fn reconcile_in_sync(&mut self, group: &WriteGroup) -> bool {
        let may_write = group.followers.iter().all(|at| self.acts(*at));
        let in_sync = group.followers.iter().filter(|at| self.entry().is_in_sync(id(**at)));
        let in_sync = Vec::from_iter(in_sync.map(|at| (*at, self.acts(*at))));
        let Some(records) = &mut self.records else { return true };
        in_sync.into_iter().all(|(at, acts)| {
            records.stores[at].inventory() == records.stores[group.primary].inventory()
                || acts && records.reconcile(group, at, may_write)
        })
    }

    /// Makes a copy equal to the primary. Returns `false` if it must wait for a follower.
    pub(super) fn copy_records(&mut self, copy: &Replica) -> bool {
        let Some(group) = self.write_group() else { return false };
        let may_write = group.followers.iter().all(|at| self.acts(*at));
        let Some(records) = &mut self.records else { return true };
        if let Some(unmerged) = copy.unmerged {
            records.merge_by_value(&group, number(copy.node), unmerged);
        }
        records.reconcile(&group, number(copy.node), may_write)
    }

    /// Returns whether the base has proven its records. Only a write in flight may prevent that.
    pub(super) fn reassemble_records(&mut self, copies: &Reassembly) -> bool {
        let starts = self.starts();
        let Some(records) = &mut self.records else { return true };
        let base = number(copies.base);
        let sources = Vec::from_iter(copies.sources.iter().copied().map(number));
        let result = check_unshared_tails(copies, records.stores[base].digest_at(u64::MAX))
            .and_then(|()| records.recover(base, &sources, &starts, Evidence::DigestOfBase));
        self.may_need_operator |= result.is_err() && records.has_crashed_amid_write;
        result.is_ok()
    }

    pub(super) fn compact(&mut self) {
        let Some(records) = &mut self.records else { return };
        let absences = self.state.absences();
        for (at, store) in records.stores.iter_mut().enumerate().filter(|(at, _)| self.machines[*at].runs) {
            store.compact(&kept_states(
                &self.state,
                &absences,
                id(at),
                PARTITION,
                RecordVersion(store.confirmed),
            ));
        }
    }
}

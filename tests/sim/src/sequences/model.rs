//! One state of the search: the real committed state, and machines whose disks are sets of writes.
//!
//! Each write has a key of its own, so no later one hides its loss. The nodes follow each state at once.
//! [`with_records`] adds overwrites, deletions and writes in flight. Collections and transactions are left to
//! the profile `lost-disk`.

mod with_records;

use std::collections::{BTreeSet, HashSet};

use caskade_base::id::{ClusterId, Epoch, Incarnation, NodeId, Partition};
use caskade_cluster::state::operations::AdminOperation;
use caskade_cluster::state::started::Started;
use caskade_cluster::state::{
    Announcement, Cause, Change, ClusterState, Loss, PartitionState, PrimaryRef, Replica, ReplicaRef,
    ReplicaRole, StoreCondition, Verdict,
};
use caskade_cluster::topology::{choose_voters, may_vote};

use super::records::{KeyChange, RecordModel};
use super::stores::ModelStore;

/// The only partition.
pub(super) const PARTITION: Partition = 0;
/// Weight of a node that joins, so that it gets a copy.
const JOINING_WEIGHT: u32 = 10_000;

/// A cluster to search.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// Its description.
    pub name: &'static str,
    /// The weight of each node.
    pub weights: &'static [u32],
    /// Copies of each key.
    pub copies: u8,
    /// Disks that may be lost.
    pub losses: usize,
    /// Whether a further node may join.
    pub grows: bool,
    /// Whether keys are also overwritten and deleted, and primaries crash with a write in flight.
    pub has_records: bool,
    /// Whether `min_replicas_to_write` is 0.
    pub writes_alone: bool,
    /// Events of the longest sequences.
    pub depth: usize,
}

/// One step of a sequence, mostly with the number of a machine.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Write(KeyChange),
    /// The primary crashes, and its last write has reached the disks of the machines with these bits.
    CrashAmidWrite {
        reached: u8,
    },
    Stop(usize),
    /// A client writes after the node has declared itself down, and before it has ended.
    StopUnderWrites(usize),
    Crash(usize),
    LeaseExpires(usize),
    Start(usize),
    Suspend(usize),
    Resume(usize),
    CopyCompletes(usize),
    RebuildDelayEnds,
    Reassemble,
    GiveUp,
    Join,
    Leave(usize),
    LoseDisk(usize),
    ReturnEmpty(usize),
    /// The directory is replaced by its copy from before the first event.
    GoBack(usize),
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Disk {
    pub(super) assigned: Epoch,
    /// One bit for each write.
    pub(super) writes: u32,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Machine {
    /// The number in its name and address.
    pub(super) place: usize,
    weight: u32,
    incarnation: Incarnation,
    pub(super) runs: bool,
    pub(super) is_lost: bool,
    pub(super) went_back: bool,
    pub(super) disk: Disk,
    first_disk: Disk,
}

#[derive(Clone, Debug)]
pub(super) struct Model {
    layout: Layout,
    pub(super) state: ClusterState,
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) machines: Vec<Machine>,
    /// The writes on each disk that is lost.
    pub(super) lost: Vec<u32>,
    /// Number of the acknowledged writes.
    pub(super) writes: u32,
    /// Those that had too few copies, because no further node could take them.
    pub(super) exposed: u32,
    /// Whether a primary may lack writes for a time: after a give-up, or a start from an older directory.
    pub(super) may_lack: bool,
    pub(super) may_need_operator: bool,
    pub(super) records: Option<RecordModel>,
}

pub(super) fn id(number: usize) -> NodeId {
    NodeId::from_bytes([number as u8 + 1; 32])
}

fn number(node: NodeId) -> usize {
    usize::from(node.as_bytes()[0]) - 1
}

impl Model {
    /// Creates a whole cluster with one write.
    pub(super) fn new(layout: Layout) -> Self {
        let mut model = Self {
            layout,
            state: ClusterState::default(),
            voters: BTreeSet::from([id(0)]),
            machines: Vec::new(),
            lost: Vec::new(),
            writes: 1,
            exposed: 0,
            may_lack: false,
            may_need_operator: false,
            records: None,
        };
        layout.weights.iter().enumerate().for_each(|(place, weight)| model.add_machine(place, *weight));
        let cluster_id = ClusterId::from_bytes([1; 16]);
        model.commit(&[Change::Found {
            cluster_id,
            replication_factor: layout.copies,
            lease_ms: 2_000,
            rebuild_delay_ms: 0,
            founder: model.announcement(0),
        }]);
        model.machines[0].disk.writes = 1;
        model.finish_work();
        model.machines.iter_mut().for_each(|machine| machine.first_disk = machine.disk);
        if layout.has_records
            && let Some(group) = model.write_group()
        {
            model.records.insert(RecordModel::new(layout.weights.len())).write(
                &group,
                KeyChange::SetBoth,
                None,
            );
        }
        model
    }

    pub(super) fn entry(&self) -> &PartitionState {
        &self.state.partitions[usize::from(PARTITION)]
    }

    /// Returns whether a machine runs under its registered incarnation.
    pub(super) fn acts(&self, at: usize) -> bool {
        self.machines[at].runs
            && self.state.is_up(id(at))
            && self.incarnation(at) == self.machines[at].incarnation
    }

    /// Returns the events that are possible now.
    pub(super) fn events(&self) -> Vec<Event> {
        let mut events = vec![
            Event::Write(KeyChange::SetFirst),
            Event::RebuildDelayEnds,
            Event::Reassemble,
            Event::GiveUp,
        ];
        let staying = self.state.members.values().filter(|member| self.state.share_of(member) > 0).count();
        events.extend(
            (self.layout.grows && self.machines.iter().all(|it| it.weight != JOINING_WEIGHT))
                .then_some(Event::Join),
        );
        for (at, machine) in
            self.machines.iter().enumerate().filter(|(at, _)| self.state.member(id(*at)).is_some())
        {
            if machine.runs {
                events.extend([Event::Stop(at), Event::StopUnderWrites(at), Event::Crash(at)]);
                events.extend([Event::Suspend(at), Event::Resume(at), Event::CopyCompletes(at)]);
                events.extend((staying > usize::from(self.layout.copies) + 1).then_some(Event::Leave(at)));
            } else {
                events.push(Event::LeaseExpires(at));
                let is_replaced = self.machines[at + 1..].iter().any(|other| other.place == machine.place);
                events.extend((!is_replaced).then_some(if machine.is_lost {
                    Event::ReturnEmpty(at)
                } else {
                    Event::Start(at)
                }));
            }
            if self.lost.len() < self.layout.losses && !machine.is_lost {
                events.extend([Event::LoseDisk(at), Event::GoBack(at)]);
            }
        }
        events.retain(|event| self.may_act(*event));
        if self.records.is_some() {
            self.fit_events_to_records(&mut events);
        }
        events
    }

    /// Returns `false` for most events that would change nothing. That only saves time.
    fn may_act(&self, event: Event) -> bool {
        let role =
            |at: usize| self.follower(at).and(self.entry().replica(id(at))).map(|replica| replica.role);
        match event {
            Event::Write(_) => self.serving().is_some(),
            Event::StopUnderWrites(_) | Event::Stop(_) | Event::Leave(_) => self.has_majority(),
            Event::RebuildDelayEnds => {
                self.has_majority() && self.state.members.keys().any(|node| !self.state.is_up(*node))
            }
            Event::Reassemble | Event::GiveUp => !self.state.is_live_primary(PARTITION),
            Event::LeaseExpires(at) => self.has_majority() && self.state.is_up(id(at)),
            Event::Suspend(at) => role(at).is_some_and(|role| role != ReplicaRole::Away),
            Event::Resume(at) => role(at) == Some(ReplicaRole::Away),
            Event::CopyCompletes(at) => role(at) == Some(ReplicaRole::Syncing),
            _ => true,
        }
    }

    /// Plays an event and its immediate consequences, and checks the disks.
    pub(super) fn play(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Write(change) => self.write(change)?,
            Event::CrashAmidWrite { reached } => self.crash_amid_write(reached),
            Event::Stop(at) | Event::StopUnderWrites(at) => {
                self.commit(&[Change::Drain { node: id(at), incarnation: self.machines[at].incarnation }]);
                self.act_as_primary();
                self.commit(&[Change::DeclareDown {
                    node: id(at),
                    incarnation: self.machines[at].incarnation,
                }]);
                if matches!(event, Event::StopUnderWrites(_)) {
                    self.act_as_primary();
                    self.write(KeyChange::SetFirst)?;
                }
                self.machines[at].runs = false;
            }
            Event::Crash(at) => self.machines[at].runs = false,
            Event::LeaseExpires(at) => self.expire(at),
            Event::Start(at) => self.start(at),
            Event::Suspend(at) => {
                if let Some((primary, replica)) = self.follower(at) {
                    self.commit(&[Change::SuspendReplica { primary, replica }]);
                }
            }
            Event::Resume(at) => self.resume(at),
            Event::CopyCompletes(at) => self.complete_copy(at),
            Event::RebuildDelayEnds => {
                let down =
                    self.state.members.keys().copied().filter(|node| !self.state.is_up(*node)).collect();
                self.commit(&self.state.changes_for_absent(&down, &down));
            }
            Event::Reassemble => self.reassemble(),
            Event::GiveUp => self.give_up(),
            Event::Join => self.add_machine(self.machines.len(), JOINING_WEIGHT),
            Event::Leave(at) => self.operate(AdminOperation::Leave { node: id(at) }),
            Event::LoseDisk(at) | Event::GoBack(at) => {
                let machine = &mut self.machines[at];
                self.lost.push(machine.disk.writes);
                machine.runs = false;
                machine.is_lost = matches!(event, Event::LoseDisk(_));
                machine.went_back = !machine.is_lost;
                machine.disk = if machine.is_lost { Disk::default() } else { machine.first_disk };
                self.may_need_operator |= self.lost.len() > 1;
                self.erase_records(at);
            }
            Event::ReturnEmpty(at) => self.add_machine(self.machines[at].place, self.machines[at].weight),
        }
        self.settle();
        self.check()
    }

    /// Starts all nodes that have a disk, and acts as an operator for the others. Stops at a
    /// state from which that has succeeded before.
    pub(super) fn recover(mut self, recovered: &mut HashSet<u64>) -> Result<(), String> {
        for at in 0..self.machines.len() {
            if !self.machines[at].runs && !self.machines[at].is_lost {
                self.start(at);
            }
        }
        // A cluster that has shrunk to one voter, and lost that, needs a takeover.
        if !self.has_majority() || !recovered.insert(self.shape()) {
            return Ok(());
        }
        self.finish_work();
        let has_waited = self.primary().is_none() && !self.may_need_operator;
        let waiting = self.entry().clone();
        self.give_up();
        self.finish_work();
        for at in 0..self.machines.len() {
            if self.machines[at].is_lost && self.state.member(id(at)).is_some() {
                self.operate(AdminOperation::Remove {
                    node: id(at),
                    incarnation: self.incarnation(at),
                    accept_loss: false,
                });
            }
        }
        self.finish_work();
        if !self.state.converged(PARTITION)
            || self.state.plans.running.is_some()
            || !self.state.placement.leaving.is_empty()
        {
            return Err(format!("the copies do not reach their places: {}", self.entry()));
        }
        self.check_served(self.exposed)?;
        self.check_records()?;
        if let Some((records, (at, _))) = self.records.as_ref().zip(self.primary())
            && self.exposed == 0
        {
            records.check_acknowledged(at)?;
        }
        if has_waited {
            return Err(format!("the running nodes have every write, and need an operator: {waiting}"));
        }
        Ok(())
    }

    fn check_records(&self) -> Result<(), String> {
        self.records.as_ref().and_then(|records| records.fault.clone()).map_or(Ok(()), Err)
    }

    fn erase_records(&mut self, at: usize) {
        if let Some(records) = &mut self.records {
            records.stores[at] = ModelStore::default();
        }
    }

    fn check(&self) -> Result<(), String> {
        self.check_records()?;
        for write in (0..self.writes).filter(|write| self.exposed >> write & 1 == 0) {
            let disks =
                self.machines.iter().map(|machine| machine.disk.writes).chain(self.lost.iter().copied());
            let count = disks.filter(|writes| writes >> write & 1 == 1).count();
            if count < usize::from(self.layout.copies) {
                return Err(format!("write {write} is on {count} disks: {}", self.entry()));
            }
        }
        if self.may_lack { Ok(()) } else { self.check_served(0) }
    }

    fn check_served(&self, excused: u32) -> Result<(), String> {
        let Some((at, _)) = self.serving() else { return Ok(()) };
        let lacking = (self.machines[at].disk.writes | excused).trailing_ones();
        if lacking < self.writes {
            return Err(format!("the primary lacks write {lacking}: {}", self.entry()));
        }
        Ok(())
    }

    fn write(&mut self, change: KeyChange) -> Result<(), String> {
        let Some((at, primary)) = self.serving() else { return Ok(()) };
        let followers = Vec::from_iter(self.entry().followers().map(|replica| number(replica.node)));
        if followers.is_empty() && !self.layout.writes_alone {
            return self.check_refusal();
        }
        if !followers.iter().all(|follower| self.acts(*follower))
            || followers.is_empty() && !self.may_be_alone(at, primary)
        {
            return Ok(());
        }
        let write = 1 << self.writes;
        self.writes += 1;
        if followers.len() + 1 < usize::from(self.layout.copies) {
            let up = self.voters.iter().filter(|voter| self.state.is_up(**voter)).count();
            if followers.is_empty() && self.voters.len() > 1 && 2 * up <= self.voters.len() {
                return Err(format!(
                    "a stop has ended the majority, and left a primary alone: {}",
                    self.entry()
                ));
            }
            self.exposed |= write;
            self.may_need_operator = true;
        }
        followers.into_iter().chain([at]).for_each(|at| self.machines[at].disk.writes |= write);
        if let Some((group, records)) = self.write_group().zip(self.records.as_mut()) {
            records.write(&group, change, None);
        }
        Ok(())
    }

    /// Checks that the defaults refuse a write without a follower, and only if no node could be one.
    fn check_refusal(&self) -> Result<(), String> {
        if self.state.followers_by_default(PARTITION) == 0 {
            return Err(format!("a write has one disk: {}", self.entry()));
        }
        let is_idle = |node: &&NodeId| {
            self.state.is_up(**node)
                && self.entry().replica(**node).is_none()
                && !self.state.placement.leaving.contains(node)
        };
        match self.state.members.keys().find(is_idle) {
            Some(idle) => {
                Err(format!("a write is refused beside machine {}: {}", number(*idle), self.entry()))
            }
            None => Ok(()),
        }
    }

    fn may_be_alone(&mut self, at: usize, primary: PrimaryRef) -> bool {
        if self.state.may_write_alone(&self.voters) {
            self.commit(&[Change::WriteAlone { node: id(at), incarnation: primary.incarnation, time_s: 0 }]);
        }
        self.state.absences().of(PARTITION).is_none_or(|absence| absence.writes_alone)
    }

    fn complete_copy(&mut self, at: usize) {
        let Some((primary, replica)) = self.follower(at) else { return };
        let Some((_, source, &copy)) = self.state.copies_in_progress().find(|(.., it)| it.node == id(at))
        else {
            return;
        };
        if copy.unmerged.is_some() {
            let merged = self.machines[at].disk.writes;
            let takers =
                Vec::from_iter(self.entry().followers().map(|it| number(it.node)).chain([number(source)]));
            if !takers.iter().all(|taker| self.acts(*taker)) {
                return;
            }
            let new = merged & !self.machines[number(source)].disk.writes;
            takers.into_iter().for_each(|taker| self.machines[taker].disk.writes |= new);
        }
        if !self.copy_records(&copy) {
            return;
        }
        self.machines[at].disk.writes = self.machines[number(source)].disk.writes;
        self.commit(&[Change::CaughtUp {
            primary,
            replica,
            source_digest: 0,
            target_digest: 0,
            sent_keys: 0,
            sent_bytes: 0,
            collected: 0,
        }]);
    }

    fn reassemble(&mut self) {
        if self.state.is_live_primary(PARTITION) {
            return;
        }
        let absences = self.state.absences();
        let Some(copies) =
            absences.of(PARTITION).and_then(|absence| self.state.reassembly(PARTITION, absence))
        else {
            return;
        };
        let at = number(copies.base);
        if let Some(base) =
            self.replica(at).filter(|_| copies.sources.iter().all(|source| self.acts(number(*source))))
            && self.reassemble_records(&copies)
        {
            for source in copies.sources {
                self.machines[at].disk.writes |= self.machines[number(source)].disk.writes;
            }
            self.commit(&[Change::Reassembled { partition: PARTITION, term: self.entry().term, base }]);
        }
    }

    /// Gives the partition up if its last complete copy is on a lost disk.
    fn give_up(&mut self) {
        let Some(holder) = self.entry().primary().filter(|node| self.machines[number(*node)].is_lost) else {
            return;
        };
        let loss = Loss {
            partition: PARTITION,
            term: self.entry().term,
            holder,
            incarnation: self.incarnation(number(holder)),
            cause: Cause::Down,
        };
        self.may_lack |= self.commit(&[Change::GiveUp(vec![loss])]);
    }

    fn resume(&mut self, at: usize) {
        let is_away = self.entry().replica(id(at)).is_some_and(|replica| replica.role == ReplicaRole::Away);
        if let Some((_, replica)) = self.follower(at).filter(|_| is_away) {
            self.commit(&[Change::ResumeReplica { partition: PARTITION, replica }]);
        }
    }

    fn expire(&mut self, at: usize) {
        if !self.machines[at].runs && self.state.is_up(id(at)) {
            self.commit(&[Change::DeclareDown { node: id(at), incarnation: self.incarnation(at) }]);
        }
    }

    fn operate(&mut self, operation: AdminOperation) {
        self.commit(&[Change::Operate { operations: vec![operation], basis: None }]);
    }

    fn add_machine(&mut self, place: usize, weight: u32) {
        self.machines.push(Machine { place, weight, incarnation: 1, runs: true, ..Machine::default() });
    }

    fn start(&mut self, at: usize) {
        self.machines[at].runs = true;
        self.machines[at].incarnation += 1;
    }

    /// Does all that the nodes do by themselves, without a rebuild, until nothing is left.
    fn finish_work(&mut self) {
        let mut epoch = None;
        while epoch.replace(self.state.epoch) != Some(self.state.epoch) {
            self.settle();
            (0..self.machines.len()).for_each(|at| self.expire(at));
            self.reassemble();
            self.act_as_primary();
            for at in 0..self.machines.len() {
                self.resume(at);
                self.complete_copy(at);
            }
        }
    }

    /// Does what takes the nodes only milliseconds.
    fn settle(&mut self) {
        if !self.has_majority() {
            return;
        }
        for at in 0..self.machines.len() {
            if self.machines[at].runs && !self.acts(at) && self.state.removed_in(id(at)).is_none() {
                self.register(at);
            }
        }
        self.compact();
        self.act_as_primary();
        self.compact();
        if self.voters.len() != self.state.members.len()
            || !self.state.placement.leaving.is_empty()
            || !self.state.removed.is_empty()
        {
            let chosen = choose_voters(&self.voters, &may_vote(&self.state), None, &BTreeSet::new());
            if chosen.difference(&self.voters).all(|new| self.acts(number(*new))) {
                self.voters = chosen;
            }
        }
        for node in self.state.retirable() {
            if !self.voters.contains(&node) {
                self.commit(&[Change::Retire { node }]);
            }
        }
    }

    fn register(&mut self, at: usize) {
        let announcement = self.announcement(at);
        if self.state.predecessor_of(&announcement).is_some_and(|old| self.state.is_up(old.announcement.node))
        {
            return;
        }
        let is_copy = std::mem::take(&mut self.machines[at].went_back);
        let started = Started {
            node: id(at),
            incarnation: announcement.incarnation,
            run: 0,
            found: None,
            saved: 0,
            is_copy,
            lost: None,
        };
        // The node follows no state between the two.
        self.state.apply(&[Change::Register(announcement)]);
        self.commit(&[Change::Started(started)]);
        // The primary waits for the other copies, which have every write unless one had no second disk.
        let regains_all = self.exposed == 0 && self.layout.losses == 1;
        self.may_lack |= is_copy && self.entry().primary() == Some(id(at)) && !regains_all;
    }

    /// Commits the start of a term, and a hand-over that is due.
    fn act_as_primary(&mut self) {
        let Some((at, primary)) = self.primary() else { return };
        if !self.entry().settled
            && self.state.absences().of(PARTITION).is_some_and(|absence| absence.awaits_start(self.entry()))
        {
            let tail = self.prepare_term(at);
            self.commit(&[Change::BeginTerm { primary, tail, holder: None }]);
        }
        self.serve_records();
        if self.state.hand_over_due(PARTITION) {
            self.commit(&[Change::HandOver(primary)]);
        }
    }

    /// Applies an entry if a majority runs, and lets the nodes erase what the new state does not assign to
    /// them.
    fn commit(&mut self, changes: &[Change]) -> bool {
        if !self.has_majority() || !self.state.apply(changes).contains(&Verdict::Applied) {
            return false;
        }
        for at in 0..self.machines.len() {
            let held = self.machines[at].disk;
            let (assigned, is_erased) = match self.entry().replica(id(at)) {
                _ if self.state.removed_in(id(at)).is_some() => (0, true),
                _ if !self.acts(at) => continue,
                None => (0, true),
                Some(replica) if replica.assigned == held.assigned || replica.is_outdated() => continue,
                Some(&Replica { role, assigned, .. }) => (assigned, role != ReplicaRole::InSync),
            };
            self.machines[at].disk = Disk { assigned, writes: if is_erased { 0 } else { held.writes } };
            if is_erased {
                self.erase_records(at);
            }
        }
        true
    }

    fn has_majority(&self) -> bool {
        2 * self.voters.iter().filter(|voter| self.machines[number(**voter)].runs).count() > self.voters.len()
    }

    /// Returns the primary, unless it waits for the merge of other copies.
    fn serving(&self) -> Option<(usize, PrimaryRef)> {
        self.primary().filter(|_| !self.state.awaited().contains_key(&PARTITION))
    }

    /// Returns the machine that orders the writes of the partition.
    fn primary(&self) -> Option<(usize, PrimaryRef)> {
        let at = self.entry().primary().map(number).filter(|at| self.acts(*at) && self.has_majority())?;
        Some((
            at,
            PrimaryRef { partition: PARTITION, term: self.entry().term, incarnation: self.incarnation(at) },
        ))
    }

    /// Returns the serving primary, and another running machine's copy.
    fn follower(&self, at: usize) -> Option<(PrimaryRef, ReplicaRef)> {
        let (_, primary) = self.primary().filter(|(primary, _)| *primary != at)?;
        Some((primary, self.replica(at)?))
    }

    fn replica(&self, at: usize) -> Option<ReplicaRef> {
        let replica = self.entry().replica(id(at)).filter(|_| self.acts(at))?;
        Some(ReplicaRef {
            node: id(at),
            incarnation: self.incarnation(at),
            syncing_since: replica.syncing_since,
        })
    }

    fn incarnation(&self, at: usize) -> Incarnation {
        self.state.member(id(at)).map_or(0, |member| member.announcement.incarnation)
    }

    fn announcement(&self, at: usize) -> Announcement {
        let Machine { place, weight, incarnation, .. } = self.machines[at];
        Announcement {
            node: id(at),
            incarnation,
            peer_addrs: vec![format!("/sim/{place}")],
            client_addr: format!("node-{place}:7900"),
            zone: String::new(),
            weight,
            weight_given: true,
            build: String::new(),
            protocol: caskade_api::PROTOCOL_MAX,
            protocol_min: 1,
            store: StoreCondition::Whole,
        }
    }
}

//! The changes that primaries and bases propose during an [absence](super::absence) (rules R30, R31).
//!
//! A *reassembly* serves a partition whose last in-sync copy is down: a base fetches the newer records of the
//! copies that it needs, and then becomes the primary. Until that commit the partition belongs to the node
//! that is down, so an unfinished reassembly never delays its return.

use std::collections::{BTreeMap, BTreeSet};

use caskade_base::id::{Epoch, Incarnation, NodeId, Partition, Term};
use caskade_base::mutation::{Mutation, planted};

use super::absence::{Absence, Absences, Base, TermStart};
use super::parts::{ABSENCES, FEED_GAPS};
use super::{Change, ClusterState, PrimaryRef, Rejected, ReplicaRef, ReplicaRole, Tail};

/// Maximum of the starts of one absence. With more, its bases lose their claims.
const STARTS_MAX: usize = 32;

/// Copies on running nodes that together have every published write of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassembly {
    /// The node of the base.
    pub base: NodeId,
    /// The nodes from which it fetches records.
    pub sources: BTreeSet<NodeId>,
    /// The tails that none of these nodes is known to have. The base must have their digests.
    pub unshared: Vec<Tail>,
}

/// For each partition, the newest term that began with [`Change::ReassembledWithGap`].
pub type FeedGaps = BTreeMap<Partition, Term>;

/// The parts that the changes of one entry edit together, so that each is decoded once.
#[derive(Default)]
struct Edits {
    absences: Absences,
    /// Partition, term and highest version of each new start.
    failovers: Vec<(Partition, Term, u64)>,
    /// The partitions that now rest on the directory of each node.
    trusted: BTreeMap<NodeId, Vec<Partition>>,
    /// The new gaps.
    feed_gaps: FeedGaps,
}

impl Edits {
    fn absence(&mut self, partition: Partition) -> Result<&mut Absence, Rejected> {
        self.absences.0.get_mut(&partition).ok_or_else(|| format!("partition {partition} has all its copies"))
    }
}

impl ClusterState {
    /// Returns the copies that can take the place of a primary that is down, with the newest such base.
    pub fn reassembly(&self, partition: Partition, absence: &Absence) -> Option<Reassembly> {
        let is_vacant = !self.is_live_primary(partition) || planted(Mutation::ReassembleBesidePrimary);
        self.partition(partition).filter(|it| !it.has_used_its_terms() && is_vacant)?;
        absence.bases.iter().rev().find_map(|base| self.reassembly_on(base, absence))
    }

    fn reassembly_on(&self, base: &Base, absence: &Absence) -> Option<Reassembly> {
        let is_up = |node: &NodeId| self.is_up(*node);
        let mut sources = base.needs.clone().filter(|needs| is_up(&base.node) && needs.iter().all(is_up))?;
        let mut unshared = Vec::new();
        for TermStart { tail, holders, .. } in &absence.starts {
            if tail.after < tail.highest && !holders.contains(&base.node) && holders.is_disjoint(&sources) {
                match holders.iter().copied().find(is_up) {
                    Some(holder) => sources.extend([holder]),
                    None => unshared.push(*tail),
                }
            }
        }
        Some(Reassembly { base: base.node, sources, unshared })
    }

    /// Returns the gaps that reassemblies have caused. There are none before peer protocol 6.
    pub fn feed_gaps(&self) -> FeedGaps {
        self.part(FEED_GAPS, None)
    }

    /// Returns whether a node may propose [`Change::WriteAlone`]. Voters that are down still commit entries
    /// for a moment, while they stop or start.
    pub fn may_write_alone(&self, voters: &BTreeSet<NodeId>) -> bool {
        let up = voters.iter().filter(|node| self.is_up(**node)).count();
        voters.len() < 3 || 2 * up > voters.len() || planted(Mutation::AloneWithoutMajority)
    }

    /// Applies the changes that concern absences, and returns `None` for each other one. They come first in
    /// their entry, because the absences follow the other changes only at its end.
    pub(super) fn apply_to_absences(
        &mut self,
        changes: &[Change],
        epoch: Epoch,
    ) -> Vec<Option<Result<(), Rejected>>> {
        let mut edits = Edits::default();
        if changes.iter().any(|change| change.version() >= 5) {
            edits.absences = self.absences();
        }
        let apply = |change: &Change| match change {
            Change::BeginTerm { primary, tail, holder } => {
                Some(self.note_start(&mut edits, primary, *tail, *holder))
            }
            Change::WriteAlone { node, incarnation, time_s } => {
                Some(self.write_alone(&mut edits, *node, *incarnation, *time_s))
            }
            Change::PublishAlone { primary, acknowledges_since_s } => {
                Some(self.publish_alone(&mut edits, primary, *acknowledges_since_s))
            }
            Change::Reassembled { partition, term, base } => {
                Some(self.promote_base(&mut edits, (*partition, *term), base, epoch))
            }
            Change::ReassembledWithGap { partition, term, base } => {
                let promoted = self.promote_base(&mut edits, (*partition, *term), base, epoch);
                let entry = self.partition(*partition).filter(|_| promoted.is_ok());
                edits.feed_gaps.extend(entry.map(|entry| (*partition, entry.term)));
                Some(promoted)
            }
            _ => None,
        };
        let results: Vec<_> = changes.iter().map(apply).collect();
        if results.contains(&Some(Ok(()))) {
            self.set_part(ABSENCES, None, &edits.absences, epoch);
            self.note_failovers(&edits.failovers, epoch);
            if !edits.feed_gaps.is_empty() {
                let mut gaps = self.feed_gaps();
                gaps.extend(edits.feed_gaps);
                self.set_part(FEED_GAPS, None, &gaps, epoch);
            }
            for (node, partitions) in edits.trusted {
                self.trust(node, &partitions, epoch);
            }
        }
        results
    }

    fn note_start(
        &self,
        edits: &mut Edits,
        primary: &PrimaryRef,
        tail: Tail,
        holder: Option<ReplicaRef>,
    ) -> Result<(), Rejected> {
        self.check_primary(primary)?;
        let PrimaryRef { partition, term, .. } = *primary;
        let entry = &self.partitions[usize::from(partition)];
        let is_same = |named: &ReplicaRef| {
            entry.replica(named.node).is_some_and(|it| it.syncing_since == named.syncing_since)
        };
        let holders = entry.primary().into_iter().chain(holder.filter(is_same).map(|named| named.node));
        let absence = edits.absence(partition)?;
        let is_new = absence.awaits_start(entry);
        if std::mem::take(&mut absence.is_given_up) {
            absence.starts.clear();
        }
        if let Some(last) = absence
            .starts
            .last_mut()
            .filter(|it| (it.tail.highest, it.tail.digest) == (tail.highest, tail.digest))
        {
            last.term = term;
            last.holders.extend(holders.filter(|_| tail.after <= last.tail.after));
        } else if is_new {
            if absence.starts.len() == STARTS_MAX {
                absence.starts.clear();
                absence.end_claims();
            }
            absence.starts.push(TermStart { term, tail, holders: holders.collect() });
        }
        edits.failovers.extend(is_new.then_some((partition, term, tail.highest)));
        Ok(())
    }

    fn write_alone(
        &self,
        edits: &mut Edits,
        node: NodeId,
        incarnation: Incarnation,
        time_s: u64,
    ) -> Result<(), Rejected> {
        self.check_up(node, incarnation)?;
        let mut result = Err("no partition of the node waits for a follower".to_owned());
        for (partition, absence) in edits.absences.0.iter_mut().filter(|(_, it)| !it.acknowledges_alone()) {
            let entry = &self.partitions[usize::from(*partition)];
            if entry.primary() == Some(node) && entry.followers().next().is_none() {
                absence.writes_alone = true;
                absence.alone_since_s.get_or_insert(time_s);
                absence.end_claims();
                result = Ok(());
            }
        }
        result
    }

    fn publish_alone(
        &self,
        edits: &mut Edits,
        primary: &PrimaryRef,
        acknowledges_since_s: Option<u64>,
    ) -> Result<(), Rejected> {
        self.check_primary(primary)?;
        let has_follower = self.partitions[usize::from(primary.partition)].followers().next().is_some();
        let absence = edits.absence(primary.partition)?;
        match acknowledges_since_s {
            None if has_follower || absence.writes_alone => {
                return Err("the writes of the partition wait no longer".to_owned());
            }
            None => absence.writes_alone = true,
            Some(time_s) => absence.alone_since_s = absence.alone_since_s.or(Some(time_s)),
        }
        absence.end_claims();
        Ok(())
    }

    fn promote_base(
        &mut self,
        edits: &mut Edits,
        (partition, term): (Partition, Term),
        base: &ReplicaRef,
        epoch: Epoch,
    ) -> Result<(), Rejected> {
        self.check_up(base.node, base.incarnation)?;
        let proven = self.reassembly(partition, edits.absence(partition)?).filter(|it| it.base == base.node);
        let entry = self.partition_mut(partition)?;
        let Some((proven, lost)) = proven.zip(entry.primary()).filter(|_| entry.term == term) else {
            return Err(format!("the copies of partition {partition} have changed meanwhile"));
        };
        let replica = entry.named(base)?;
        if replica.role == ReplicaRole::Away {
            replica.syncing_since = epoch;
        }
        replica.role = ReplicaRole::InSync;
        replica.complete = false;
        entry.demote(lost, ReplicaRole::Away);
        self.arrange(partition);
        for node in proven.sources.into_iter().chain([base.node]) {
            edits.trusted.entry(node).or_default().push(partition);
        }
        Ok(())
    }
}

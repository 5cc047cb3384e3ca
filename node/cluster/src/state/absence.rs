//! Records where the writes of a partition are while one of its copies is not in-sync
//! (docs/design/replication.md#absences).
//!
//! A *base* is a copy that was in-sync. Invariant: together with the copies that it *needs*, it has every
//! write that a primary has published. A primary follows only committed states, so the followers of all these
//! states are enough. Whatever breaks the invariant ends the base's claim: a write without a follower, a
//! damaged or restored store, a power failure under weak sync, or the release of a needed copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caskade_base::id::{Epoch, NodeId, Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use serde::{Deserialize, Serialize};

use super::parts::ABSENCES;
use super::{ClusterState, Member, MemberStatus, PartitionState, Replica, ReplicaRole, StoreCondition, Tail};

/// Number of stand-ins that may be away before the next one is filled at once. That releases them.
const AWAY_STAND_INS_MAX: usize = 1;

/// The absences of all partitions that have one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absences(pub BTreeMap<Partition, Absence>);

/// The time since all copies of a partition were in-sync.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    /// The copies that were in-sync, the newest last.
    pub bases: Vec<Base>,
    /// The unsettled terms in which a primary may have served, the newest last.
    pub starts: Vec<TermStart>,
    /// Whether the primary may publish writes, although it has no follower.
    pub writes_alone: bool,
    /// Cluster time in seconds since which acknowledged writes may have only one copy.
    pub alone_since_s: Option<u64>,
    /// Whether an operator has made an incomplete copy the primary, which has yet to fetch the other copies.
    pub is_given_up: bool,
}

/// A copy that was in-sync, and still has its records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// Its node.
    pub node: NodeId,
    /// The nodes that have the writes which it missed; `None`: no set of copies is known to have them all.
    pub needs: Option<BTreeSet<NodeId>>,
}

/// The records with which a primary began an unsettled term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermStart {
    /// The term. A record of an earlier one above the tail is a *stray*: no client has seen it.
    pub term: Term,
    /// The newest records.
    pub tail: Tail,
    /// The nodes that are known to have these.
    pub holders: BTreeSet<NodeId>,
}

/// The copies and members before an entry.
pub(super) struct Former {
    partitions: Vec<Arc<PartitionState>>,
    members: Arc<BTreeMap<NodeId, Member>>,
}

/// The stores that an entry shows to lack writes which they have acknowledged.
struct Suspects {
    /// Those that may lack some.
    weak: BTreeSet<NodeId>,
    /// Those that went back.
    older: BTreeSet<NodeId>,
}

impl Absences {
    /// Returns the absence of a partition.
    pub fn of(&self, partition: Partition) -> Option<&Absence> {
        self.0.get(&partition)
    }

    /// Returns whether a node's copy of a partition was in-sync, and is not so now.
    pub fn is_base(&self, partition: Partition, node: NodeId) -> bool {
        self.rank(partition, node).is_some()
    }

    /// Returns the place of a node among the bases of a partition: a newer base has a higher one.
    pub(super) fn rank(&self, partition: Partition, node: NodeId) -> Option<usize> {
        self.of(partition)?.bases.iter().position(|base| base.node == node)
    }
}

impl PartitionState {
    /// Returns the copies that must acknowledge each write of the primary.
    pub fn followers(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().skip(1).filter(|it| it.role != ReplicaRole::Away && it.unmerged.is_none())
    }
}

impl Absence {
    /// Returns whether a new primary must commit [`BeginTerm`](super::Change::BeginTerm) before it
    /// serves.
    pub fn awaits_start(&self, entry: &PartitionState) -> bool {
        !entry.settled && self.starts.last().is_none_or(|start| start.term != entry.term)
    }

    /// Returns whether the primary may also acknowledge writes without a follower.
    pub fn acknowledges_alone(&self) -> bool {
        self.writes_alone && self.alone_since_s.is_some()
    }

    /// Ends the claims of all bases.
    pub(super) fn end_claims(&mut self) {
        self.bases.iter_mut().for_each(|base| base.needs = None);
    }

    /// Follows the changes of the copies in one entry.
    fn follow_copies(&mut self, former: &PartitionState, entry: &PartitionState, suspects: &Suspects) {
        let assigned =
            |state: &PartitionState, node: NodeId| state.replica(node).map(|replica| replica.assigned);
        let stays = |node: &NodeId| {
            assigned(entry, *node).is_some_and(|now| Some(now) == assigned(former, *node))
                && !suspects.older.contains(node)
        };
        let is_sound = |node: &NodeId| {
            stays(node)
                && !suspects.weak.contains(node)
                && entry.replica(*node).is_some_and(|it| it.unmerged.is_none())
        };
        let left = former.in_sync().map(|replica| Base { node: replica.node, needs: Some(BTreeSet::new()) });
        self.bases.extend(left);
        self.bases.retain(|base| stays(&base.node) && !entry.is_in_sync(base.node));
        for base in &mut self.bases {
            base.needs.take_if(|needs| !is_sound(&base.node) || !needs.iter().all(is_sound));
        }
        for start in &mut self.starts {
            start.holders.extend(entry.in_sync().map(|it| it.node).filter(|node| !former.is_in_sync(*node)));
            start.holders.retain(is_sound);
        }
        if entry.lossy_term != former.lossy_term {
            // A settled term is that of a flush, which each copy repeats for itself (R22).
            if !entry.settled {
                self.end_claims();
            }
            self.is_given_up |= entry.primary().is_some_and(|node| !former.is_in_sync(node));
            // The fetch after a give-up needs them to find the strays.
            if !self.is_given_up {
                self.starts.clear();
            }
        }
    }

    /// Adds the followers of a live primary to the needs of the bases that are away.
    fn follow_writes(&mut self, entry: &PartitionState) {
        let stand_ins = || entry.followers().filter(|it| it.role == ReplicaRole::Syncing).map(|it| it.node);
        let is_alone = entry.followers().next().is_none();
        for base in &mut self.bases {
            let Some(needs) = &mut base.needs else { continue };
            let follows = stand_ins().any(|node| node == base.node);
            let forgets = if follows { Mutation::TrustReturnedBase } else { Mutation::LastStandInOnly };
            if planted(forgets) && !is_alone {
                needs.clear();
            }
            if stand_ins().next().is_none() && (self.writes_alone || !is_alone) {
                base.needs = None;
            } else if !follows {
                needs.extend(stand_ins());
            }
        }
    }

    /// Returns whether the stand-ins must not wait for the rebuild delay.
    fn is_urgent(&self, entry: &PartitionState) -> bool {
        let away = entry.stand_ins().filter(|(replica, _)| replica.role == ReplicaRole::Away).count();
        self.alone_since_s.is_some() || away > AWAY_STAND_INS_MAX
    }
}

impl ClusterState {
    /// Returns the absences. There are none before peer protocol 5, and with one copy of each key.
    pub fn absences(&self) -> Absences {
        self.part(ABSENCES, None)
    }

    /// Returns the facts with which [`Self::follow_absences`] compares the next state.
    pub(super) fn former(&self) -> Former {
        Former { partitions: self.partitions.clone(), members: Arc::clone(&self.members) }
    }

    /// Brings the absences up to date at the end of an entry, and returns them.
    pub(super) fn follow_absences(&mut self, former: &Former, epoch: Epoch) -> Absences {
        let mut absences = Absences::default();
        if !self.uses_protocol_5() {
            return absences;
        }
        let mut known = self.absences();
        let suspects = self.suspects(former, epoch);
        // The node that has gone down may have ended the majority, so each primary must ask again.
        let has_fallen = self.members.values().any(|it| it.status == MemberStatus::Down && it.since == epoch);
        for (partition, before) in (0..).zip(&former.partitions) {
            let Some(entry) = self.partition(partition).filter(|entry| self.lacks_copy(partition, entry))
            else {
                continue;
            };
            let mut absence = known.0.remove(&partition).unwrap_or_default();
            absence.follow_copies(before, entry, &suspects);
            absence.writes_alone &=
                !has_fallen && entry.followers().next().is_none() && entry.primary() == before.primary();
            absence.alone_since_s.take_if(|_| entry.in_sync().count() > 1);
            if self.is_live_primary(partition) {
                absence.follow_writes(entry);
            }
            if absence.is_urgent(entry) && entry.replicas.iter().any(Replica::is_waiting_stand_in) {
                self.fill_stand_ins(partition, |_| true);
            }
            absences.0.insert(partition, absence);
        }
        if !absences.0.is_empty() {
            self.set_part(ABSENCES, None, &absences, epoch);
        } else if !known.0.is_empty() {
            self.remove_part(ABSENCES, None);
        }
        absences
    }

    fn lacks_copy(&self, partition: Partition, entry: &PartitionState) -> bool {
        let is_absent =
            |replica: &Replica| replica.role != ReplicaRole::InSync && !replica.needs_no_tombstones();
        self.replication_factor > 1
            && (entry.replicas.iter().any(is_absent)
                || entry.in_sync().count() < self.ring.replicas(partition).len())
    }

    fn suspects(&self, former: &Former, epoch: Epoch) -> Suspects {
        let members = former.members.values().chain(self.members.values());
        let is_weak = |member: &&Member| match member.announcement.store {
            StoreCondition::Whole => false,
            StoreCondition::Damaged => true,
            // It has lost only writes from before this start.
            StoreCondition::Unsynced => {
                !self.uses_protocol_6() || member.status == MemberStatus::Up && member.since == epoch
            }
        };
        let went_back = |node: &NodeId| {
            self.starts(*node).iter().any(|start| start.went_back == Some(epoch))
                && !planted(Mutation::TrustOlderBase)
        };
        Suspects {
            weak: members.filter(is_weak).map(|it| it.announcement.node).collect(),
            older: self.started_after(epoch - 1).filter(went_back).collect(),
        }
    }
}

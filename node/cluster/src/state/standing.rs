//! Records the state of a node's copies before the node gives up its topology log (rule R32).
//!
//! A takeover or a fork continues from an older state, which does not know the newer copies. So the node
//! keeps their *standing* in its store. By it the node brings copies that the surviving state lacks, and
//! reports a version for each: an older key that the copy lacks counts as deleted.
//!
//! ```text
//! store/standing.kept | "CASKSTD1" 8 | crc u32 of the rest, little-endian | bincode of `Standing` |
//! ```

use std::collections::{BTreeMap, BTreeSet};

use caskade_base::id::{Epoch, NodeId, Partition, Term};
use caskade_base::sealed;
use caskade_engine::SyncPolicy;
use serde::{Deserialize, Serialize};

use super::lineage::Lineage;
use super::parts::{FAILOVERS, GIVEN_UP};
use super::started::{LostBranch, LostCopy};
use super::takeover::{EPOCHS_PER_TAKEOVER, TERMS_PER_TAKEOVER};
use super::{ClusterState, OlderGeneration, Replica, ReplicaRole, StoreCondition};

/// Name of the store's metadata entry.
pub const STANDING_NOTE: &str = "standing";
const MAGIC: [u8; 8] = *b"CASKSTD1";
/// Maximum of bytes that the decoded entry takes.
const STANDING_BYTES_MAX: usize = 4 << 20;
/// Maximum of the failovers that the state keeps apart for one partition.
const FAILOVERS_MAX: usize = 6;

/// The term of each of a partition's last failovers, and the highest version from which it continued.
type Failovers = BTreeMap<Partition, Vec<(Term, u64)>>;

/// The copies of one node by its last state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    generation: u32,
    lineage: Lineage,
    copies: BTreeMap<Partition, KeptCopy>,
}

/// One of these copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptCopy {
    assigned: Epoch,
    /// The partition's term.
    pub term: Term,
    /// The last term that may have begun without some writes, other than by a flush.
    lossy_term: Term,
    failovers: Vec<(Term, u64)>,
    /// If the copy is or was complete: the version up to which its source had dropped tombstones; else 0.
    pub collected: u64,
    /// The last term that a flush began.
    pub emptied: Term,
}

impl KeptCopy {
    /// Returns the highest version that all primaries after this term began with.
    pub fn continued_from(&self, term: Term) -> u64 {
        continued_from(&self.failovers, term)
    }
}

fn continued_from(failovers: &[(Term, u64)], term: Term) -> u64 {
    let later = failovers.iter().filter(|(began, _)| *began > term);
    later.map(|(_, highest)| *highest).min().unwrap_or(u64::MAX)
}

impl Standing {
    /// Returns the bytes of the entry.
    pub fn encode(&self) -> Vec<u8> {
        // Lists and maps of numbers always encode.
        let body = bincode::serde::encode_to_vec(self, bincode::config::standard()).unwrap_or_default();
        sealed::encode_crc_first(MAGIC, &body)
    }

    /// Reads the entry; returns `None` if it is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let body = sealed::decode_crc_first(MAGIC, bytes)?;
        let config = bincode::config::standard().with_limit::<STANDING_BYTES_MAX>();
        bincode::serde::decode_from_slice(body, config).ok().map(|(standing, _)| standing)
    }

    /// Returns the standing of a store with this policy. With a weak one, a key that it lacks may have been
    /// lost at a power failure, and so proves no deletion.
    #[must_use]
    pub fn under(mut self, sync: SyncPolicy) -> Self {
        if sync != SyncPolicy::Always {
            self.copies.values_mut().for_each(|copy| copy.collected = 0);
        }
        self
    }

    /// Adds a copy of the store that is newer than the state: a power failure can take the last applied
    /// entries.
    pub fn add_newer(&mut self, partition: Partition, assigned: Epoch, term: Term) {
        if assigned > self.lineage.epoch {
            let copy =
                KeptCopy { assigned, term, lossy_term: 0, failovers: Vec::new(), collected: 0, emptied: 0 };
            self.copies.insert(partition, copy);
        }
    }

    /// Returns the node's copies that a newer generation does not know, at its first start in that
    /// generation.
    pub fn unknown_copies(&self, state: &ClusterState, node: NodeId) -> Option<LostBranch> {
        if self.generation >= state.generation || !state.not_returned().contains(&node) {
            return None;
        }
        let emptied = state.emptied().terms;
        let unknown = |(&partition, copy): (&Partition, &KeptCopy)| {
            let is_known = |it: &Replica| {
                it.role == ReplicaRole::InSync || it.assigned == copy.assigned && it.unmerged.is_some()
            };
            let is_flushed = emptied.get(usize::from(partition)) > Some(&copy.term);
            let is_unknown = !is_flushed && !state.partition(partition)?.replica(node).is_some_and(is_known);
            is_unknown.then_some(LostCopy {
                partition,
                assigned: copy.assigned,
                term: copy.term,
                common_term: None,
            })
        };
        let copies: Vec<LostCopy> = self.copies.iter().filter_map(unknown).collect();
        (!copies.is_empty()).then_some(LostBranch { epoch: self.lineage.epoch, copies })
    }

    /// Returns the node's copy, and the last term that it shares with this state. Returns `None` unless the
    /// copy's side has continued from that term without a loss.
    pub fn continuation(
        &self,
        state: &ClusterState,
        node: NodeId,
        partition: Partition,
    ) -> Option<(&KeptCopy, Term)> {
        let replica = state.partition(partition)?.replica(node)?;
        let copy = self.copies.get(&partition).filter(|copy| copy.assigned == replica.assigned)?;
        let common =
            state.common_term(node, partition).or_else(|| self.term_at_takeover(state, partition))?;
        (copy.lossy_term <= common).then_some((copy, common))
    }

    fn term_at_takeover(&self, state: &ClusterState, partition: Partition) -> Option<Term> {
        let parted = state.taken_over?.epoch.checked_sub(EPOCHS_PER_TAKEOVER)?;
        let before = Lineage { epoch: parted, ..state.lineage() };
        let descends = self.generation + 1 == state.generation && before.fork_from(&self.lineage).is_none();
        state
            .given_up()
            .get(usize::from(partition))
            .filter(|_| descends)?
            .first_term
            .checked_sub(TERMS_PER_TAKEOVER)
    }
}

impl ClusterState {
    /// Returns the standing of a node's copies; `None` before peer protocol 5.
    pub fn standing(&self, node: NodeId) -> Option<Standing> {
        let member = self.member(node).filter(|_| self.uses_protocol_5())?;
        let absences = self.absences();
        let flushes = self.emptied().terms;
        let mut failovers: Failovers = self.part(FAILOVERS, None);
        let mut copies = BTreeMap::new();
        for (partition, entry) in self.partitions() {
            let Some(replica) = entry.replica(node).filter(|replica| !replica.is_outdated()) else {
                continue;
            };
            let emptied = flushes.get(usize::from(partition)).copied().unwrap_or(0);
            let is_complete = entry.is_in_sync(node) || absences.is_base(partition, node);
            let is_whole = member.announcement.store == StoreCondition::Whole;
            let copy = KeptCopy {
                assigned: replica.assigned,
                term: entry.term,
                lossy_term: match entry.lossy_term {
                    // With one copy of each key no failover is recorded.
                    _ if self.replication_factor == 1 => Term::MAX,
                    term if term == emptied => 0,
                    term => term,
                },
                failovers: failovers.remove(&partition).unwrap_or_default(),
                collected: if is_complete && is_whole { entry.collected } else { 0 },
                emptied,
            };
            copies.insert(partition, copy);
        }
        Some(Standing { generation: self.generation, lineage: self.lineage(), copies })
    }

    /// Returns the highest version that all primaries of a partition after this term began with.
    pub fn continued_from(&self, partition: Partition, term: Term) -> u64 {
        let failovers: Failovers = self.part(FAILOVERS, None);
        continued_from(failovers.get(&partition).map_or(&[], |it| it), term)
    }

    /// Returns the bounds with which the last takeover gave up the copies of each partition.
    pub fn given_up(&self) -> Vec<OlderGeneration> {
        self.part(GIVEN_UP, None)
    }

    /// Returns the data nodes that have not started since the last takeover. Each may bring a copy of any
    /// partition.
    pub fn not_returned(&self) -> BTreeSet<NodeId> {
        let Some(taken) = self.taken_over.filter(|_| self.uses_protocol_5()) else { return BTreeSet::new() };
        let holders = self.members.iter().filter(|(_, member)| self.weight_of(member) > 0);
        &BTreeSet::from_iter(holders.map(|(node, _)| *node)) - &self.started_after(taken.epoch).collect()
    }

    /// Records that nothing is known about the failovers up to now.
    pub(super) fn begin_failovers(&mut self, epoch: Epoch) {
        let unknown = Vec::from_iter(self.partitions().map(|(partition, entry)| (partition, entry.term, 0)));
        self.note_failovers(&unknown, epoch);
    }

    /// Records the partition, the term and the highest version of failovers.
    pub(super) fn note_failovers(&mut self, new: &[(Partition, Term, u64)], epoch: Epoch) {
        if new.is_empty() {
            return;
        }
        let mut failovers: Failovers = self.part(FAILOVERS, None);
        for &(partition, term, highest) in new {
            let known = failovers.entry(partition).or_default();
            known.push((term, highest));
            if known.len() > FAILOVERS_MAX {
                // As one they claim less than each of them.
                let (_, oldest) = known.remove(0);
                known[0].1 = known[0].1.min(oldest);
            }
        }
        self.set_part(FAILOVERS, None, &failovers, epoch);
    }
}

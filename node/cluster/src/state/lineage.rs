//! The lineage of a committed state: which coordinator's process committed which epochs
//! (docs/design/cluster.md#restored-directories).
//!
//! A voter that returns from an older copy of its directory can help to commit a second state for an epoch:
//! the log *forks* into two *branches*. One process commits on one branch only, so two states are of one
//! branch exactly if their lineages name the same stretch for the lower of their epochs.
//!
//! A state that is older than every stretch of the other lineage counts as being of the same branch.

use caskade_base::id::{Epoch, Term};
use serde::{Deserialize, Serialize};

use super::parts::{FIRST_TERMS, LINEAGE};
use super::started::Run;
use super::{ClusterState, Rejected};

/// Maximum of stretches in a lineage; a new one replaces the oldest. Only marks show an older fork.
pub const STRETCHES_MAX: usize = 64;
/// Maximum of stretches of which the state keeps the first terms. Beyond them, the higher version stays of a
/// key that both branches wrote.
const FIRST_TERMS_MAX: usize = 8;

/// Consecutive epochs that one process committed as the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stretch {
    /// The process.
    pub run: Run,
    /// The first of the epochs.
    pub first: Epoch,
}

/// The terms of all partitions just before each of the last stretches, by the stretch's first epoch.
pub(super) type FirstTerms = Vec<(Epoch, Vec<Term>)>;

/// The way to one committed state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// Epoch of the state.
    pub epoch: Epoch,
    /// The last stretches, the oldest first.
    pub stretches: Vec<Stretch>,
}

impl Lineage {
    /// Returns the stretch that contains an epoch; `None` if the lineage does not reach back to it.
    pub fn at(&self, epoch: Epoch) -> Option<Stretch> {
        self.stretches.iter().rev().find(|stretch| stretch.first <= epoch).copied()
    }

    /// Returns the first epoch that is known to differ, if the two states are of different branches.
    pub fn fork_from(&self, other: &Self) -> Option<Epoch> {
        let differs =
            |epoch: &Epoch| matches!((self.at(*epoch), other.at(*epoch)), (Some(a), Some(b)) if a != b);
        let shared = Some(self.epoch.min(other.epoch)).filter(differs)?;
        let firsts = self.stretches.iter().chain(&other.stretches).map(|stretch| stretch.first);
        firsts.filter(|first| *first <= shared).filter(differs).min()
    }
}

impl ClusterState {
    /// Returns the lineage of this state. It has no stretch while version 1 of the peer protocol is in use.
    pub fn lineage(&self) -> Lineage {
        Lineage { epoch: self.epoch, stretches: self.part(LINEAGE, None) }
    }

    /// Applies [`Change::Lead`](super::Change::Lead).
    pub(super) fn lead(&mut self, run: Run, epoch: Epoch) -> Result<(), Rejected> {
        let mut stretches = self.lineage().stretches;
        if stretches.last().is_some_and(|last| last.run == run) {
            return Err("this process committed the last epoch, too".to_owned());
        }
        // An entry may skip epochs; they belong to its stretch.
        let first = self.epoch + 1;
        push_bounded(&mut stretches, Stretch { run, first }, STRETCHES_MAX);
        self.set_part(LINEAGE, None, &stretches, epoch);
        let mut first_terms: FirstTerms = self.part(FIRST_TERMS, None);
        let terms = self.partitions.iter().map(|partition| partition.term).collect();
        push_bounded(&mut first_terms, (first, terms), FIRST_TERMS_MAX);
        self.set_part(FIRST_TERMS, None, &first_terms, epoch);
        Ok(())
    }
}

/// Appends an item, and drops the oldest ones beyond `max`.
pub(super) fn push_bounded<T>(items: &mut Vec<T>, item: T, max: usize) {
    items.push(item);
    items.drain(..items.len().saturating_sub(max));
}

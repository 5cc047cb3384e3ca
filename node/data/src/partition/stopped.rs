//! Decides the transactions that are open in the store of a node that does not run. Pure.
//!
//! A client has its reply once all votes are durable, so the journals may have the only copy of its writes.
//! The rules are those of a decider's poll (rule R14). Invariant: a transaction is dropped only if a complete
//! copy of one of its partitions shows that it was not committed.

use std::collections::{BTreeMap, BTreeSet};

use caskade_base::id::Partition;
use caskade_engine::Record;
use caskade_engine::slots::all_partitions;

use super::execute::record;
use super::journal::{slot_keys, with_slots_inline};
use super::locks::{Locks, Stage, journal_key};

/// The writes of a transaction in one partition that are not applied.
#[derive(Debug)]
pub struct OpenShare {
    /// The records, without versions.
    pub records: Vec<Record>,
    /// Whether the transaction is known to be committed. Otherwise only other nodes know its outcome.
    pub is_certain: bool,
}

/// The contents of all journals of a store.
#[derive(Debug, Default)]
pub struct Open {
    /// The shares of the transactions that are committed, or may be.
    pub shares: Vec<OpenShare>,
    /// The partitions whose journals cannot be read completely.
    pub unreadable: BTreeSet<Partition>,
}

/// The stage of one transaction in each partition that has it.
type Stages = BTreeMap<Partition, Stage>;

impl Open {
    /// Reads the journals. `read` returns the newest record of a key. `is_complete`: whether the store has
    /// every acknowledged write of a partition.
    pub fn read<E>(
        read: impl Fn(&[u8]) -> Result<Option<Record>, E>,
        is_complete: impl Fn(Partition) -> bool,
    ) -> Self {
        let (mut open, mut transactions) = (Self::default(), BTreeMap::<_, Stages>::new());
        for partition in all_partitions() {
            let mut locks = Locks::default();
            let is_read = read(&journal_key(partition)).is_ok_and(|journal| {
                let journal = journal.map(|journal| {
                    let slots = slot_keys(&journal).into_iter().filter_map(|key| read(&key).ok()?);
                    with_slots_inline(journal, &Vec::from_iter(slots))
                });
                locks.take_journal(journal.and_then(|it| it.value).as_deref(), 0).is_ok()
            });
            if !is_read || !locks.unread.is_empty() {
                open.unreadable.insert(partition);
            }
            for held in locks.held {
                transactions.entry(held.id.0).or_default().insert(partition, held.stage);
            }
        }
        for stages in transactions.values() {
            let outcome = outcome(stages, |it| is_complete(it) && !open.unreadable.contains(&it));
            let shares = stages.values().filter_map(Stage::share);
            for share in shares.filter(|share| outcome != Some(false) && !share.writes.is_empty()) {
                let records = share.writes.iter().cloned().map(|(key, effect)| record(key, effect)).collect();
                open.shares.push(OpenShare { records, is_certain: outcome.is_some() });
            }
        }
        open
    }
}

/// Returns whether a transaction is committed; `None` if that depends on a partition that is not complete.
fn outcome(stages: &Stages, is_complete: impl Fn(Partition) -> bool) -> Option<bool> {
    let mut needed = BTreeSet::new();
    for stage in stages.values() {
        match stage {
            Stage::Committed { .. } | Stage::Noted { .. } => return Some(true),
            Stage::Deciding { participants, .. } => needed.extend(participants),
            Stage::Voted { decider, .. } | Stage::Prepared { decider, .. } => needed.extend([decider]),
            Stage::Locked { .. } => {}
        }
    }
    needed.retain(|partition| !stages.contains_key(partition));
    if needed.is_empty() { Some(true) } else { needed.into_iter().any(is_complete).then_some(false) }
}

#[cfg(test)]
mod tests {
    use caskade_kv::Share;

    use super::*;

    #[test]
    fn transaction_is_dropped_only_if_a_complete_partition_lacks_it() {
        let deciding = || {
            (
                1,
                Stage::Deciding {
                    participants: vec![2, 3],
                    share: Share::default(),
                    last: 0,
                    is_awaited: false,
                },
            )
        };
        let voted = |partition| (partition, Stage::Voted { decider: 1, share: Share::default() });
        let prepared =
            || (2, Stage::Prepared { decider: 1, decider_keys: Vec::new(), share: Share::default() });
        let committed = || (1, Stage::Committed { participants: vec![2, 3], version: 1, last: 0 });
        for (stages, is_committed) in [
            (vec![deciding(), voted(2), voted(3)], true),
            (vec![committed(), voted(3)], true),
            (vec![committed(), prepared()], true),
            (vec![voted(2), (3, Stage::Noted { decider: 1 })], true),
            (vec![deciding(), voted(2)], false),
            (vec![voted(2), voted(3)], false),
            (vec![prepared()], false),
        ] {
            let stages = Stages::from_iter(stages);
            assert_eq!(outcome(&stages, |_| true), Some(is_committed), "{stages:?}");
            let of_a_part = outcome(&stages, |partition| stages.contains_key(&partition));
            assert_eq!(of_a_part, is_committed.then_some(true), "{stages:?}");
        }
    }
}

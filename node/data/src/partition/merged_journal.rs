//! The journal of transactions in a merge by value. Pure.
//!
//! A merge judges the writes of a vote key by key, like any other records. The two journals are united,
//! because other partitions still ask for their votes, notes and decisions.
//!
//! A share has only the pages that it changes. On another state of its collection it would leave a head whose
//! other pages do not fit. So a share stays in a journal only while its keys are as they were.

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::replicated::Urgency;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{is_internal, tree_of};
use caskade_kv::collection::Head;
use caskade_kv::staging::ends_steps;
use caskade_kv::{Effect, Share, TransactionId, is_head};

use super::locks::{Held, Locks, Stage, is_journal};
use super::pages::records_of;

fn share_of(stage: &mut Stage) -> Option<&mut Share> {
    match stage {
        Stage::Prepared { share, .. } | Stage::Voted { share, .. } | Stage::Deciding { share, .. } => {
            Some(share)
        }
        Stage::Committed { .. } | Stage::Noted { .. } | Stage::Locked { .. } => None,
    }
}

fn locks_in(record: &Record) -> Option<Locks> {
    let mut locks = Locks::default();
    (is_journal(&record.key) && locks.take_journal(record.value.as_deref(), 0).is_ok()).then_some(locks)
}

/// Returns the keys of clients that a prepared share writes.
fn written_keys(held: &Held) -> impl Iterator<Item = Bytes> {
    let writes = held.stage.share().into_iter().flat_map(|share| &share.writes);
    writes.map(|(key, _)| key).filter(|key| !is_internal(key)).cloned()
}

/// Returns these keys if the share has pages or a head with pages.
fn keys_if_paged(held: &Held) -> Vec<Bytes> {
    let Some(share) = held.stage.share() else { return Vec::new() };
    let is_paged = |(key, effect): &(Bytes, Effect)| match effect {
        Effect::Write { value, user_flags, .. } if is_head(*user_flags) => {
            Head::decode(value).is_some_and(|head| head.paging.is_some())
        }
        // Also a removal: another key may have the tree by now.
        _ => tree_of(key).is_some(),
    };
    if share.writes.iter().any(is_paged) { written_keys(held).collect() } else { Vec::new() }
}

/// Returns the keys that the shares of the selected transactions write; none unless the record is a journal.
pub(crate) fn keys_of_shares(record: &Record, selects: impl Fn(TransactionId) -> bool) -> Vec<Bytes> {
    let held = locks_in(record).map_or_else(Vec::new, |locks| locks.held);
    held.iter().filter(|held| selects(held.id)).flat_map(written_keys).collect()
}

/// Returns the transactions whose shares in a journal write keys.
pub(crate) fn open_transactions(journal: &Record) -> Vec<TransactionId> {
    let held = locks_in(journal).map_or_else(Vec::new, |locks| locks.held);
    held.iter().filter(|held| written_keys(held).next().is_some()).map(|held| held.id).collect()
}

/// Returns the keys that a journal locks for transactions which the journal `other` lacks.
pub(crate) fn locked_keys(journal: &Record, other: &Record) -> Vec<Bytes> {
    let other = locks_in(other).unwrap_or_default();
    let held = locks_in(journal).map_or_else(Vec::new, |locks| locks.held);
    held.into_iter().filter(|held| other.stage(held.id).is_none()).flat_map(|held| held.keys).collect()
}

/// Returns the keys that the shares with pages of a journal write; none for any other record.
pub(crate) fn keys_of_paged_shares(record: &Record) -> Vec<Bytes> {
    locks_in(record).map_or_else(Vec::new, |locks| locks.held.iter().flat_map(keys_if_paged).collect())
}

/// Returns those of these keys whose shares have had pages written before them.
pub(crate) fn keys_of_staged_shares(record: &Record) -> Vec<Bytes> {
    let is_staged =
        |held: &&Held| held.stage.share().is_some_and(|share| share.writes.iter().any(ends_steps));
    locks_in(record)
        .map_or_else(Vec::new, |locks| locks.held.iter().filter(is_staged).flat_map(keys_if_paged).collect())
}

/// Removes the writes of the keys that `is_stale` selects from a journal's shares. A share with pages then
/// loses all its writes. Returns the keys of the removed writes.
pub(crate) fn without_writes(journal: &mut Record, is_stale: impl Fn(&Bytes) -> bool) -> Vec<Bytes> {
    let Some(mut locks) = locks_in(journal) else { return Vec::new() };
    let mut removed = Vec::new();
    locks.held.retain_mut(|held| {
        let stale = Vec::from_iter(written_keys(held).filter(&is_stale));
        let paged = keys_if_paged(held);
        let Some(share) = share_of(&mut held.stage).filter(|_| !stale.is_empty()) else { return true };
        share.writes.retain(|(key, _)| paged.is_empty() && !stale.contains(key));
        removed.extend(if paged.is_empty() { stale } else { paged });
        // An empty vote is still evidence. Nobody asks for a share of the serial commit.
        !share.writes.is_empty() || held.stage.is_of_votes()
    });
    if !removed.is_empty() {
        journal.value = locks.journal(partition_of(&journal.key), Urgency::Now).value;
    }
    removed
}

/// One vote of a journal.
pub(crate) struct Vote {
    held: Held,
    /// The journal's record.
    journal: Record,
}

/// Returns the votes of a journal.
pub(crate) fn votes_in(journal: &Record) -> Vec<Vote> {
    let held = locks_in(journal).map_or_else(Vec::new, |locks| locks.held);
    let votes = held.into_iter().filter(|held| held.stage.is_of_votes() && held.stage.share().is_some());
    votes.map(|held| Vote { held, journal: journal.clone() }).collect()
}

impl Vote {
    /// Returns its writes, pages included, as records of the journal's version.
    pub(crate) fn records(&self) -> Vec<Record> {
        let records = self.held.stage.share().into_iter().flat_map(records_of);
        records.map(|record| Record { version: self.journal.version, ..record }).collect()
    }

    /// Returns whether a journal has its transaction, at any stage.
    pub(crate) fn is_in(&self, journal: &Record) -> bool {
        locks_in(journal).is_some_and(|locks| locks.stage(self.held.id).is_some())
    }

    /// Returns a journal that has only this vote, with these records as its writes.
    pub(crate) fn journal_with(&self, records: Vec<Record>) -> Record {
        let effect = |Record { key, value, user_flags, expiry_ms, .. }| {
            (key, value.map_or(Effect::Remove, |value| Effect::Write { value, user_flags, expiry_ms }))
        };
        let mut held = self.held.clone();
        if let Some(share) = share_of(&mut held.stage) {
            *share = Share { writes: records.into_iter().map(effect).collect(), events: Vec::new() };
        }
        let mut locks = Locks::default();
        locks.held.push(held);
        let value = locks.journal(partition_of(&self.journal.key), Urgency::Now).value;
        Record { value, ..self.journal.clone() }
    }
}

/// Takes the writes out of a journal's votes, pages included. Returns them as records of the journal's
/// version. The votes stay, and lock no key.
pub(crate) fn take_voted(journal: &mut Record) -> Vec<Record> {
    let Some(mut locks) = locks_in(journal) else { return Vec::new() };
    let mut voted = Vec::new();
    for held in &mut locks.held {
        if let Stage::Voted { share, .. } | Stage::Deciding { share, .. } = &mut held.stage {
            voted.extend(records_of(&std::mem::take(share)));
            held.keys.clear();
        }
    }
    journal.value = locks.journal(partition_of(&journal.key), Urgency::Now).value;
    voted.into_iter().map(|record| Record { version: journal.version, ..record }).collect()
}

/// Returns this copy's journal with the transactions of another copy's; `None` if it has them already. Of two
/// stages of one transaction the later one stays.
pub(crate) fn united(mine: Option<&Record>, theirs: &Record) -> Option<Record> {
    let mut locks = mine.map_or_else(|| Some(Locks::default()), locks_in)?;
    let mut is_changed = false;
    for held in locks_in(theirs)?.held {
        let is_later = |own: &Stage| own.share().is_some() && held.stage.share().is_none();
        if locks.stage(held.id).is_none_or(is_later) {
            locks.remove(held.id);
            locks.held.push(held);
            is_changed = true;
        }
    }
    is_changed.then(|| locks.journal(partition_of(&theirs.key), Urgency::Now))
}

/// Takes the writes out of a journal's shares with pages. Their transactions stay in it.
pub(crate) fn take_paged(journal: &mut Record) -> Vec<Record> {
    let (Some(mut locks), mut paged) = (locks_in(journal), Vec::new()) else { return Vec::new() };
    for held in locks.held.iter_mut().filter(|held| !keys_if_paged(held).is_empty()) {
        if let Some(share) = share_of(&mut held.stage) {
            paged.extend(records_of(&std::mem::take(share)));
        }
    }
    journal.value = locks.journal(partition_of(&journal.key), Urgency::Now).value;
    paged
}

/// Returns a journal with one vote for these writes.
#[cfg(test)]
pub(crate) fn journal_with_vote(
    partition: caskade_base::id::Partition,
    writes: Vec<(Bytes, Effect)>,
) -> Record {
    let mut locks = Locks::default();
    let share = Share { writes, events: Vec::new() };
    locks.hold(TransactionId(1), Vec::new(), Stage::Voted { decider: 0, share }, 0);
    locks.journal(partition, Urgency::Now)
}

#[cfg(test)]
mod tests {
    use caskade_engine::spaces::anchor_key;
    use caskade_kv::collection::{Kind, Paging};

    use super::*;

    #[test]
    fn only_the_shares_of_changed_keys_are_dropped() {
        let mut locks = Locks::default();
        for (id, key, is_paged) in [(1, "changed", true), (2, "unchanged", true), (3, "inline", false)] {
            let mut head = Head::default();
            head.paging = is_paged.then(Paging::default);
            let effect = Effect::Write { value: head.encode(), user_flags: Kind::List.flags(), expiry_ms: 0 };
            let share = Share { writes: vec![(key.into(), effect)], events: Vec::new() };
            let stage = Stage::Prepared { decider: 0, decider_keys: Vec::new(), share };
            locks.hold(TransactionId(id), vec![key.into()], stage, 0);
        }
        let mut journal = locks.journal(7, Urgency::Now);
        assert_eq!(keys_of_shares(&journal, |_| true), ["changed", "unchanged", "inline"]);
        assert_eq!(keys_of_paged_shares(&journal), ["changed", "unchanged"]);
        assert!(keys_of_paged_shares(&Record { key: "a key".into(), ..journal.clone() }).is_empty());
        assert_eq!(without_writes(&mut journal, |key| key != "unchanged"), ["changed", "inline"]);
        let kept: Vec<u128> = locks_in(&journal).unwrap().held.iter().map(|held| held.id.0).collect();
        assert_eq!(kept, [2]);
    }

    #[test]
    fn share_that_removes_the_tree_of_a_changed_key_is_dropped() {
        let writes = vec![(anchor_key(7, 1).into(), Effect::Remove), ("renamed".into(), Effect::Remove)];
        let share = Share { writes, events: Vec::new() };
        let stage = Stage::Prepared { decider: 0, decider_keys: Vec::new(), share };
        let mut locks = Locks::default();
        locks.hold(TransactionId(1), vec!["renamed".into()], stage, 0);
        let mut journal = locks.journal(7, Urgency::Now);
        assert_eq!(without_writes(&mut journal, |key| key == "renamed"), ["renamed"]);
        assert_eq!(journal.value, None);
    }

    #[test]
    fn vote_keeps_its_other_writes_and_stays_when_it_has_none() {
        let mut journal =
            journal_with_vote(7, vec![("a".into(), Effect::Remove), ("b".into(), Effect::Remove)]);
        assert_eq!(without_writes(&mut journal, |key| key == "a"), ["a"]);
        assert_eq!(without_writes(&mut journal, |_| true), ["b"]);
        assert!(locks_in(&journal).unwrap().stage(TransactionId(1)).is_some());
    }

    #[test]
    fn united_journal_has_the_transactions_of_both_in_their_later_stages() {
        let voted = journal_with_vote(7, vec![("a".into(), Effect::Remove)]);
        let mut locks = Locks::default();
        for id in [1, 2] {
            locks.hold(TransactionId(id), Vec::new(), Stage::Noted { decider: 0 }, 0);
        }
        let noted = locks.journal(7, Urgency::Now);
        assert_eq!(united(Some(&voted), &noted).as_ref(), Some(&noted));
        assert_eq!(united(Some(&noted), &voted), None);
        assert_eq!(united(None, &voted), Some(voted));
    }
}

//! The journal of transactions in a merge by value. Pure.
//!
//! A prepared share has only the pages that it changes. On another state of its collection it would leave a
//! head whose other pages do not fit. So a merge keeps such a share only if its keys are as they were. It
//! keeps no share whose pages were written before it, because it takes pages only with a stored head.
//!
//! A vote may be an acknowledged write, and the journals that would prove that may be replaced or not merged
//! yet. So a vote without pages is merged key by key, like the records of any write of unknown outcome.

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::replicated::Urgency;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{is_internal, tree_of};

use super::execute::record;
use super::locks::{Held, Locks, Stage, is_journal};
use super::pages::records_of;
use crate::kv::collection::Head;
use crate::kv::staging::ends_steps;
use crate::kv::{Effect, is_head};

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

/// Returns the keys that the shares of a journal write; none for any other record.
pub(crate) fn keys_of_shares(record: &Record) -> Vec<Bytes> {
    locks_in(record).map_or_else(Vec::new, |locks| locks.held.iter().flat_map(written_keys).collect())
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

/// Returns a journal without the shares with pages that write one of these keys, and the keys of those.
pub(crate) fn without_paged_shares(journal: &Record, changed: &[Bytes]) -> (Record, Vec<Bytes>) {
    let Some(mut locks) = locks_in(journal) else { return (journal.clone(), Vec::new()) };
    let is_stale = |held: &mut Held| keys_if_paged(held).iter().any(|key| changed.contains(key));
    let dropped = locks.held.extract_if(.., is_stale).flat_map(|held| keys_if_paged(&held)).collect();
    (locks.journal(partition_of(&journal.key), Urgency::Now), dropped)
}

/// Takes the writes out of a journal's votes without pages. Returns them as records of the journal's version.
pub(crate) fn take_voted(journal: &mut Record) -> Vec<Record> {
    let (Some(mut locks), mut voted) = (locks_in(journal), Vec::new()) else { return Vec::new() };
    for held in locks.held.iter_mut().filter(|held| keys_if_paged(held).is_empty()) {
        if let Stage::Voted { share, .. } | Stage::Deciding { share, .. } = &mut held.stage {
            let writes = std::mem::take(share).writes.into_iter().filter(|(key, _)| !is_internal(key));
            voted.extend(
                writes.map(|(key, effect)| Record { version: journal.version, ..record(key, effect) }),
            );
        }
    }
    if !voted.is_empty() {
        journal.value = locks.journal(partition_of(&journal.key), Urgency::Now).value;
    }
    voted
}

/// Takes the writes out of a journal's shares with pages. Their transactions stay in it.
pub(crate) fn take_paged(journal: &mut Record) -> Vec<Record> {
    let (Some(mut locks), mut paged) = (locks_in(journal), Vec::new()) else { return Vec::new() };
    for held in locks.held.iter_mut().filter(|held| !keys_if_paged(held).is_empty()) {
        if let Stage::Prepared { share, .. } | Stage::Voted { share, .. } | Stage::Deciding { share, .. } =
            &mut held.stage
        {
            paged.extend(records_of(&std::mem::take(share)));
        }
    }
    journal.value = locks.journal(partition_of(&journal.key), Urgency::Now).value;
    paged
}

/// Returns a journal with one vote for these writes.
#[cfg(test)]
pub(crate) fn journal_with_vote(partition: crate::id::Partition, writes: Vec<(Bytes, Effect)>) -> Record {
    let (mut locks, share) = (Locks::default(), crate::kv::Share { writes, events: Vec::new() });
    locks.hold(crate::kv::TransactionId(1), Vec::new(), Stage::Voted { decider: 0, share }, 0);
    locks.journal(partition, Urgency::Now)
}

#[cfg(test)]
mod tests {
    use caskade_engine::spaces::anchor_key;

    use super::*;
    use crate::kv::collection::{Kind, Paging};
    use crate::kv::{Share, TransactionId};

    #[test]
    fn only_a_share_with_pages_of_a_changed_key_is_dropped() {
        let mut locks = Locks::default();
        for (id, key, is_paged) in [(1, "changed", true), (2, "unchanged", true), (3, "inline", false)] {
            let mut head = Head::default();
            head.paging = is_paged.then(Paging::default);
            let effect = Effect::Write { value: head.encode(), user_flags: Kind::List.flags(), expiry_ms: 0 };
            let share = Share { writes: vec![(key.into(), effect)], events: Vec::new() };
            let stage = Stage::Prepared { decider: 0, decider_keys: Vec::new(), share };
            locks.hold(TransactionId(id), vec![key.into()], stage, 0);
        }
        let journal = locks.journal(7, Urgency::Now);
        assert_eq!(keys_of_shares(&journal), ["changed", "unchanged", "inline"]);
        assert_eq!(keys_of_paged_shares(&journal), ["changed", "unchanged"]);
        assert!(keys_of_paged_shares(&Record { key: "a key".into(), ..journal.clone() }).is_empty());
        let (rest, dropped) = without_paged_shares(&journal, &["changed".into(), "inline".into()]);
        assert_eq!(dropped, ["changed"]);
        let kept: Vec<u128> = locks_in(&rest).unwrap().held.iter().map(|held| held.id.0).collect();
        assert_eq!(kept, [2, 3]);
    }

    #[test]
    fn share_that_removes_the_tree_of_a_changed_key_is_dropped() {
        let writes = vec![(anchor_key(7, 1).into(), Effect::Remove), ("renamed".into(), Effect::Remove)];
        let share = Share { writes, events: Vec::new() };
        let stage = Stage::Prepared { decider: 0, decider_keys: Vec::new(), share };
        let mut locks = Locks::default();
        locks.hold(TransactionId(1), vec!["renamed".into()], stage, 0);
        let (rest, dropped) = without_paged_shares(&locks.journal(7, Urgency::Now), &["renamed".into()]);
        assert_eq!((rest.value, dropped), (None, vec!["renamed".into()]));
    }
}

//! The votes in the journal of a copy that is merged by value.
//!
//! Invariant (rule R17): a vote stays a vote until its decider ends it, because the transaction may have been
//! refused. Only a takeover applies the writes of votes at once: the decider may be lost for good, and a
//! client may have had the reply. An event then names the keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::spaces::is_internal;

use super::{
    CopyError, KEY_RECORDS, Merge, MergeVerdict, NAMED_MAX, OwnJournal, PrimaryState, RecordVersion,
    Rejoiner, Staged, records_for, shown,
};
use crate::partition::{
    DataBug, Vote, locked_keys, take_voted, term_of, united, version, votes_in, without_writes,
};

/// The number of the keys that got the writes of undecided votes, and the first of them.
#[derive(Clone, Debug, Default)]
pub(super) struct UndecidedKeys {
    count: u64,
    named: Vec<String>,
}

impl UndecidedKeys {
    /// Returns the end of the event about a merge; nothing without such keys.
    pub(super) fn text(&self) -> String {
        if self.count == 0 {
            return String::new();
        }
        let others = if self.count > self.named.len() as u64 {
            " and others (they are in this node's log)"
        } else {
            ""
        };
        format!(
            "; {} keys got the writes of transactions that were open at the takeover, so check them: \
             {}{others}",
            self.count,
            self.named.join(", ")
        )
    }
}

/// A write of a vote, with the copy of its pages or the reason why it is not taken.
struct StagedWrite {
    record: Record,
    staged: Result<Option<Staged>, MergeVerdict>,
}

/// Returns the pages and other internal records of a share, and its writes of clients' keys.
fn pages_and_writes(records: Vec<Record>) -> (Vec<Record>, Vec<Record>) {
    records.into_iter().partition(|record| is_internal(&record.key))
}

impl Rejoiner {
    /// Returns whether a takeover has left the copy behind.
    pub(super) fn is_takeover(&self, merge: &Merge) -> bool {
        let state = self.shared.state();
        let given_up = state.given_up().get(usize::from(merge.transfer.partition)).copied();
        merge.rule.unmerged.seen.is_some()
            || given_up.is_some_and(|it| {
                it.first_term >= merge.rule.unmerged.first_term || merge.rule.common.is_some()
            })
            || DataBug::MergeAppliesVotes.is_planted()
    }

    /// Returns whether this node's journal is the replica's, or descends from it. Its transactions are then
    /// here already, or have ended.
    pub(super) async fn has_outlived(&self, merge: &Merge, theirs: &Record) -> Result<bool, CopyError> {
        let continued_from =
            self.shared.state().continued_from(merge.transfer.partition, term_of(theirs.version));
        if self.is_takeover(merge) || merge.rule.common.is_some() || theirs.version > continued_from {
            return Ok(false);
        }
        // A journal that was written since the loss is newer even if it has never had these transactions.
        let mut descendants = theirs.version..version(merge.rule.unmerged.first_term, 0);
        if DataBug::NewJournalHidesVotes.is_planted() {
            descendants.end = u64::MAX;
        }
        let is_newer = |primary: &mut PrimaryState| {
            let own = self.transfers.newest_record(primary, &theirs.key)?;
            Ok(own.is_some_and(|own| descendants.contains(&own.version)))
        };
        self.transfers.when_room(merge.transfer, 1, is_newer).await
    }

    /// Takes the writes out of the votes in the replica's journal, and merges them. Returns the keys whose
    /// records they supersede.
    pub(super) async fn decide_votes(
        &self,
        merge: &Merge,
        journal: &mut Record,
    ) -> Result<BTreeSet<Bytes>, CopyError> {
        let (pages, writes) = pages_and_writes(take_voted(journal));
        let mut voted = BTreeSet::new();
        for write in writes {
            let verdict = self.merge_record(merge, &write, &pages).await?;
            if verdict == MergeVerdict::Write {
                self.note_undecided(merge, &write.key);
            }
            if verdict != MergeVerdict::Incomplete {
                voted.insert(write.key);
            }
        }
        Ok(voted)
    }

    fn note_undecided(&self, merge: &Merge, key: &[u8]) {
        let node = merge.transfer.node;
        let key = shown(key).escape_ascii().to_string();
        let mut merged = self.merged.lock();
        let undecided = &mut merged.entry(node).or_default().undecided;
        undecided.count += 1;
        if undecided.count <= super::LOGGED_MAX {
            tracing::warn!(%node, key, "a key got the write of a transaction that was open at the takeover");
        }
        if undecided.named.len() < NAMED_MAX {
            undecided.named.push(key);
        }
    }

    /// Moves the votes of the replica's journal into this node's. Returns the keys that they write.
    pub(super) async fn keep_votes(
        &self,
        merge: &Merge,
        journal: &mut Record,
    ) -> Result<Vec<Bytes>, CopyError> {
        let mut keys = Vec::new();
        for vote in
            votes_in(journal).into_iter().filter(|_| merge.rule.is_unseen(RecordVersion(journal.version)))
        {
            let (pages, records) = pages_and_writes(vote.records());
            let mut writes = Vec::new();
            let is_here = |primary: &mut PrimaryState| {
                Ok(self
                    .transfers
                    .own_journal(primary, merge.transfer.partition)?
                    .whole
                    .is_some_and(|own| vote.is_in(&own)))
            };
            if self.transfers.when_room(merge.transfer, 1, is_here).await? {
                keys.extend(records.into_iter().map(|record| record.key));
                continue;
            }
            for record in records {
                writes.push(StagedWrite { staged: self.stage(merge, &record, &pages).await?, record });
            }
            let add = |primary: &mut PrimaryState| self.add_vote(merge, primary, &vote, &writes);
            let verdicts =
                self.transfers.when_room(merge.transfer, KEY_RECORDS * writes.len().max(1), add).await?;
            for (StagedWrite { record, .. }, verdict) in writes.iter().zip(verdicts) {
                // A write that stays in the vote is not counted, because the decider has yet to judge it.
                if verdict == MergeVerdict::Write {
                    keys.push(record.key.clone());
                } else {
                    self.note_merged(merge, verdict, &record.key, record.value.is_some());
                }
            }
        }
        take_voted(journal);
        Ok(keys)
    }

    /// Orders a journal with the vote. Each of its collections is whole, so that it fits any former state.
    fn add_vote(
        &self,
        merge: &Merge,
        primary: &mut PrimaryState,
        vote: &Vote,
        writes: &[StagedWrite],
    ) -> Result<Vec<MergeVerdict>, CopyError> {
        let partition = merge.transfer.partition;
        let OwnJournal { whole: mut mine, slots } = self.transfers.own_journal(primary, partition)?;
        let locked =
            mine.as_ref().map_or_else(Vec::new, |mine| locked_keys(mine, &vote.journal_with(Vec::new())));
        let mut share = Vec::new();
        let mut verdicts = Vec::new();
        for StagedWrite { record, staged } in writes {
            let verdict = match staged {
                Err(verdict) => *verdict,
                Ok(_) if locked.contains(&record.key) && !merge.open.contains(&record.key) => {
                    MergeVerdict::Conflict
                }
                // The replica's record from before the vote is merged next.
                Ok(_)
                    if record.value.is_none()
                        && self.transfers.newest_record(primary, &record.key)?.is_none() =>
                {
                    MergeVerdict::Write
                }
                Ok(_) => self.decide(merge, primary, record)?,
            };
            if let (MergeVerdict::Write, Ok(staged)) = (verdict, staged) {
                staged.iter().try_for_each(|staged| self.transfers.check_stage(primary, staged))?;
                share.extend(records_for(record, staged.as_ref().map_or(0, |staged| staged.id)));
            }
            verdicts.push(verdict);
        }
        // An older share of these keys has ended, or the replica would not have granted the lock.
        if let Some(mine) = &mut mine {
            without_writes(mine, |key| merge.open.contains(key) && share.iter().any(|it| it.key == key));
        }
        let theirs = vote.journal_with(share);
        if let Some(journal) = united(mine.as_ref(), &theirs) {
            let mut records = Vec::new();
            if merge.needs_origins {
                self.origins.add_shares(primary, partition, &mut records, &theirs)?;
            }
            records.push(self.transfers.order_slots(primary, records.len(), journal, &slots)?);
            self.transfers.order(primary, records);
        }
        Ok(verdicts)
    }
}

//! The state of a primary for each limited database: the bytes of its pages, and the ranks of its keys.
//!
//! The store counts the pages of all databases together, and a write may replace a head without reading it.
//! So the primary notes the pages of each head. Invariant: after one walk through the anchors, these notes
//! are those of the published heads. They end with the term.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::replicated::position_of;
use caskade_engine::spaces::{Database, Space, space_of};
use caskade_engine::{Record, Version};
use caskade_kv::collection::bytes_in_pages;
use caskade_kv::{Action, Operation, Step, Transaction, TwoPhase, is_head};

use super::recency::{READ, Rank, Ranks, WRITTEN};

/// Returns the stored database of a key; `None` if the key is internal.
pub(super) fn database_of(key: &[u8]) -> Option<Database> {
    if let Space::Keys(database) = space_of(key) { Some(database) } else { None }
}

/// Returns whether this is a read after CLIENT NO-TOUCH. The front end marks it by a last step that no client
/// can send.
fn is_without_touch(transaction: &Transaction) -> bool {
    let last = transaction.steps.last();
    matches!(last, Some(Step::One(Operation { action: Action::Stamp { with_value: false }, .. })))
}

fn page_bytes(record: &Record) -> u64 {
    let has_pages = is_head(record.user_flags) && !planted(Mutation::CountOnlyHeads);
    record.value.as_ref().filter(|_| has_pages).map_or(0, bytes_in_pages)
}

/// Returns the bytes that a record counts for, with its pages; 0 for a tombstone.
pub(super) fn counted_bytes(record: &Record) -> u64 {
    if record.value.is_some() { record.stored_bytes() + page_bytes(record) } else { 0 }
}

/// One limited database in one partition.
#[derive(Debug, Default)]
pub(super) struct Tracked {
    /// The bytes in the pages of each head that has any, by its position.
    pages: BTreeMap<u64, u64>,
    /// Their sum.
    pub(super) page_bytes: u64,
    pub(super) ranks: Ranks,
}

impl Tracked {
    pub(super) fn page_bytes_at(&self, position: u64) -> Option<u64> {
        self.pages.get(&position).copied()
    }

    fn note_pages(&mut self, position: u64, record: &Record) {
        let bytes = page_bytes(record);
        let former =
            if bytes > 0 { self.pages.insert(position, bytes) } else { self.pages.remove(&position) };
        self.page_bytes = self.page_bytes + bytes - former.unwrap_or(0);
    }
}

/// The limited databases of one partition.
#[derive(Debug, Default)]
pub(in crate::partition) struct Usage {
    pub(super) databases: BTreeMap<Database, Tracked>,
    /// Position of the next anchor whose owner may be missing from the notes; `None`: they are complete.
    pub(super) unread_from: Option<u64>,
    /// Versions of the anchors whose owners a survey has noted ahead of that walk; `None` without a survey.
    pub(super) surveyed: Option<BTreeSet<Version>>,
    /// Tombstones of the partition when it last had all its copies, or else at the first count of the term.
    pub(super) tombstones: Option<u64>,
}

impl Usage {
    /// Tracks exactly these databases from now on.
    pub(super) fn track(&mut self, databases: &[Database]) {
        self.databases.retain(|database, _| databases.contains(database));
        if self.databases.len() < databases.len() {
            self.unread_from = (!planted(Mutation::ForgetPagesAtFailover)).then_some(0);
            self.surveyed = None;
            for database in databases {
                self.databases.entry(*database).or_default();
            }
        }
    }

    fn of(&self, key: &[u8]) -> Option<&Tracked> {
        self.databases.get(&database_of(key)?)
    }

    fn of_mut(&mut self, key: &[u8]) -> Option<&mut Tracked> {
        self.databases.get_mut(&database_of(key)?)
    }

    /// Returns the bytes in the pages of a published key; `None` if they are not known yet.
    pub(super) fn page_bytes_of(&self, key: &[u8]) -> Option<u64> {
        self.of(key)?.page_bytes_at(position_of(key)).or(self.unread_from.is_none().then_some(0))
    }

    /// Notes the pages of a record that was published earlier.
    pub(super) fn note_found(&mut self, record: &Record) {
        if let Some(tracked) = self.of_mut(&record.key) {
            tracked.note_pages(position_of(&record.key), record);
        }
    }

    /// Notes the records of a write at its publication.
    pub(in crate::partition) fn note_published(&mut self, records: &[Record]) {
        for record in records {
            let Some(tracked) = self.of_mut(&record.key) else { continue };
            let position = position_of(&record.key);
            if record.value.is_some() {
                tracked.ranks.note(position, WRITTEN);
            } else if planted(Mutation::CountEvictedPages) {
                continue;
            }
            tracked.note_pages(position, record);
        }
    }

    /// Notes that a client reads a key.
    pub(in crate::partition) fn note_use(&self, key: &[u8]) {
        self.note(key, READ);
    }

    fn note(&self, key: &[u8], rank: Rank) {
        if let Some(tracked) = self.of(key).filter(|_| !planted(Mutation::ReadIsNoUse)) {
            tracked.ranks.note(position_of(key), rank);
        }
    }

    /// Notes the keys that an operation uses. EXISTS, TYPE, TTL and STRLEN use none.
    pub(in crate::partition) fn note_operation(&self, Operation { key, action }: &Operation) {
        // A lock does not show whether its transaction reads or writes the key.
        let is_write = action.writes() || matches!(action, Action::TwoPhase(..));
        let note = |key: &Bytes| self.note(key, if is_write { WRITTEN } else { READ });
        let note_steps = |transaction: &Transaction| {
            for step in &transaction.steps {
                match step {
                    Step::One(operation) => self.note_operation(operation),
                    step => step.keys().into_iter().for_each(note),
                }
            }
        };
        match action {
            Action::Inspect | Action::Stamp { with_value: false } => {}
            Action::Call(call) => call.keys().for_each(note),
            Action::Evaluated(evaluated) => evaluated.keys().for_each(note),
            Action::Transaction(transaction) if is_without_touch(transaction) => {}
            Action::Transaction(transaction) => note_steps(transaction),
            Action::Once(once) => once.transaction().into_iter().for_each(note_steps),
            Action::TwoPhase(_, TwoPhase::Acquire { keys, .. } | TwoPhase::Hide { keys, .. }) => {
                keys.iter().for_each(note)
            }
            _ => note(key),
        }
    }
}

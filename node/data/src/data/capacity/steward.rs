//! One node's part of a round: it takes its allowances, evicts its excess, and counts its partitions.
//!
//! Invariants: one round runs at a time, for a bounded time. Each admitted write is in the count, or is taken
//! from the allowance that follows from this count.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::{Database, Space, space_of, tree_of};
use parking_lot::Mutex;

use super::budget::share;
use super::hand::{Hand, read_entries, with_serving};
use super::message::{Holding, Report, Round};
use crate::data::cells::{Cells, PrimaryState};
use crate::data::clean::whole_copies;
use crate::data::shared::Accounts;
use crate::host::blocking;
use crate::id::Partition;
use crate::kv::collection::Anchor;
use crate::partition::Gate;

/// Time after which a round begins no further step of its evictions, and the same for reading anchors.
const STEWARD_MS_MAX: u64 = 50;
/// Anchors and scraps of one step.
const STEP_ROOTS: usize = 64;

#[derive(Default)]
struct State {
    /// Number of the last report.
    reported: u64,
    hands: BTreeMap<Database, Hand>,
}

/// The performer of the rounds on one node.
pub(super) struct Steward {
    cells: Arc<Cells>,
    state: Mutex<State>,
    /// Keys that it has evicted from all databases, since the last reset.
    pub(super) evicted_keys: AtomicU64,
}

impl Steward {
    pub(super) fn new(cells: &Arc<Cells>) -> Arc<Self> {
        let (state, evicted_keys) = Default::default();
        Arc::new(Self { cells: Arc::clone(cells), state, evicted_keys })
    }

    /// Performs a round. Returns `None` if this node has other limits, or is still in another round. Blocks.
    pub(super) fn perform(&self, round: &Round) -> Option<Report> {
        let (accounts, mut state) = (self.cells.shared.allowances.accounts(), self.state.try_lock()?);
        if accounts.since != round.since {
            return None;
        }
        blocking(|| {
            if round.after == state.reported {
                self.follow_grants(&accounts, round, &mut state.hands);
            }
            state.reported += 1;
            Some(Report { number: state.reported, ..self.count(&accounts) })
        })
    }

    fn follow_grants(&self, accounts: &Accounts, round: &Round, hands: &mut BTreeMap<Database, Hand>) {
        let evicting = round.grants.values().filter(|grant| grant.excess > 0).count() as u64;
        hands.retain(|database, _| accounts.all.contains_key(database));
        for (&database, grant) in &round.grants {
            let Some(account) = accounts.all.get(&database) else { continue };
            {
                let mut balance = account.balance.lock();
                (balance.total, balance.room) =
                    (Some(grant.total), grant.allowance.saturating_sub(balance.taken));
            }
            if grant.excess > 0 {
                let until_ms = self.cells.shared.host.monotonic_ms() + STEWARD_MS_MAX.div_ceil(evicting);
                let hand = hands.entry(database).or_default();
                let keys = hand.evict(&self.cells, (database, grant.excess), until_ms);
                account.balance.lock().evicted_keys += keys;
                self.evicted_keys.fetch_add(keys, Ordering::Relaxed);
            }
        }
    }

    fn count(&self, accounts: &Accounts) -> Report {
        let (shared, mut report) = (&self.cells.shared, Report::default());
        for (database, account) in &accounts.all {
            let mut balance = account.balance.lock();
            let holding = Holding {
                taken: std::mem::take(&mut balance.taken),
                is_short: std::mem::take(&mut balance.is_short),
                evicted_keys: balance.evicted_keys,
                known_total: balance.total.map_or(0, |total| total.bytes),
                ..Holding::default()
            };
            report.databases.insert(*database, holding);
        }
        let (view, databases) = (shared.view.load_full(), Vec::from_iter(accounts.all.keys().copied()));
        let until_ms = shared.host.monotonic_ms() + STEWARD_MS_MAX;
        for partition in all_partitions().filter(|it| view.primaries[usize::from(*it)] == Some(shared.node)) {
            let is_whole = whole_copies(&view.state, partition).is_some();
            while let Some(Some((term, from))) = with_serving(&self.cells, partition, |primary| {
                let unread = primary.track(&databases).filter(|_| shared.host.monotonic_ms() < until_ms);
                if unread.is_none() {
                    self.add(&mut report, accounts, (partition, is_whole), primary);
                }
                Some(primary.term()).zip(unread)
            }) {
                let (owners, next) = self.read_owners(partition, from);
                let note = |it: &mut PrimaryState| it.note_owners(&shared.allowances, &owners, (from, next));
                self.cells.with_primary(partition, term, note);
            }
        }
        report
    }

    /// Adds a partition to a report, under its lock.
    fn add(
        &self,
        report: &mut Report,
        accounts: &Accounts,
        (partition, is_whole): (Partition, bool),
        primary: &mut PrimaryState,
    ) {
        let (shared, mut is_partial) = (&self.cells.shared, false);
        for ((&database, holding), account) in report.databases.iter_mut().zip(accounts.all.values()) {
            let stored = shared.engine.space_stats(partition, Space::Keys(database));
            let count = primary.count(&shared.allowances, database, stored).unwrap_or_default();
            holding.bytes.push(count.bytes);
            holding.leaving += count.leaving;
            holding.evictable += match account.limit.policy.may_evict(false) {
                true => count.bytes,
                false => share(count.bytes, stored.expiring_keys, stored.live_keys),
            };
            is_partial |= count.is_partial;
        }
        report.partitions.push((partition, is_partial));
        let tombstones = shared.engine.partition_stats(partition).tombstones;
        report.held_tombstones += primary.held_tombstones(tombstones, is_whole);
    }

    /// Returns the keys of limited databases that own the next anchors, and the position after these. The
    /// pages of a damaged key count from its next write on.
    fn read_owners(&self, partition: Partition, from: u64) -> (Vec<Record>, Option<u64>) {
        let shared = &self.cells.shared;
        let (roots, next) = shared.engine.live_entries(partition, Space::Roots, from, STEP_ROOTS);
        let owner = |root: Record| match tree_of(&root.key)? {
            (_, None) => Some(Anchor::decode(&root.value?)?.owner),
            (_, Some(_)) => None,
        };
        let is_limited =
            |key: &Bytes| matches!(space_of(key), Space::Keys(it) if shared.allowances.policy(it).is_some());
        let owners = read_entries(&shared.engine, partition, &roots).into_iter().filter_map(owner);
        (owners.filter(is_limited).filter_map(|key| shared.engine.read(&key).ok()?).collect(), next)
    }
}

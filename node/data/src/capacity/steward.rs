//! One node's part of a round: it takes its allowances, evicts its excess, and counts its partitions.
//!
//! Invariants: one round runs at a time, for a bounded time. Each admitted write is in the count, or is taken
//! from the allowance that follows from this count.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use caskade_base::host::blocking;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::{Database, Space};
use parking_lot::Mutex;

use super::budget::{ceiling_of, share};
use super::first_count::FirstCounts;
use super::hand::{Hand, with_serving};
use super::ladder::{Growth, Ladder};
use super::message::{Holding, Report, Round};
use crate::cells::{Cells, PrimaryState};
use crate::maintenance::clean::whole_copies;
use crate::partition::{Census, OLDEST, READ, Rank, Unseen};
use crate::shared::Accounts;

/// Time after which a round begins no further step of its evictions, and the same for reading anchors.
const STEWARD_MS_MAX: u64 = 50;
/// Time for which a new primary watches the use of its keys before it evicts one without a seen use.
const WATCH_MS: u64 = 1_000;

/// One limited database on this node.
struct Tended {
    hand: Hand,
    ladder: Ladder,
    /// The ranks of the partitions that the present round has counted.
    census: Census,
    /// Whether the present round had an excess.
    evicts: bool,
}

#[derive(Default)]
struct State {
    /// Number of the last report.
    reported: u64,
    tended: BTreeMap<Database, Tended>,
    first_counts: FirstCounts,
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
            state.tended.retain(|database, _| accounts.all.contains_key(database));
            for database in accounts.all.keys() {
                state.tended.entry(*database).or_insert_with(|| Tended {
                    hand: Hand::default(),
                    ladder: Ladder::new(self.cells.shared.host.monotonic_ms()),
                    census: Census::default(),
                    evicts: false,
                });
            }
            if round.after == state.reported {
                self.follow_grants(&accounts, round, &mut state.tended);
            }
            let mut report = self.count(&accounts, &mut state);
            self.rank(&mut report, &mut state.tended);
            state.reported += 1;
            Some(Report { number: state.reported, ..report })
        })
    }

    /// Frees the memory of unfinished counts, after the last limit was removed.
    pub(super) fn forget_counts(&self) {
        if let Some(mut state) = self.state.try_lock() {
            state.first_counts = FirstCounts::default();
        }
    }

    fn follow_grants(&self, accounts: &Accounts, round: &Round, tended: &mut BTreeMap<Database, Tended>) {
        let host = &self.cells.shared.host;
        let evicting = round.grants.values().filter(|grant| grant.excess > 0).count() as u64;
        for (&database, grant) in &round.grants {
            let Some((account, own)) = accounts.all.get(&database).zip(tended.get_mut(&database)) else {
                continue;
            };
            let ceiling = ceiling_of(account.limit);
            account.note_count(grant.total, grant.allowance, ceiling, host.monotonic_ms());
            if planted(Mutation::EvictUsedUnderPressure) && grant.total.bytes > ceiling {
                (OLDEST..READ).for_each(|_| self.shift(all_partitions(), database, OLDEST));
            }
            own.evicts = grant.excess > 0;
            if own.evicts {
                let until_ms = host.monotonic_ms() + STEWARD_MS_MAX.div_ceil(evicting);
                let threshold = &mut own.ladder.threshold;
                let keys = own.hand.evict(&self.cells, (database, grant.excess), threshold, until_ms);
                account.balance.lock().evicted_keys += keys;
                self.evicted_keys.fetch_add(keys, Ordering::Relaxed);
            }
        }
    }

    /// Performs the shifts that the counts make due, and adds the idle times to the report.
    fn rank(&self, report: &mut Report, tended: &mut BTreeMap<Database, Tended>) {
        let now_ms = self.cells.shared.host.monotonic_ms();
        for ((&database, holding), own) in report.databases.iter_mut().zip(tended.values_mut()) {
            // Under `volatile-lru` the candidates may be few, and turn over long before the database does.
            let present =
                if std::mem::take(&mut own.evicts) { holding.evictable } else { holding.bytes.iter().sum() };
            let growth = Growth { added: holding.taken, present };
            if let Some(kept) = own.ladder.note(&std::mem::take(&mut own.census), growth, now_ms) {
                self.shift(report.partitions.iter().map(|(partition, _)| *partition), database, kept);
            }
            holding.bytes.extend([own.ladder.idle_ms(now_ms), self.cells.shared.memory.surplus_ppm()]);
        }
    }

    fn shift(&self, partitions: impl Iterator<Item = Partition>, database: Database, kept: Rank) {
        for partition in partitions {
            with_serving(&self.cells, partition, |primary| primary.shift_ranks(database, kept));
        }
    }

    fn count(&self, accounts: &Accounts, State { tended, first_counts, .. }: &mut State) -> Report {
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
        let began_ms = shared.host.monotonic_ms();
        let until_ms = began_ms + STEWARD_MS_MAX;
        // Writes may wait meanwhile, and must not time out.
        let watched_ms = began_ms + WATCH_MS.min(shared.live.request_timeout_ms() / 4);
        let is_in_time = || shared.host.monotonic_ms() < until_ms;
        for partition in all_partitions().filter(|it| view.primaries[usize::from(*it)] == Some(shared.node)) {
            let is_whole = whole_copies(&view.state, partition).is_some();
            let mut goes_on = true;
            while let Some(Some((term, from))) = with_serving(&self.cells, partition, |primary| {
                let unread = primary.track(&databases).filter(|_| goes_on && is_in_time());
                if unread.is_none() {
                    self.add((&mut report, tended), accounts, (partition, is_whole), watched_ms, primary);
                }
                Some(primary.term()).zip(unread)
            }) {
                goes_on = first_counts.walk(&self.cells, (partition, term), from);
            }
        }
        let until_ms = shared.host.monotonic_ms() + STEWARD_MS_MAX;
        first_counts.survey(&self.cells, || shared.host.monotonic_ms() < until_ms);
        report
    }

    /// Adds a partition to a report and to the censuses, under its lock. `watched_ms`: the time until which a
    /// new primary watches its keys.
    fn add(
        &self,
        (report, tended): (&mut Report, &mut BTreeMap<Database, Tended>),
        accounts: &Accounts,
        (partition, is_whole): (Partition, bool),
        watched_ms: u64,
        primary: &mut PrimaryState,
    ) {
        let (shared, mut is_partial) = (&self.cells.shared, false);
        let databases = report.databases.iter_mut().zip(accounts.all.values()).zip(tended.values_mut());
        for (((&database, holding), account), own) in databases {
            let stored = shared.engine.space_stats(partition, Space::Keys(database));
            let unseen = Unseen { rank: own.ladder.rank_of_unseen(), spared_until_ms: watched_ms };
            primary.count_ranks(database, stored.live_keys, unseen, &mut own.census);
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
}

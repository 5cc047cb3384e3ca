//! The limits of the databases on this node, and the bytes by which its partitions may still grow.
//!
//! Invariant: a database grows only within an *allowance* of the coordinator, and by one write beyond it. A
//! new or changed limit begins without an allowance. Rejects a write that is larger than its whole limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use caskade_api::backlog::Backlog;
use caskade_api::capacity::Policy;
use caskade_base::id::Epoch;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::replicated::{Store, position_of};
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::Database;
use caskade_kv::Failure;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::limits::LiveLimits;
use crate::partition::{Denial, Gate};

const NO_ALLOWANCE: &str = "the limit of this database leaves no room at present; nothing was written; \
    retry; if that lasts, `caskctl status` shows which nodes are down";
const PAUSED: &str = "this database is at its limit, and evicts no further keys while a node is missing; \
    nothing was written; start or replace that node, as `caskctl doctor` describes";

/// The limit of one database, as the committed state has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// Live bytes of one copy of its keys.
    pub bytes: u64,
    /// Its behaviour at the limit.
    pub policy: Policy,
}

/// Whether a database can grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Fill {
    /// It has room, or an eviction makes room.
    #[default]
    Open,
    /// It is at its limit, and has no key that may be evicted.
    Full,
    /// It is at its limit, and a node holds too many tombstones for a copy that is away.
    Paused,
}

/// The state of a database in the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Total {
    pub(crate) bytes: u64,
    pub(crate) evicted_keys: u64,
    pub(crate) fill: Fill,
}

/// The figures of one limited database on this node.
#[derive(Debug, Default)]
pub(crate) struct Balance {
    /// The coordinator's last count.
    pub(crate) total: Option<Total>,
    /// Bytes that writes may still add.
    pub(crate) room: u64,
    /// Bytes that they have added since this node's last count.
    pub(crate) taken: u64,
    /// Whether a write had to wait since then.
    pub(crate) is_short: bool,
    /// Time since when writes wait without any room, in milliseconds of the monotonic clock.
    short_since_ms: Option<u64>,
    /// Keys that this node has evicted.
    pub(crate) evicted_keys: u64,
    /// Time of the last count by which eviction kept up, or else of the first one; by the monotonic clock.
    kept_up_ms: u64,
}

/// One limited database.
#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) limit: Limit,
    pub(crate) balance: Mutex<Balance>,
}

impl Account {
    /// Takes the coordinator's count, and the allowance that follows from it.
    pub(crate) fn note_count(&self, total: Total, allowance: u64, ceiling: u64, now_ms: u64) {
        let mut balance = self.balance.lock();
        // Under steady writes a cache always has a small excess, but no part of that is old.
        let keeps_up = |former: Total| {
            self.excess(former) == 0 || total.bytes <= ceiling && total.evicted_keys > former.evicted_keys
        };
        if balance.total.replace(total).is_none_or(keeps_up) {
            balance.kept_up_ms = now_ms;
        }
        balance.room = allowance.saturating_sub(balance.taken);
    }

    /// Returns the bytes that eviction has yet to free. A full database has no key that could be evicted.
    fn excess(&self, total: Total) -> u64 {
        match total.fill {
            Fill::Open | Fill::Paused => total.bytes.saturating_sub(self.limit.bytes),
            Fill::Full => 0,
        }
    }
}

/// The limits of one committed state.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    /// Epoch of their last change.
    pub(crate) since: Epoch,
    /// By stored database.
    pub(crate) all: BTreeMap<Database, Arc<Account>>,
}

/// The limits that this node enforces.
pub(crate) struct Allowances {
    engine: Store,
    live: Arc<LiveLimits>,
    /// Whether any database has a limit. Without one, a request reads nothing else here.
    is_any: AtomicBool,
    accounts: ArcSwap<Accounts>,
}

impl Allowances {
    pub(super) fn new(engine: &Store, live: &Arc<LiveLimits>) -> Self {
        let (is_any, accounts) = Default::default();
        Self { engine: engine.clone(), live: Arc::clone(live), is_any, accounts }
    }

    /// Returns the gate for writes, if any database has a limit.
    #[inline]
    pub(crate) fn gate(&self) -> Option<&dyn Gate> {
        if self.is_any.load(Ordering::Acquire) { Some(self) } else { None }
    }

    /// Returns the present limits.
    pub(crate) fn accounts(&self) -> Arc<Accounts> {
        self.accounts.load_full()
    }

    /// Returns the bytes above the limits in the whole cluster, and the longest time for which one of these
    /// databases has been above its ceiling or has evicted nothing.
    pub(crate) fn backlog(&self, now_ms: u64) -> Backlog {
        let mut backlog = Backlog::default();
        for account in self.accounts().all.values() {
            let balance = account.balance.lock();
            if let Some(excess @ 1..) = balance.total.map(|total| account.excess(total)) {
                backlog.amount = backlog.amount.saturating_add(excess);
                backlog.age_ms = backlog.age_ms.max(now_ms.saturating_sub(balance.kept_up_ms));
            }
        }
        backlog
    }

    /// Replaces the limits. An unchanged one keeps its allowance.
    pub(crate) fn adopt(&self, since: Epoch, limits: impl Iterator<Item = (Database, Limit)>) {
        let former = self.accounts();
        let account = |(database, limit)| match former.all.get(&database) {
            Some(account) if account.limit == limit => (database, Arc::clone(account)),
            changed => {
                let evicted_keys = changed.map_or(0, |account| account.balance.lock().evicted_keys);
                let balance = Mutex::new(Balance { evicted_keys, ..Balance::default() });
                (database, Arc::new(Account { limit, balance }))
            }
        };
        let all: BTreeMap<_, _> = limits.map(account).collect();
        self.is_any.store(!all.is_empty(), Ordering::Release);
        self.accounts.store(Arc::new(Accounts { since, all }));
    }
}

impl Gate for Allowances {
    fn policy(&self, database: Database) -> Option<Policy> {
        self.accounts.load().all.get(&database).map(|account| account.limit.policy)
    }

    fn take(&self, database: Database, bytes: u64, now_ms: u64) -> Result<(), Denial> {
        let accounts = self.accounts.load();
        let Some(account) = accounts.all.get(&database) else { return Ok(()) };
        let mut balance = account.balance.lock();
        let failure = match balance.total.unwrap_or_default().fill {
            // It would evict all other keys, and then itself.
            _ if bytes > account.limit.bytes => Failure::database_full(),
            Fill::Full => Failure::database_full(),
            Fill::Paused => Failure::Refused(PAUSED.to_owned()),
            Fill::Open if balance.room > 0 || planted(Mutation::OutrunEviction) => {
                (balance.room, balance.taken) = (balance.room.saturating_sub(bytes), balance.taken + bytes);
                balance.short_since_ms = None;
                return Ok(());
            }
            Fill::Open => {
                balance.is_short = true;
                // Before the request's own time-out, whose error would blame a lock.
                let patience_ms = self.live.request_timeout_ms() * 9 / 10;
                if now_ms < *balance.short_since_ms.get_or_insert(now_ms) + patience_ms {
                    return Err(Denial::Wait);
                }
                return Err(Denial::Refuse(Failure::Refused(NO_ALLOWANCE.to_owned())));
            }
        };
        balance.short_since_ms = None;
        Err(Denial::Refuse(failure))
    }

    fn live_bytes(&self, key: &[u8]) -> u64 {
        if self.engine.is_live(key) { self.engine.record_bytes(key) } else { 0 }
    }

    fn has_version(&self, key: &[u8], version: u64) -> bool {
        self.engine.has_version(partition_of(key), position_of(key), version)
    }
}

#[cfg(test)]
mod tests {
    use caskade_engine::Options;
    use caskade_engine::testing::FaultyFileSystem;

    use super::*;

    #[test]
    fn write_without_an_allowance_is_refused_at_its_time_out_and_only_an_unchanged_limit_keeps_one() {
        let (engine, _) = Store::open_on(Arc::new(FaultyFileSystem::new()), Options::new("/store")).unwrap();
        // The default time-out is 0.
        let allowances = Allowances::new(&engine, &Arc::default());
        let adopt =
            |bytes| allowances.adopt(1, [(1, Limit { bytes, policy: Policy::AllkeysLru })].into_iter());
        let refused = || Err(Denial::Refuse(Failure::Refused(NO_ALLOWANCE.to_owned())));
        let grant = || allowances.accounts().all[&1].balance.lock().room = 10;
        adopt(1000);
        grant();
        adopt(1000);
        assert_eq!([1, 1, 0].map(|database| allowances.take(database, 500, 0)), [Ok(()), refused(), Ok(())]);
        grant();
        adopt(900);
        assert_eq!(allowances.take(1, 1, 0), refused());
    }

    #[test]
    fn backlog_grows_old_only_above_the_ceiling_or_without_evictions() {
        let (engine, _) = Store::open_on(Arc::new(FaultyFileSystem::new()), Options::new("/store")).unwrap();
        let allowances = Allowances::new(&engine, &Arc::default());
        allowances.adopt(1, [(1, Limit { bytes: 1000, policy: Policy::VolatileLru })].into_iter());
        for (now_ms, bytes, evicted_keys, fill, amount, age_ms) in [
            (100, 5000, 0, Fill::Open, 4000, 0),
            (200, 3000, 1, Fill::Open, 2000, 100),
            (300, 1030, 2, Fill::Open, 30, 0),
            (400, 1020, 3, Fill::Open, 20, 0),
            (500, 1020, 3, Fill::Paused, 20, 100),
            (600, 1020, 3, Fill::Full, 0, 0),
            (700, 2000, 3, Fill::Open, 1000, 0),
        ] {
            allowances.accounts().all[&1].note_count(Total { bytes, evicted_keys, fill }, 0, 1040, now_ms);
            assert_eq!(allowances.backlog(now_ms), Backlog { amount, age_ms }, "at {now_ms}");
        }
    }
}

//! The checks of the databases that have a limit.

use super::{Advised, Examined};
use crate::capacity::DatabaseLimit;
use crate::show_size;

/// Use of a limit without eviction, in percent, from which on a finding is due.
const NEAR_PERCENT: u64 = 90;
/// Evictions from which on the partitions may have more tombstones than nodes keep for backups.
const MANY_EVICTIONS: u64 = 4 << 20;

fn cause(of: &DatabaseLimit, what: &str) -> String {
    format!("database {} (limit {}, {}) {what}", of.database, show_size(of.limit_bytes), of.policy)
}

/// Returns a cause for each limit that fits.
fn causes(of: &Examined, fits: impl Fn(&DatabaseLimit) -> bool, what: &str) -> Vec<String> {
    of.status.limits.iter().filter(|limit| fits(limit)).map(|limit| cause(limit, what)).collect()
}

fn make_room(of: &DatabaseLimit) -> String {
    let doubled = show_size(of.limit_bytes.saturating_mul(2));
    format!("delete keys, or raise the limit, such as by `caskctl database limit {} {doubled}`", of.database)
}

pub(super) fn database_full(of: &Examined) -> Vec<Advised> {
    let advised = |limit: &DatabaseLimit| Advised {
        cause: cause(limit, "is full, and rejects the writes that add data"),
        remedy: format!("{}; start or replace nodes that are down", make_room(limit)),
    };
    of.status.limits.iter().filter(|limit| limit.is_full).map(advised).collect()
}

pub(super) fn database_near_limit(of: &Examined) -> Vec<Advised> {
    let is_near = |it: &DatabaseLimit| it.used_bytes >= Some(it.limit_bytes / 100 * NEAR_PERCENT);
    let advised = |limit: &DatabaseLimit| Advised {
        cause: cause(limit, &format!("uses over {NEAR_PERCENT} % of its limit")),
        remedy: make_room(limit),
    };
    of.status
        .limits
        .iter()
        .filter(|it| !it.policy.evicts() && !it.is_full && is_near(it))
        .map(advised)
        .collect()
}

pub(super) fn cache_shortens_history(of: &Examined) -> Vec<String> {
    let has_history = of.setting("history_keep_s").any(|(_, keep_s)| keep_s != "0");
    let what = "fills history_bytes with evicted keys, which can shorten the history of all databases";
    causes(of, |it| has_history && it.policy.evicts() && it.evicted_keys > 0, what)
}

pub(super) fn cache_enlarges_backups(of: &Examined) -> Vec<String> {
    let has_backups = of.figure("caskade_last_backup_s").any(|(_, time_s)| time_s > 0);
    let what = "evicts so many keys that an incremental backup may copy all databases again";
    causes(of, |it| has_backups && it.policy.evicts() && it.evicted_keys >= MANY_EVICTIONS, what)
}

//! The checks of the background jobs, one for each. A node of an older release reports no backlog.

use super::{About, Examined, Finding, Severity};
use crate::NodeRow;
use crate::backlog::{Job, Reading};
use crate::text::seconds;

/// Bytes of the data files for each live byte from which on merges are behind.
const BYTES_PER_LIVE: u64 = 4;
/// Bytes that the data files may have beyond that.
const DEAD_BYTES_FREE: u64 = 1 << 30;

/// Returns a finding for each job that is behind on a node.
pub(super) fn jobs_behind(of: &Examined) -> Vec<Finding> {
    let mut found = Vec::new();
    for &job in Job::ALL {
        let mut causes = if job == Job::Merges { bloated_stores(of) } else { Vec::new() };
        for (id, member) in &of.members {
            let reading = member.info.get(job.field()).and_then(|text| Reading::parse(text));
            let behind = reading.filter(Reading::is_behind);
            causes.extend(behind.map(|reading| cause(job, of.status.name_of(id), reading)));
        }
        let remedy = meaning_and_remedy(job).1;
        found.extend(causes.into_iter().map(|cause| Finding {
            check: job.check(),
            severity: Severity::Warning,
            cause,
            remedy: remedy.to_owned(),
        }));
    }
    found
}

/// Describes the check of a job.
pub(super) fn about(job: Job) -> About {
    let (effect, remedy): (&str, &str) = meaning_and_remedy(job);
    About {
        name: job.check(),
        severity: Severity::Warning,
        meaning: format!("A node {effect}.").into(),
        remedy,
    }
}

/// Returns the causes that need no backlog. They also show merges that a setting has switched off.
fn bloated_stores(of: &Examined) -> Vec<String> {
    let is_bloated = |row: &&NodeRow| {
        row.disk_bytes
            > row.stored_live_bytes().saturating_mul(BYTES_PER_LIVE).saturating_add(DEAD_BYTES_FREE)
    };
    let what = "stores many more dead records than live ones: its compaction is behind";
    of.up().filter(is_bloated).map(|row| format!("node {} {what}", row.label())).collect()
}

fn cause(job: Job, node: &str, reading: Reading) -> String {
    let meaning = meaning_and_remedy(job).0;
    let backlog = format!("backlog in {}: {}", job.unit(), reading.backlog.amount);
    let age = seconds(reading.backlog.age_ms / 1000);
    match reading.limit_ms.filter(|limit_ms| *limit_ms > 0) {
        Some(limit_ms) => {
            format!("node {node} {meaning}; {backlog}; age: {age}, above {}", seconds(limit_ms / 1000))
        }
        None => format!("node {node} {meaning}; {backlog}; the rate that is set is too low for its store"),
    }
}

/// Returns the effect of a job's delay, as the predicate of a sentence about its node, and the remedy.
fn meaning_and_remedy(job: Job) -> (&'static str, &'static str) {
    match job {
        Job::Expiry => (
            "removes expired keys late, so they take memory",
            "check its processors and its disk; if they are busy, add a node or write fewer keys with a TTL",
        ),
        Job::Tombstones => (
            "keeps deleted keys in memory for a copy that is absent or incomplete",
            "start or replace the nodes that are down, and let the copies end: `caskctl tasks` shows them",
        ),
        Job::Copies => (
            "copies partitions to other nodes too slowly",
            "`caskctl tasks` shows the copies; continue a paused plan, or raise its throttle, \
             migration_bytes_per_s and background_bytes_per_s",
        ),
        Job::Eviction => (
            "evicts too slowly, so a database stays above its limit",
            "start or replace the nodes that are down; raise the limit, or write less to that database",
        ),
        Job::Voters => (
            "has not spread the voters over the zones, so the loss of one zone may stop the cluster",
            "check the network and the disks of the nodes in the zones with few voters; `caskctl status` \
             shows the voters",
        ),
        Job::Scrub => (
            "verifies its data files too rarely, so damage may stay unnoticed",
            "raise scrub_bytes_per_s and background_bytes_per_s",
        ),
        Job::Healing => (
            "has damaged data files that are not healed, so some records lack a copy",
            "start the nodes that are down, and check its free disk space; `caskctl events` names the \
             records that no copy has",
        ),
        Job::Repair => (
            "has not compared some partitions with their copies, so a difference may stay unnoticed",
            "check its load and its network to the other nodes, or raise repair_interval_ms",
        ),
        Job::Merges => (
            "compacts its data files late, so dead records take disk space",
            "widen merge_window, or raise merge_bytes_per_s and background_bytes_per_s",
        ),
        Job::Hints => (
            "lacks hint files, so its next start is slow",
            "check its free disk space, and raise merge_bytes_per_s: hint files are written between \
             compactions",
        ),
        Job::History => (
            "keeps history beyond history_keep_s or history_bytes",
            "check its disk, and raise merge_bytes_per_s: the history is trimmed between compactions",
        ),
        Job::Sweep => (
            "frees the pages of removed collections late, so they take memory and disk space",
            "check its processors and its disk; if they are busy, add a node",
        ),
        Job::Release => (
            "keeps the data of partitions that have moved to other nodes",
            "check its lease and its free disk space; its log has the reason",
        ),
        Job::Transactions => (
            "has unfinished transactions, whose keys stay locked",
            "start or replace the nodes that are down; `caskctl events` names a node that they wait for",
        ),
    }
}

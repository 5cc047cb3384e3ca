//! Counts the disk reads of every walk and background job, over data that exceed the page cache.
//!
//! No case may need a read for each key, or wait for the disk under a partition's lock. The cases run in the
//! order of [`CASES`] on one cluster, and each begins with empty caches. The lists of the jobs and of the
//! commands come from the code, so a new one fails the test until it has a case.

mod collections;
mod jobs;
mod walks;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use caskade_api::backlog::Job;
use caskade_config::Settings;
use caskade_engine::options::Index;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::Space;
use futures::future::LocalBoxFuture;
use rand::rngs::StdRng;
use tempfile::TempDir;

use super::former_bugs::cluster::{SceneCluster, Traces, sleep_ms};
use super::reply::Reply;
use super::stage::demand;
use crate::pace::{self, Pace};
use crate::run::{Failed, Report};

const KEYS: usize = 8_000;
const VALUE_BYTES: usize = 500;
/// Hashes with pages.
const HASHES: usize = 1_500;
/// Keys for each read that a case may make on all nodes together.
const KEYS_PER_READ: usize = 20;
/// The same for those hashes. A request takes at most fifty, of which a node needs the half that it
/// serves, and a case may pass through the files several times.
const HASHES_PER_READ: usize = 2;
/// Bytes for which the page cache of a node has room: a tenth of its data.
const CACHEABLE_BYTES: u64 = 300 << 10;
/// Rounds of the engine's thread after which it has freed all that it read ahead.
const FORGETTING_ROUNDS: usize = 32;

type Course = for<'a> fn(&'a ColdCluster) -> LocalBoxFuture<'a, Result<(), String>>;

macro_rules! cases {
    ($( $names:literal => $course:path, )+) => {
        &[ $( ($names, |cluster| Box::pin($course(cluster))) ),+ ]
    };
}

/// The jobs, the commands of nodes in upper case, and those of `caskctl`, each with the case that covers it.
/// `export` of a cluster copies as `backup` does, and `scan` is SCAN.
const CASES: &[(&str, Course)] = cases! {
    "SCAN scan" => walks::scan,
    "SCAN" => walks::scan_by_type,
    "KEYS" => walks::keys,
    "DBSIZE RANDOMKEY CASK.CLUSTER CASK.DATABASES" => walks::counts,
    "verify" => walks::digests,
    "CASK.RANGE CASK.PREFIX" => walks::range,
    "CASK.CHANGES CASK.MOMENT backup export" => walks::backup,
    "backup" => walks::later_backup,
    "backup" => walks::comparison_with_backup,
    "watch" => walks::watch,
    "bigkeys" => walks::largest_keys,
    "scrub repair" => jobs::checks,
    "healing" => jobs::healing,
    "transactions merges hints tombstones history" => jobs::overwrites,
    "restore CASK.HISTORY" => walks::undo,
    "database" => walks::change_of_placement,
    "copies release" => jobs::join,
    "copies history" => jobs::inheritance,
    "eviction" => jobs::eviction,
    "FLUSHDB FLUSHALL" => walks::flush,
    "expiry" => jobs::expiry,
    "expiry" => jobs::expiry_of_fields,
    "expiry" => jobs::receipts,
    "transactions" => jobs::journals,
};

/// The same for collections with pages.
const CASES_OF_HASHES: &[(&str, Course)] = cases! {
    "sweep" => collections::sweep,
    "eviction" => collections::first_count,
    "restore sweep" => collections::undo,
    "expiry" => collections::expiry_of_fields,
    "expiry sweep" => collections::expiry,
};

/// The jobs that delete keys, while a lost copy may return. Each deletion then needs the former version.
/// The limit for the eviction changes the committed state, after which the nodes also remove the origins.
const CASES_AFTER_GIVE_UP: &[(&str, Course)] = cases! {
    "expiry" => jobs::expiry_after_give_up,
    "expiry" => jobs::expiry_of_fields,
    "eviction" => jobs::eviction,
    "FLUSHDB FLUSHALL" => walks::flush,
};

/// The commands and jobs that walk no data of the nodes, with the reason.
const NO_WALKS: &[(&str, &str)] = &[
    ("get set del exists incr ttl expire mget mset key call shell bench", "the user names the keys"),
    ("health status nodes ring tasks events top doctor logs slowlog hotkeys debug ping", "they show figures"),
    (
        "plan node wait config upgrade cluster partition CASK.BACKUP",
        "they give orders, whose jobs have cases",
    ),
    ("playground cert hash-password completions man help store", "they ask no node"),
    ("voters", "it changes the log of the topology"),
    ("SWAPDB", "it exchanges two numbers"),
    ("snapshot", "it links or copies whole files"),
    ("import", "it writes keys of another server, and reads them by name"),
];

/// Three nodes with [`KEYS`] strings that expire in a day.
struct ColdCluster {
    scene: SceneCluster,
    is_together: bool,
    backups: TempDir,
    /// Reads of all disks, and those of them that waited under a partition's lock.
    reads: Arc<[AtomicU64; 2]>,
}

impl ColdCluster {
    async fn form(rng: &mut StdRng, traces: &Traces, is_together: bool) -> Result<Self, String> {
        let mut settings = Settings::default();
        // Otherwise the scrubber would read these small files again and again.
        settings.scrub_bytes_per_s = 0;
        // A merge that yields to clients would sleep on the real clock.
        settings.background_p99_percent = 0;
        settings.index = Index::Ordered;
        let scene = SceneCluster::form_with(rng, traces, 3, settings, |options| {
            options.max_file_size = 1 << 20;
            options.merge_trigger_bytes = 1 << 19;
            options.index = Index::Ordered;
        });
        let backups = tempfile::tempdir().map_err(|error| error.to_string())?;
        let cluster = Self { scene: scene.await?, is_together, backups, reads: Arc::default() };
        if is_together {
            cluster.ask("CASK.DATABASES TOGETHER 0").await?;
        }
        cluster.write_all("EX 86400").await?;
        Ok(cluster)
    }

    async fn ask(&self, commands: &str) -> Result<Reply, String> {
        self.scene.ask(0, commands).await
    }

    /// Sends a command for each of so many keys, in pipelines.
    async fn for_keys(&self, count: usize, command: impl Fn(usize) -> String) -> Result<(), String> {
        for numbers in Vec::from_iter(0..count).chunks(100) {
            self.ask(&Vec::from_iter(numbers.iter().copied().map(&command)).join(";")).await?;
        }
        Ok(())
    }

    async fn write_all(&self, options: &str) -> Result<(), String> {
        self.for_keys(KEYS, |key| format!("SET key:{key} {key:0VALUE_BYTES$} {options}")).await
    }

    /// Empties the caches of all nodes, and counts their reads from now on.
    fn cool(&self) {
        self.evict();
        // The receipts are of the last seconds, whose writes the page cache keeps.
        for store in jobs::stores(self) {
            all_partitions().for_each(|it| drop(store.space_page(it, Space::Other, 0, KEYS, |_| false)));
        }
        self.reads.iter().for_each(|count| count.store(0, Ordering::Relaxed));
    }

    /// Empties the caches of all nodes, and goes on counting.
    fn evict(&self) {
        for node in &self.scene.world().nodes {
            let Some(process) = &node.process else { continue };
            (0..FORGETTING_ROUNDS).for_each(|_| drop(process.machine.step(|| process.engine.run_once())));
            process.engine.set_cacheable_bytes(CACHEABLE_BYTES);
            node.disk.evict();
            let (reads, plane) = (Arc::clone(&self.reads), Arc::downgrade(&process.node.plane));
            node.disk.watch_reads(move || {
                let is_locked = plane.upgrade().is_some_and(|it| it.has_locked_partition());
                reads[0].fetch_add(1, Ordering::Relaxed);
                reads[1].fetch_add(is_locked.into(), Ordering::Relaxed);
            });
        }
    }

    /// Waits for a state, for at most a minute.
    async fn until(&self, what: &str, holds: impl Fn() -> bool) -> Result<(), String> {
        for _ in 0..120 {
            if holds() {
                return Ok(());
            }
            sleep_ms(500).await;
        }
        Err(format!("it does not happen that {what}"))
    }

    /// Repeats a command until it has this reply, for at most a minute.
    async fn until_reply(&self, command: &str, fits: impl Fn(&Reply) -> bool) -> Result<(), String> {
        for _ in 0..120 {
            if fits(&self.ask(command).await?) {
                return Ok(());
            }
            sleep_ms(500).await;
        }
        Err(format!("{command} stays at {:?}", self.ask(command).await?))
    }

    /// Returns the commands about the keyspace that name no key.
    async fn keyless_commands(&self) -> Result<Vec<String>, String> {
        let mut found = Vec::new();
        for name in texts(self.ask("ACL CAT keyspace").await?) {
            let keys = format!("COMMAND GETKEYS {name} a 1 1");
            let reply = self.scene.site.connect_steadily(0)?.ask(&keys).await;
            if matches!(reply, Some(Reply::Error(text)) if text.contains("no key arguments")) {
                found.push(name.to_uppercase());
            }
        }
        demand(found.iter().any(|name| name == "SCAN"), || format!("SCAN is not among {found:?}"))?;
        Ok(found)
    }
}

fn texts(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Text(text) => vec![text],
        Reply::List(items) => items.into_iter().flat_map(texts).collect(),
        _ => Vec::new(),
    }
}

/// Runs all cases, and prints their reads. `tools`: the commands of `caskctl`.
pub(crate) async fn run(mut rng: StdRng, is_together: bool, tools: Vec<String>) -> Result<Report, Failed> {
    pace::set(Pace::Fast);
    let traces = Traces::default();
    let checks = async {
        let cluster = ColdCluster::form(&mut rng, &traces, is_together).await?;
        let jobs = Job::ALL.iter().map(|job| job.name().to_owned());
        let listed = CASES.iter().chain(CASES_OF_HASHES).map(|(names, _)| names);
        let listed = listed.chain(NO_WALKS.iter().map(|(names, _)| names));
        let listed = Vec::from_iter(listed.flat_map(|names| names.split(' ')));
        let all = jobs.chain(tools).chain(cluster.keyless_commands().await?);
        let unlisted = all.filter(|name| !listed.contains(&name.as_str()));
        let mut failures = Vec::from_iter(unlisted.map(|name| format!("{name} has no case")));
        let of_strings = CASES.iter().map(|case| (case, KEYS, KEYS_PER_READ));
        let of_hashes = CASES_OF_HASHES.iter().map(|case| (case, HASHES, HASHES_PER_READ));
        let after_give_up = CASES_AFTER_GIVE_UP.iter().map(|case| (case, KEYS, KEYS_PER_READ));
        for ((names, course), keys, keys_per_read) in of_strings.chain(of_hashes).chain(after_give_up) {
            cluster.cool();
            failures.extend(course(&cluster).await.err().map(|why| format!("{names}: {why}")));
            let [reads, under_lock] = cluster.reads.each_ref().map(|count| count.load(Ordering::Relaxed));
            let line = format!("{names}: {reads} reads for {keys} keys, {under_lock} under a lock");
            cluster.scene.world().note(&line);
            failures.extend((reads as usize > keys / keys_per_read || under_lock > 0).then_some(line));
        }
        demand(failures.is_empty(), || failures.join("; "))
    };
    checks.await.map_err(|why| Failed { why, trace: traces.lines() })?;
    Ok(Report::default())
}

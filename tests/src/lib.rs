//! Clusters of `caskd` processes for tests and examples, and an oracle of acknowledged writes.
//!
//! [`with_cluster`] starts nodes on free loopback ports and runs a test against them within a time limit. If
//! the test fails, it prints the end of each node's log. [`Cluster`] kills, stops, pauses, restarts and adds
//! nodes. [`with_own_network`] gives each node a network namespace, so that a test can cut the network
//! between them. [`oracle`] records the answers to clients and checks the later state of the cluster against
//! them. Tests access a node only through its command line, signals, files and ports, and an outside
//! program only through [`tools`].

pub mod balancer;
mod binaries;
mod client;
mod cluster;
pub mod conformance;
mod demand;
mod faketime;
pub mod hostile;
pub mod memcached;
mod network;
mod node;
pub mod object_store;
mod observe;
pub mod oracle;
pub mod paced;
mod packages;
pub mod pages;
mod permit;
mod ports;
pub mod preload;
mod program;
pub mod prometheus;
mod python;
pub mod relay;
mod slow_disk;
mod steady;
mod terminal;
pub mod text;
mod throttle;
pub mod tools;
mod workload;

use std::future::Future;
use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

pub use binaries::binary;
pub use client::Client;
pub use cluster::{Builder, Cluster};
pub use faketime::Faketime;
pub use network::Network;
pub use node::Node;
pub use observe::{Digest, copies_moved, keys_led_by};
pub use packages::NodeJs;
use permit::Permit;
pub use ports::free_port;
pub use preload::without_io_uring;
pub use program::{Finished, Program, Stderr, run, run_for};
pub use python::Python;
pub use slow_disk::SlowDisks;
pub use steady::SteadyLoad;
pub use terminal::Terminal;
pub use workload::{Load, Workload};

/// Starts the cluster that `builder` describes, waits until it converges and runs `test`. `limit` bounds
/// both, but not the build of the programs and the wait for the clusters of other tests.
///
/// # Panics
/// The cluster does not start, the test fails, or the time limit passes. Prints the end of each node's log
/// before.
pub fn with_cluster(builder: Builder, limit: Duration, test: impl AsyncFnOnce(&mut Cluster) -> Result<()>) {
    with_prepared(builder, limit, |_| Ok(()), test);
}

/// Runs a test as [`with_cluster`] does; `prepare` may change the nodes before their first start.
///
/// # Panics
/// As [`with_cluster`].
pub fn with_prepared(
    builder: Builder,
    limit: Duration,
    prepare: impl FnOnce(&mut Cluster) -> Result<()>,
    test: impl AsyncFnOnce(&mut Cluster) -> Result<()>,
) {
    in_runtime(async {
        let _permit = Permit::acquire(builder.nodes > 1)?;
        binary("caskd")?;
        // Owned here and not by the timed part, so that the logs still exist after a failure.
        let mut cluster = builder.prepare()?;
        prepare(&mut cluster)?;
        let outcome = within(limit, async {
            cluster.start_all().await?;
            test(&mut cluster).await
        })
        .await;
        tools::optional(outcome).map(drop).inspect_err(|_| cluster.print_logs())
    });
}

/// Runs a test as [`with_cluster`] does, on a network that can be cut ([`Cluster::network_mut`]). If the
/// machine does not permit namespaces, prints `SKIPPED` with the reason and runs nothing.
///
/// # Panics
/// As [`with_cluster`]; also if `ip` is missing and `CASKADE_REQUIRE_TOOLS` is set.
pub fn with_own_network(
    builder: Builder,
    limit: Duration,
    test: impl AsyncFnOnce(&mut Cluster) -> Result<()>,
) {
    with_prepared_network(builder, limit, |_| Ok(()), test);
}

/// Runs a test as [`with_own_network`] does; `prepare` may change the nodes before their first start.
///
/// # Panics
/// As [`with_own_network`].
#[expect(clippy::panic, reason = "a panic is how a test fails; the caller is a #[test]")]
pub fn with_prepared_network(
    builder: Builder,
    limit: Duration,
    prepare: impl FnOnce(&mut Cluster) -> Result<()>,
    test: impl AsyncFnOnce(&mut Cluster) -> Result<()>,
) {
    match Network::available() {
        Ok(true) => with_prepared(builder.own_network(), limit, prepare, test),
        Ok(false) => {}
        Err(error) => panic!("{error:?}"),
    }
}

/// Runs a test that starts nodes itself within `limit`, which begins when the test has its permit.
///
/// # Panics
/// The test fails or the time limit passes.
pub fn with_own_nodes(limit: Duration, test: impl AsyncFnOnce() -> Result<()>) {
    in_runtime(async {
        let _permit = Permit::acquire(true)?;
        binary("caskd")?;
        within(limit, test()).await
    });
}

/// Runs a test that needs no cluster within `limit`.
///
/// # Panics
/// The test fails or the time limit passes.
pub fn with_limit(limit: Duration, test: impl AsyncFnOnce() -> Result<()>) {
    in_runtime(async {
        let _permit = Permit::acquire(false)?;
        binary("caskd")?;
        within(limit, test()).await
    });
}

#[expect(clippy::panic, reason = "a panic is how a test fails; the caller is a #[test]")]
#[expect(clippy::print_stderr, reason = "prints the backtrace of a failed test")]
fn in_runtime(test: impl Future<Output = Result<()>>) {
    let outcome = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("starting the runtime of the test")
        .and_then(|runtime| runtime.block_on(test));
    if let Err(error) = tools::optional(outcome) {
        // The error comes last, so that the end of a log shows it.
        eprintln!("{}", error.backtrace());
        panic!("{error:#}");
    }
}

async fn within(limit: Duration, test: impl Future<Output = Result<()>>) -> Result<()> {
    let began = Instant::now();
    let outcome = tokio::time::timeout(limit, test).await;
    record_duration(began.elapsed());
    match outcome {
        Ok(outcome) => outcome,
        Err(_) => bail!("the test did not end within its limit of {limit:?}"),
    }
}

/// Appends the duration of the running test to the file that `CASKADE_DURATIONS` names, for the gate's
/// report. The test framework could not leave out the wait for a permit.
fn record_duration(duration: Duration) {
    let Some(path) = std::env::var_os("CASKADE_DURATIONS") else { return };
    let line =
        format!("{:.1}\t{}\n", duration.as_secs_f64(), std::thread::current().name().unwrap_or("a test"));
    let file = std::fs::OpenOptions::new().create(true).append(true).open(path);
    // A report that fails changes no result.
    drop(file.and_then(|mut file| file.write_all(line.as_bytes())));
}

/// Repeats `probe` until it succeeds. After `limit`, returns its last error.
pub async fn eventually<T>(
    what: &str,
    limit: Duration,
    mut probe: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let began = Instant::now();
    loop {
        match probe().await {
            Ok(found) => return Ok(found),
            Err(error) if began.elapsed() >= limit => {
                return Err(error.context(format!("{what}: not within {limit:?}")));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Waits until a reading stays the same for `period`, and returns it. Work in flight may take any time to
/// end after a pause, so a test of a pause waits for this, and then checks that work is left.
///
/// # Errors
/// `limit` passes; the error has the last readings.
pub async fn standstill<T: PartialEq + std::fmt::Debug>(
    period: Duration,
    limit: Duration,
    mut read: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    eventually("a standstill", limit, async || {
        let first = read().await?;
        tokio::time::sleep(period).await;
        let second = read().await?;
        ensure!(first == second, "{first:?} became {second:?}");
        Ok(second)
    })
    .await
}

/// Reads a node's log until it contains `text`; returns the log. A thread of its own writes the log, so a
/// line can arrive after the reply or the "ready" that followed its event.
///
/// # Errors
/// `limit` passes; the error has the log.
pub async fn wait_for_log(text: &str, limit: Duration, read: impl Fn() -> String) -> Result<String> {
    eventually(&format!("the log contains {text:?}"), limit, async || {
        let log = read();
        ensure!(log.contains(text), "{log}");
        Ok(log)
    })
    .await
}

/// Locks a mutex, also if another holder panicked: that panic has already failed the test.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Returns the size of a test: the number in this environment variable, or `usual` if it is not set.
///
/// # Panics
/// The variable is no number.
pub fn size<T: std::str::FromStr>(variable: &str, usual: T) -> T {
    let Ok(text) = std::env::var(variable) else { return usual };
    text.parse().unwrap_or_else(|_| panic!("{variable} is '{text}', and should be a number"))
}

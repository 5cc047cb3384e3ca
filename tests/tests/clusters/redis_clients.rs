//! Existing Redis clients and libraries, on one node and on three, while a node is killed.

mod sentinel;
mod standalone;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use caskade_tests::balancer::Balancer;
use caskade_tests::{Builder, Cluster, Python, run_for, tools, with_cluster};
use redis::cluster::ClusterClientBuilder;
use redis::{RedisResult, cmd};

use crate::addresses::caskctl;

/// Includes the time to install Python packages.
pub(crate) const LIMIT: Duration = Duration::from_secs(240);
/// Duration for which cluster clients write. On a busy machine they continue until they have more than
/// [`WRITES`] acknowledged writes.
const LOAD: Duration = Duration::from_secs(14);
const LOAD_MAX: Duration = Duration::from_secs(90);
const WRITES: i64 = 100;
/// Time until a node is killed, and time until it is restarted.
const KILL_AFTER: Duration = Duration::from_secs(3);
const AWAY: Duration = Duration::from_secs(4);
/// Pause between two rounds of a client after the kill, which must meet it at full speed.
const PAUSE: Duration = Duration::from_millis(50);
const COMMAND_MAX: Duration = Duration::from_secs(90);

fn builder(nodes: usize) -> Builder {
    Builder::new(nodes).sync("interval:20")
}

/// Values of `--redirect`: a node that is not primary forwards the request, or redirects the client.
const REDIRECTS: [&str; 2] = ["proxy", "cluster"];

#[test]
fn redis_py_works_with_one_node_and_with_three() {
    for nodes in [1, 3] {
        with_cluster(builder(nodes), LIMIT, async |cluster| {
            let balancer = Balancer::start(cluster.addrs())?;
            run_with_redis_py(vec![balancer.addr().to_owned(); nodes], "with_redis_py.py").await
        });
    }
}

/// Runs a script that uses redis-py, with the addresses of all nodes, and checks that it succeeds.
pub(crate) async fn succeeds_with_redis_py(cluster: &Cluster, name: &str) -> Result<()> {
    run_with_redis_py(cluster.addrs(), name).await
}

async fn run_with_redis_py(addrs: Vec<String>, name: &str) -> Result<()> {
    let Some(python) = Python::with(&["redis"]).await? else { return Ok(()) };
    let output = python.run(&script(name), addrs).await?;
    ensure!(output.trim() == "ok", "{output}");
    Ok(())
}

pub(crate) fn script(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name)
}

/// Kills a node after [`KILL_AFTER`] and restarts it after [`AWAY`].
pub(crate) async fn kill_one(cluster: &mut Cluster) -> Result<()> {
    tokio::time::sleep(KILL_AFTER).await;
    cluster.node_mut(1)?.kill9()?;
    tokio::time::sleep(AWAY).await;
    cluster.node_mut(1)?.restart().await
}

#[test]
fn redis_cluster_of_python_loses_nothing_while_a_node_is_killed() {
    for redirect in REDIRECTS {
        with_cluster(builder(3).arg("--redirect", redirect), LIMIT, async |cluster| {
            let Some(python) = Python::with(&["redis"]).await? else { return Ok(()) };
            let args = std::iter::once(LOAD.as_secs().to_string()).chain(cluster.addrs());
            let (path, args) = (script("with_redis_cluster.py"), args.collect::<Vec<_>>());
            let (output, killed) = tokio::join!(python.run(&path, args), kill_one(cluster));
            killed?;
            let output = output.with_context(|| format!("redirect = {redirect}"))?;
            ensure!(output.trim() == "ok", "{output}");
            Ok(())
        });
    }
}

#[test]
fn cluster_clients_see_each_key_and_event_once_and_caskctl_sees_all() {
    with_cluster(builder(3).arg("--redirect", "cluster"), LIMIT, async |cluster| {
        let Some(python) = Python::with(&["redis"]).await? else { return Ok(()) };
        python.run(&script("with_cluster_walks.py"), cluster.addrs()).await?;
        let (addr, mut check) = (cluster.node(0)?.addr(), tools::command("redis-cli")?);
        check.args(["--cluster", "check", &addr]);
        let report = run_for(check, COMMAND_MAX).await?.success()?;
        ensure!(report.contains("200 keys in 3 masters"), "{report}");
        let listed = caskctl(&addr, &["scan"]).await?.success()?;
        ensure!(listed.lines().count() == 200, "{listed}");
        let largest = caskctl(&addr, &["bigkeys", "--json", "--max", "256"]).await?.success()?;
        ensure!(largest.matches("key:").count() == 200, "{largest}");
        Ok(())
    });
}

#[test]
fn cluster_client_of_rust_loses_nothing_while_a_node_is_killed() {
    for redirect in REDIRECTS {
        with_cluster(builder(3).arg("--redirect", redirect), LIMIT, async |cluster| {
            let addrs: Vec<String> = cluster.addrs().iter().map(|addr| format!("redis://{addr}")).collect();
            let (counted, killed) = tokio::join!(count(&addrs), kill_one(cluster));
            killed?;
            let writes = counted.with_context(|| format!("redirect = {redirect}"))?;
            ensure!(writes > WRITES, "only {writes} writes");
            Ok(())
        });
    }
}

/// A counter: the highest value returned, and the number of acknowledged increments.
#[derive(Default)]
struct Counter {
    highest: i64,
    acknowledged: i64,
}

/// Increments counters for at least [`LOAD`]; returns the number of acknowledged writes.
async fn count(addrs: &[String]) -> Result<i64> {
    const KEYS: usize = 40;
    let client = ClusterClientBuilder::new(addrs.to_vec()).retries(3).build()?;
    let mut connection = client.get_async_connection().await?;
    let mut counters: Vec<Counter> = Vec::new();
    counters.resize_with(KEYS, Counter::default);
    let key = |index: usize| format!("rs:counter:{index}");
    let (began, mut writes) = (Instant::now(), 0);
    while began.elapsed() < LOAD || writes <= WRITES && began.elapsed() < LOAD_MAX {
        for (index, counter) in counters.iter_mut().enumerate() {
            let highest: RedisResult<i64> = cmd("INCR").arg(key(index)).query_async(&mut connection).await;
            let Ok(highest) = highest else { continue };
            ensure!(highest > counter.highest, "{} went from {} to {highest}", key(index), counter.highest);
            (counter.highest, counter.acknowledged) = (highest, counter.acknowledged + 1);
            writes += 1;
        }
        if began.elapsed() > KILL_AFTER + AWAY / 2 {
            tokio::time::sleep(PAUSE).await;
        }
    }
    for (index, counter) in counters.iter().enumerate() {
        let value: i64 = cmd("GET").arg(key(index)).query_async(&mut connection).await?;
        let least = counter.highest.max(counter.acknowledged);
        ensure!(value >= least, "{} is {value}, of at least {least}", key(index));
    }
    Ok(writes)
}

#[test]
fn redis_benchmark_and_redis_cli_follow_the_slots() {
    for redirect in REDIRECTS {
        with_cluster(builder(3).arg("--redirect", redirect), LIMIT, async |cluster| {
            let port = |cluster: &Cluster| cluster.node(0).map(|node| node.port().to_string());
            let mut bench = tools::command("redis-benchmark")?;
            bench.args([
                "--cluster",
                "-q",
                "-n",
                "20000",
                "-P",
                "16",
                "-r",
                "1000",
                "-t",
                "set,get,incr,mset",
            ]);
            bench.args(["-p", &port(cluster)?]);
            let report = run_for(bench, COMMAND_MAX).await?.success()?;
            for test in ["SET", "GET", "INCR", "MSET"] {
                ensure!(report.contains(test) && !report.contains("Error"), "{report}");
            }
            for index in 0..50 {
                let (key, value) = (format!("cli:{index}"), format!("value {index}"));
                let cli = async |words: &[&str]| {
                    let mut command = tools::command("redis-cli")?;
                    command.args(["-c", "-p"]).arg(port(cluster)?).args(words);
                    run_for(command, COMMAND_MAX).await?.success()
                };
                let set = cli(&["SET", &key, &value]).await?;
                let got = cli(&["GET", &key]).await?;
                ensure!(set.trim() == "OK" && got.trim() == value, "{set} {got}");
            }
            Ok(())
        });
    }
}

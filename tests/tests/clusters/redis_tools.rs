//! The tools that operators of Redis have: its exporter for Prometheus, and what `redis-cli` examines.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use caskade_tests::prometheus::redis_metrics;
use caskade_tests::tools::Tool;
use caskade_tests::{Builder, Cluster, Node, Program, run, with_cluster};

const LIMIT: Duration = Duration::from_secs(120);
/// `redis-cli --stat` prints a line each second.
const PRINTED_MAX: Duration = Duration::from_secs(20);

/// Returns the value of a metric, named with its labels.
fn value(metrics: &str, name: &str) -> Result<f64> {
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.with_context(|| format!("no {name} in\n{metrics}"))?.parse().context(name.to_owned())
}

#[test]
fn exporter_for_redis_reads_the_figures_of_a_node() {
    with_cluster(Builder::new(1), LIMIT, async |cluster: &mut Cluster| {
        let node = cluster.node(0)?;
        let mut client = node.client().await?;
        client.set("a", "1").await?;
        client.set("b", "text").await?;
        ensure!(client.ask::<i64>(redis::cmd("INCR").arg("b")).await.is_err());
        let Some(metrics) = redis_metrics(&node.addr())? else { return Ok(()) };
        let value = |name: &str| value(&metrics, name);
        ensure!(value("redis_up")? == 1.0 && value("redis_db_keys{db=\"db0\"}")? == 2.0, "{metrics}");
        ensure!(value("redis_commands_total{cmd=\"set\"}")? == 2.0, "{metrics}");
        ensure!(value("redis_errors_total{err=\"ERR\"}")? == 1.0, "{metrics}");
        ensure!(value("redis_latency_percentiles_usec{cmd=\"set\",quantile=\"99\"}")? >= 1.0, "{metrics}");
        let cpu_s = value("redis_cpu_user_seconds_total")? + value("redis_cpu_sys_seconds_total")?;
        ensure!(cpu_s > 0.0, "{metrics}");
        let (own, resident) = (value("redis_memory_used_bytes")?, value("redis_memory_used_rss_bytes")?);
        ensure!(0.0 < own && own < resident, "{own} of {resident}");
        let instance =
            metrics.lines().find(|line| line.starts_with("redis_instance_info{")).context("none")?;
        ensure!(instance.contains(&format!("tcp_port=\"{}\"", node.port())), "{instance}");
        ensure!(!instance.contains("run_id=\"\""), "{instance}");
        Ok(())
    });
}

#[test]
fn commands_that_tools_send_are_answered_in_the_forms_of_redis() {
    with_cluster(Builder::new(1), LIMIT, async |cluster: &mut Cluster| {
        let mut client = cluster.node(0)?.client().await?;
        client.set("a", "1").await?;
        let role: (String, i64, Vec<String>) = client.ask(&redis::cmd("ROLE")).await?;
        ensure!(role == ("master".to_owned(), 0, Vec::new()), "{role:?}");
        let modules: Vec<String> = client.ask(redis::cmd("MODULE").arg("LIST")).await?;
        ensure!(modules.is_empty(), "{modules:?}");
        let saved_s: u64 = client.ask(&redis::cmd("LASTSAVE")).await?;
        let now_s = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_secs();
        ensure!(now_s.abs_diff(saved_s) < 60, "{saved_s} at {now_s}");
        let memory: HashMap<String, i64> = client.ask(redis::cmd("MEMORY").arg("STATS")).await?;
        ensure!(memory["keys.count"] == 1 && memory["total.allocated"] > 0, "{memory:?}");
        let calls: HashMap<String, (String, i64, String, HashMap<i64, i64>)> =
            client.ask(redis::cmd("LATENCY").arg("HISTOGRAM").arg("SET")).await?;
        let (_, count, _, by_time) = &calls["set"];
        ensure!(calls.len() == 1 && *count == 1 && by_time.values().eq([&1]), "{calls:?}");
        Ok(())
    });
}

#[test]
fn redis_cli_examines_a_cluster() {
    with_cluster(Builder::new(3).arg("--redirect", "proxy"), LIMIT, async |cluster: &mut Cluster| {
        let cli = Tool::find("redis-cli")?;
        let redis_cli = |node: &Node, args: &[&str]| {
            let mut command = cli.command();
            command.args(["-p", &node.port().to_string()]).args(args);
            command
        };
        let node = cluster.node(0)?;
        let records: Vec<_> = (1..=20).map(|number| (format!("key-{number}"), "x".repeat(number))).collect();
        node.client().await?.set_all(&records).await?;
        let checked = run(redis_cli(node, &["--cluster", "check", &node.addr()])).await?.success()?;
        for finding in ["All nodes agree about slots configuration", "All 16384 slots covered"] {
            ensure!(checked.contains(finding), "{checked}");
        }
        let largest = run(redis_cli(node, &["--bigkeys"])).await?.success()?;
        ensure!(largest.contains("Biggest string found '\"key-20\"' has 20 bytes"), "{largest}");
        // Least, most and average milliseconds, and the number of samples.
        let latency = run(redis_cli(node, &["--latency"])).await?.success()?;
        let figures: Vec<f64> = latency.split_whitespace().flat_map(str::parse).collect();
        ensure!(figures.len() == 4 && figures[3] > 0.0, "{latency}");

        let folder = tempfile::tempdir()?;
        let mut command = Tool::find("stdbuf")?.command();
        command.arg("-oL").arg(cli.path()).args(["-p", &node.port().to_string(), "--stat"]);
        let mut stat = Program::start(command, &folder.path().join("stat"))?;
        // Keys, memory, clients, blocked clients, requests.
        let line = stat.wait_for_line(PRINTED_MAX, |line| line.starts_with("20 ")).await?;
        let words: Vec<&str> = line.split_whitespace().collect();
        ensure!(words.len() >= 5 && words[1].ends_with('M') && words[3] == "0", "{line}");
        Ok(())
    });
}

//! The HTTP port of real nodes: health checks, metrics, and the alert rules and panels of monitoring/, which
//! name only metrics that a node has.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::prometheus::{Prometheus, fetch};
use caskade_tests::{Builder, Cluster, Node, pages, with_cluster};

const LIMIT: Duration = Duration::from_secs(120);
/// Time until Prometheus has read all nodes, or noticed that one is dead.
const NOTICED_MAX: Duration = Duration::from_secs(20);
const PAGE_HEAD: &str = "\
<!-- Rendered by a test: CASKADE_BLESS=1 cargo test --workspace --test clusters monitoring:: -->
# Metrics

A node serves these metrics at `/metrics` on its HTTP port (`http_listen`). The format is OpenMetrics if the
request accepts it, and otherwise Prometheus text. [Monitoring](monitoring.md) sets up the scraping, the alert
rules and the dashboard.

Watch these first: `caskade_cluster_partitions_unavailable`, `caskade_cluster_partitions_under_replicated`,
`caskade_command_duration_seconds`, `caskade_disk_free_bytes` and `caskade_memory_state`.
";
/// Headings of the page, each with its first metric.
const HEADINGS: [(&str, &str); 6] = [
    ("process_cpu_seconds_total", "Process"),
    ("caskade_lease_held", "Cluster"),
    ("caskade_connected_clients", "Clients"),
    ("caskade_store_records", "Disk, memory and background jobs"),
    ("caskade_replication_ack_seconds", "Peers"),
    ("caskade_certificate_end_timestamp_seconds", "Certificates, backups and the log"),
];
/// Labels whose values depend on the build or on the use of a node.
const OPEN_LABELS: [&str; 4] = ["cluster_id", "version", "command", "database"];
/// Limit of one answer, whatever the size of the cluster.
const METRICS_BYTES_MAX: usize = 64 << 10;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../monitoring")
}

#[test]
fn rules_and_panels_name_only_metrics_that_a_node_has() {
    with_cluster(Builder::new(1), LIMIT, async |cluster: &mut Cluster| {
        let metrics = fetch(&cluster.node(0)?.http_addr(), "/metrics")?;
        ensure!(metrics.len() <= METRICS_BYTES_MAX, "{} bytes of metrics", metrics.len());
        let has = |name: &str| {
            let name =
                ["_bucket", "_count", "_sum"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name);
            metrics.contains(&format!("# TYPE {name} "))
        };
        let mut named = 0;
        for file in ["alerts.yml", "grafana.json"] {
            let text = std::fs::read_to_string(folder().join(file)).with_context(|| file.to_owned())?;
            let unknown: BTreeSet<&str> =
                names(&text).inspect(|_| named += 1).filter(|name| !has(name)).collect();
            ensure!(unknown.is_empty(), "{file} names metrics that a node has not: {unknown:?}");
        }
        ensure!(named > 40, "only {named} names were found");
        Ok(())
    });
}

#[test]
fn the_list_of_metrics_is_what_a_node_has() {
    with_cluster(Builder::new(1), LIMIT, async |cluster: &mut Cluster| {
        pages::check("docs/metrics.md", &page(&metrics_with_all_labels(cluster.node(0)?).await?)?)
    });
}

/// Returns the metrics of a node after it has had each policy of a database and each result of a command,
/// because these labels have no sample before.
async fn metrics_with_all_labels(node: &Node) -> Result<String> {
    let mut client = Wire::connect(&node.addr())?;
    for (database, policy) in [("1", "allkeys-lru"), ("2", "volatile-lru"), ("3", "noeviction")] {
        let limit = ["CASK.DATABASES", "LIMIT", database, "1G", policy];
        // A new cluster rejects limits until it has committed its version of the peer protocol.
        until(|| Ok(!matches!(client.ask(&limit)?, Reply::Error(_))))
            .await
            .context("no limit is accepted")?;
    }
    for command in [&["SET", "word", "a"][..], &["INCR", "word"], &["GET"]] {
        client.ask(command)?;
    }
    let mut metrics = String::new();
    let is_counted = || {
        metrics = fetch(&node.http_addr(), "/metrics")?;
        let has_sizes = metrics.matches("\ncaskade_database_used_bytes{").count() == 3;
        Ok(has_sizes && metrics.contains("result=\"rejected\""))
    };
    until(is_counted).await.context("the databases or the commands were not counted")?;
    Ok(metrics)
}

/// Returns the list of metrics as a page, from the comments and samples of each metric.
///
/// # Errors
/// A metric has no sample, so that its labels are unknown.
fn page(metrics: &str) -> Result<String> {
    let (mut page, mut described) = (PAGE_HEAD.to_owned(), BTreeSet::new());
    for block in metrics.split("# HELP ").skip(1) {
        let mut lines = block.lines();
        let (name, help) = lines.next().and_then(|line| line.split_once(' ')).context("no help")?;
        let kind = lines.next().and_then(|line| line.strip_prefix("# TYPE ")?.rsplit(' ').next());
        let samples: Vec<&str> = lines.filter(|line| !line.starts_with('#')).collect();
        ensure!(!samples.is_empty(), "{name} has no sample: cause one in metrics_with_all_labels");
        if let Some((_, heading)) = HEADINGS.iter().find(|(first, _)| *first == name) {
            page += &format!("\n## {heading}\n\n| metric | type | meaning | labels |\n|---|---|---|---|\n");
        }
        let shown = |(label, values): (&str, BTreeSet<&str>)| {
            let with_values = format!("`{label}`: {}", Vec::from_iter(values).join(", "));
            // The values of a label that several metrics share stand only at the first one.
            match !OPEN_LABELS.contains(&label) && described.insert(with_values.clone()) {
                true => with_values,
                false => format!("`{label}`"),
            }
        };
        let labels = Vec::from_iter(labels_of(&samples).into_iter().map(shown)).join("; ");
        page += &format!("| `{name}` | {} | {help} | {labels} |\n", kind.context("no type")?);
    }
    Ok(page)
}

/// Returns the values of each label in the samples of a metric.
fn labels_of<'a>(samples: &[&'a str]) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let lists = samples.iter().filter_map(|sample| Some(sample.split_once('{')?.1.split_once('}')?.0));
    let mut values: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (label, value) in lists.flat_map(|list| list.split(',')).filter_map(|pair| pair.split_once('=')) {
        values.entry(label).or_default().insert(value.trim_matches('"'));
    }
    // Every histogram has the bounds of its buckets in this label.
    values.remove("le");
    values
}

/// Returns the names of metrics in a text.
fn names(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("caskade_") || word.starts_with("process_"))
}

/// Returns the queries of the dashboard, for all nodes.
fn queries_of_panels() -> Result<Vec<String>> {
    let dashboard: serde_json::Value =
        serde_json::from_str(&std::fs::read_to_string(folder().join("grafana.json"))?)?;
    let panels = dashboard["panels"].as_array().context("no panels")?.iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    let queries = targets.filter_map(|target| target["expr"].as_str());
    let queries = queries.map(|query| query.replace("$job", "caskade").replace("$instance", ".*"));
    Ok(queries.map(|query| query.replace("$__rate_interval", "4m")).collect())
}

#[test]
fn prometheus_reads_all_nodes_and_notices_a_dead_one() {
    with_cluster(Builder::new(3), LIMIT, async |cluster: &mut Cluster| {
        let targets: Vec<String> = cluster.nodes().iter().map(Node::http_addr).collect();
        let Some(prometheus) = Prometheus::start(&targets, &folder().join("alerts.yml"))? else {
            return Ok(());
        };
        let query = |query: &str| prometheus.query(query);
        until(|| Ok(query("up == 1")?.len() == 3)).await.context("not all nodes were read")?;
        ensure!(query("caskade_lease_held == 1")?.len() == 3);
        ensure!(query("sum(caskade_partitions{role=\"primary\"})")?.first().map(|row| row.1) == Some(1024.0));
        ensure!(query("sum(caskade_coordinator)")?.first().map(|row| row.1) == Some(1.0));
        for panel in queries_of_panels()? {
            query(&panel).with_context(|| format!("a panel of grafana.json: {panel}"))?;
        }
        histograms_count_their_commands(&cluster.node(0)?.addr(), &prometheus).await?;
        let healthy = fetch(&targets[0], "/healthz")?;
        ensure!(healthy.starts_with("whole: 2 copies of every key"), "{healthy}");

        cluster.node_mut(2)?.kill9()?;
        let dead = |rows: Vec<(String, f64)>| rows.iter().any(|(instance, _)| *instance == targets[2]);
        until(|| Ok(dead(query("ALERTS{alertname=\"CaskadeNodeDown\"}")?))).await.context("no alert")?;
        until(|| Ok(!query("caskade_cluster_members{state=\"down\"} == 1")?.is_empty())).await?;
        let degraded = fetch(&targets[0], "/healthz")?;
        ensure!(degraded.starts_with("degraded: "), "{degraded}");
        Ok(())
    });
}

/// Sends commands of each class, and checks the histograms as Prometheus has parsed them.
async fn histograms_count_their_commands(addr: &str, prometheus: &Prometheus) -> Result<()> {
    const WRITES: u32 = 200;
    let mut client = Wire::connect(addr)?;
    for number in 0..WRITES {
        client.ask(&["SET", &number.to_string(), "v"])?;
    }
    for command in ["GET a", "GET b", "MULTI", "GET a", "SET a b", "EXEC", "EVAL return 0", "CONFIG GET x"] {
        client.ask(&command.split(' ').collect::<Vec<_>>())?;
    }
    let sum = |query: &str| -> Result<f64> {
        Ok(prometheus.query(&format!("sum({query})"))?.first().map_or(0.0, |row| row.1))
    };
    for (class, count) in [("script", 1), ("transaction", 1), ("read", 2), ("write", WRITES)] {
        let all = format!("caskade_command_class_duration_seconds_bucket{{class=\"{class}\",le=\"+Inf\"}}");
        until(|| Ok(sum(&all)? == f64::from(count))).await.with_context(|| all.clone())?;
    }
    ensure!(sum("caskade_command_class_duration_seconds_count{class=\"admin\"}")? > 0.0);
    ensure!(sum("caskade_command_class_duration_seconds_sum{class=\"write\"}")? > 0.0);
    until(|| Ok(sum("caskade_replication_ack_seconds_count")? > 0.0)).await.context("no write was timed")?;
    ensure!(sum("caskade_replication_ack_seconds_count")? < f64::from(WRITES), "every write was timed");
    ensure!(sum("histogram_quantile(0.5, sum by (le) (caskade_replication_ack_seconds_bucket))")? > 0.0);
    Ok(())
}

/// Waits until a condition holds.
async fn until(mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let looking = async {
        while !holds()? {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    };
    tokio::time::timeout(NOTICED_MAX, looking).await.context("it did not happen in time")?
}

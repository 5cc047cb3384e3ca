//! The scrubber comes round under writes and across a restart, and each background job shows its backlog in
//! the metrics, the doctor, the alert rules and the manual (rule R27).

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_api::backlog::{Job, Reading};
use caskade_tests::prometheus::fetch;
use caskade_tests::{Builder, Node, eventually, with_cluster};
use redis::cmd;

use super::doctor::doctor;

const LIMIT: Duration = Duration::from_secs(300);
const EFFECT_MAX: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;
const VALUE_BYTES: u64 = 32 << 10;

/// Returns a node with small files, whose scrubber waits for a rate.
fn with_small_files() -> Builder {
    Builder::new(1)
        .arg("--max-file-size", "1MiB")
        .arg("--max-value-bytes", "64KiB")
        .arg("--scrub-bytes-per-s", "0")
        .arg("--background-p99-percent", "0")
}

/// One answer to INFO.
struct Info(BTreeMap<String, String>);

impl Info {
    async fn of(node: &Node) -> Result<Self> {
        let text: String = node.client().await?.ask(&cmd("INFO")).await?;
        let pairs = text.lines().filter_map(|line| line.split_once(':'));
        Ok(Self(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()))
    }

    fn number(&self, name: &str) -> Result<u64> {
        Ok(self.0.get(name).with_context(|| format!("INFO has no {name}"))?.parse()?)
    }

    fn reading(&self, job: Job) -> Result<Reading> {
        let reading = self.0.get(job.field()).and_then(|text| Reading::parse(text));
        reading.with_context(|| format!("INFO has no {}", job.field()))
    }
}

async fn set_scrub_rate(node: &Node, rate: &str) -> Result<()> {
    Ok(node.client().await?.ask(cmd("CONFIG").arg("SET").arg("scrub_bytes_per_s").arg(rate)).await?)
}

/// Writes new keys until the data files have this many bytes. Returns the figures from before that.
async fn fill_to(node: &Node, bytes: impl Fn(&Info) -> Result<u64>) -> Result<Info> {
    let info = Info::of(node).await?;
    let first = info.number("caskade_records")?;
    let count = bytes(&info)?.saturating_sub(info.number("caskade_disk_bytes")?) / VALUE_BYTES;
    let value = "v".repeat(VALUE_BYTES as usize);
    let mut client = node.client().await?;
    for number in first..first + count {
        client.set(&format!("key:{number}"), &value).await?;
    }
    Ok(info)
}

/// Returns the first result of [`fill_to`] that `is_done` accepts. Meanwhile the writes stay twice as fast as
/// the scrubber, however fast the machine is.
async fn write_until(node: &Node, is_done: impl Fn(&Info) -> Result<bool>) -> Result<Info> {
    loop {
        let info = fill_to(node, |info| Ok(4 * MIB + 2 * info.number("caskade_scrubbed_bytes")?)).await?;
        if is_done(&info)? {
            return Ok(info);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn bit_that_flips_in_an_old_file_is_found_under_steady_writes() {
    with_cluster(with_small_files(), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        fill_to(node, |_| Ok(4 * MIB)).await?;
        set_scrub_rate(node, "2M").await?;
        write_until(node, |info| Ok(info.number("caskade_scrubbed_bytes")? > MIB)).await?;
        let path = node.data_dir().join("store/0000000001.data");
        let at = std::fs::read(&path)?.windows(64).position(|bytes| bytes == [b'v'; 64]);
        std::fs::OpenOptions::new()
            .write(true)
            .open(&path)?
            .write_all_at(b"w", at.context("a value")? as u64)?;

        // The rest of this round and the start of the next read no file that is newer than the flip.
        let flipped = Info::of(node).await?;
        let bytes_max =
            flipped.number("caskade_scrubbed_bytes")? + 3 * flipped.number("caskade_disk_bytes")?;
        let is_found = |info: &Info| {
            let is_found = info.number("caskade_damaged_stretches")? > 0;
            ensure!(is_found || info.number("caskade_scrubbed_bytes")? <= bytes_max, "the bit is not found");
            Ok(is_found)
        };
        write_until(node, is_found).await?;
        // No other copy has the record.
        eventually("the file waits for its healing", EFFECT_MAX, async || {
            ensure!(Info::of(node).await?.reading(Job::Healing)?.backlog.amount == 1);
            Ok(())
        })
        .await
    });
}

/// Waits until the bytes that the round has yet to verify fit, and returns them.
async fn wait_left(node: &Node, fits: impl Fn(u64) -> bool) -> Result<u64> {
    eventually("the round proceeds", EFFECT_MAX, async || {
        let left = Info::of(node).await?.reading(Job::Scrub)?.backlog.amount;
        ensure!(fits(left), "{left} bytes are left");
        Ok(left)
    })
    .await
}

#[test]
fn doctor_names_a_slow_scrub_whose_round_continues_after_a_restart() {
    with_cluster(with_small_files(), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        fill_to(node, |_| Ok(24 * MIB)).await?;
        let addr = node.addr();
        let behind = async || {
            let found = doctor(&["--addr", &addr]).await?;
            anyhow::Ok(Vec::from_iter(found.into_iter().filter(|check| check.ends_with("-behind"))))
        };
        ensure!(behind().await?.is_empty(), "a scrub that is switched off is not behind");
        set_scrub_rate(node, "1").await?;
        let all = wait_left(node, |left| left > 0).await?;
        eventually("the doctor names the scrub", EFFECT_MAX, async || {
            ensure!(behind().await? == ["scrub-behind"]);
            Ok(())
        })
        .await?;
        let metrics = fetch(&node.http_addr(), "/metrics")?;
        ensure!(metrics.contains("\ncaskade_backlog_age_limit_seconds{work=\"scrub\"} 0"), "{metrics}");

        set_scrub_rate(node, "128K").await?;
        ensure!(behind().await?.is_empty());
        let seen = wait_left(node, |left| left < all - all / 100).await?;
        let saved = || std::fs::read(node.data_dir().join("store/scrub.kept")).ok();
        let before = saved();
        eventually("the progress is saved", EFFECT_MAX, async || {
            ensure!(saved() != before);
            Ok(())
        })
        .await?;
        cluster.node_mut(0)?.kill9()?;
        cluster.node_mut(0)?.restart().await?;

        let node = cluster.node(0)?;
        let left = wait_left(node, |left| left > 0).await?;
        ensure!(left <= seen, "{left} bytes are left, after {seen} of {all}");
        set_scrub_rate(node, "1G").await?;
        wait_left(node, |left| left == 0).await?;
        // The next round begins after twelve minutes.
        let read = Info::of(node).await?.number("caskade_scrubbed_bytes")?;
        ensure!((left - left / 100..=left).contains(&read), "{read} bytes were read for {left}");
        Ok(())
    });
}

#[test]
fn each_job_has_a_row_in_the_manual_and_a_tested_alert_rule() -> Result<()> {
    let read =
        |path: &str| std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path));
    let manual = read("docs/monitoring.md")?;
    let words = |text: String| Vec::from_iter(text.split_whitespace()).join(" ");
    let rules = words(read("monitoring/alerts.yml")?);
    let tests = words(read("monitoring/alerts.jobs.test.yml")?);
    let rows = Vec::from_iter(manual.lines().filter(|line| line.ends_with("Behind` |")));
    ensure!(rows.len() == Job::ALL.len() && rules.matches("Behind expr:").count() == rows.len());
    for (job, row) in Job::ALL.iter().zip(rows) {
        let name = job.name();
        let alert = format!("Caskade{}{}Behind", name[..1].to_uppercase(), &name[1..]);
        ensure!(row.starts_with(&format!("| `{name}` |")), "{name}: {row}");
        ensure!(row.ends_with(&format!("| `{}` | `{alert}` |", job.check())), "{name}: {row}");
        let rule = format!("alert: {alert} expr: caskade_backlog_age_seconds{{work=\"{name}\"}} >");
        ensure!(rules.contains(&rule), "no rule for {name}");
        ensure!(tests.contains(&format!("alertname: {alert}, exp_alerts: []")), "{alert} is never quiet");
        ensure!(tests.contains(&format!("alertname: {alert} exp_alerts: - ")), "{alert} never fires");
    }
    Ok(())
}

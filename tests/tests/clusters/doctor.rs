//! `caskctl doctor` finds nothing in a healthy cluster, and each planted fault.
//!
//! The faults of [`PLANTED`] are changes to the collected answers of a real cluster, one at a time. The
//! doctor reads these answers as it reads those of nodes. The other tests plant faults in real nodes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use caskade_api::backlog::Job;
use caskade_api::capacity::{DatabaseLimit, Policy};
use caskade_tests::{Builder, Client, Cluster, Faketime, Program, binary, eventually, run, with_cluster};
use serde_json::{Value, json};

use super::bootstrap::{caskd, write_private};

const LIMIT: Duration = Duration::from_secs(240);
/// Time until the doctor finds a fault: nodes report once a second, and a dead one is declared down after its
/// lease.
const FOUND_MAX: Duration = Duration::from_secs(30);

/// The answers of a cluster, as `debug collect` writes them.
struct Answers(Value);

impl Answers {
    /// Returns a field of an answer of a node, by its place in the file.
    fn at(&mut self, node: usize, question: &str, field: &str) -> Result<&mut Value> {
        let answer = &mut self.0["nodes"][node]["answers"][question];
        answer.pointer_mut(field).with_context(|| format!("{question} has no field {field}"))
    }

    /// Changes a field in the answers of all nodes: the doctor asks any of them about the cluster.
    fn cluster(&mut self, question: &str, field: &str, value: &Value) -> Result<()> {
        (0..3).try_for_each(|node| {
            *self.at(node, question, field)? = value.clone();
            Ok(())
        })
    }

    /// Changes the status of the cluster.
    fn status(&mut self, field: &str, value: &Value) -> Result<()> {
        self.cluster("CASK.STATUS", field, value)
    }

    /// Adds a database that has reached its limit.
    fn limit(&mut self, policy: Policy, is_full: bool, evicted_keys: u64) -> Result<()> {
        let (limit_bytes, used_bytes) = (1 << 20, Some(1 << 20));
        let limit = DatabaseLimit {
            limit_bytes,
            used_bytes,
            policy,
            is_full,
            evicted_keys,
            ..DatabaseLimit::default()
        };
        for node in 0..3 {
            self.at(node, "CASK.STATUS", "")?["limits"] = json!([limit]);
        }
        Ok(())
    }

    /// Changes a figure that the nodes report of the second one.
    fn row(&mut self, field: &str, value: &Value) -> Result<()> {
        self.cluster("CASK.NODES", &format!("/nodes/1/{field}"), value)
    }

    /// Changes a setting of the second node.
    fn set(&mut self, name: &str, value: &str) -> Result<()> {
        self.set_at(1, name, value)
    }

    /// Returns the settings of a node, names and values in turn, and the place of a name.
    fn setting(&mut self, node: usize, name: &str) -> Result<(&mut Vec<Value>, usize)> {
        let settings = self.at(node, "CONFIG GET *", "")?.as_array_mut().context("a list of settings")?;
        let place = settings.iter().step_by(2).position(|found| found == name);
        let place = place.with_context(|| format!("the node reports no setting {name}"))?;
        Ok((settings, 2 * place))
    }

    fn set_at(&mut self, node: usize, name: &str, value: &str) -> Result<()> {
        let (settings, place) = self.setting(node, name)?;
        settings[place + 1] = value.into();
        Ok(())
    }

    /// Gives a node a second secret, which the next node has too.
    fn give_second_secret(&mut self, node: usize) -> Result<()> {
        let settings = self.at(node, "CONFIG GET *", "")?.as_array_mut().context("a list of settings")?;
        settings.extend([json!("cluster_second_secret_file"), json!("next")]);
        let status = self.at(node, "CASK.STATUS", "")?;
        status["secrets_of_next"] = json!([status["members"][0]["id"], "same"]);
        Ok(())
    }

    /// Changes a line of INFO of the second node.
    fn count(&mut self, name: &str, value: impl std::fmt::Display) -> Result<()> {
        let info = self.at(1, "INFO everything", "")?;
        let text = info.as_str().context("INFO is a text")?;
        let line = text.lines().find(|line| line.split_once(':').is_some_and(|(found, _)| found == name));
        let line = line.with_context(|| format!("INFO has no {name}"))?;
        *info = text.replace(&format!("\n{line}"), &format!("\n{name}:{value}")).into();
        Ok(())
    }

    /// Returns the time of the answers in seconds since 1970.
    fn now_s(&mut self) -> Result<u64> {
        Ok(self.at(0, "CASK.NODES", "/now_ms")?.as_u64().context("a time")? / 1000)
    }
}

/// Changes the answers of a healthy cluster to those of one with a fault.
type Plant = fn(&mut Answers) -> Result<()>;

/// A fault for each check of the doctor, except those of the background jobs.
const PLANTED: &[(&str, Plant)] = &[
    ("keys-unavailable", |of| of.status("/partitions_unavailable", &json!(1))),
    ("no-coordinator", |of| of.status("/coordinator", &Value::Null)),
    ("no-lease", |of| of.status("/state", &json!("no-lease"))),
    ("disk-overdue", |of| of.row("disk_state", &json!("overdue"))),
    ("disk-minimum", |of| of.row("disk_state", &json!("minimum"))),
    ("damaged-partitions", |of| of.row("damaged_partitions", &json!(3))),
    ("damaged-records", |of| of.row("damaged_records", &json!(1))),
    ("value-limits-differ", |of| of.set("max_value_bytes", "1M")),
    ("two-generations", |of| of.row("epoch", &json!(1_u64 << 40))),
    ("transactions-rolled-back", |of| {
        of.at(1, "CASK.STATUS", "")?["rolled_back"] = json!({"count": 1, "keys": ["\"key\""], "age_s": 9});
        Ok(())
    }),
    ("writes-refused", |of| (0..3).try_for_each(|node| of.set_at(node, "min_replicas_to_write", "2"))),
    ("node-down", |of| of.status("/members/1/state", &json!("down"))),
    ("node-silent", |of| of.row("report_age_ms", &json!(60_000))),
    ("node-unreachable", |of| {
        of.0["nodes"][1]["error"] = json!("connection refused");
        Ok(())
    }),
    ("node-behind", |of| of.status("/epoch", &json!(100_000))),
    ("under-replicated", |of| of.status("/partitions_under_replicated", &json!(9))),
    ("too-few-nodes", |of| of.status("/replication_factor", &json!(4))),
    ("one-voter", |of| {
        (0..3).try_for_each(|node| {
            let members = of.at(node, "CASK.STATUS", "/members")?.as_array_mut().context("a list")?;
            members.pop().context("a member")?;
            Ok(())
        })
    }),
    ("one-zone", |of| of.cluster("CASK.RING", "/shares/2/zone", &json!("b"))),
    ("unbalanced", |of| of.cluster("CASK.RING", "/shares/1/copies", &json!(1000))),
    ("drained", |of| of.status("/members/1/draining", &json!(true))),
    ("waiting-for-data", |of| of.status("/members/1/waiting", &json!(true))),
    ("clients-paused", |of| of.status("/client_pause", &json!("CLIENT PAUSE holds the writes"))),
    ("plan-paused", |of| of.status("/plan", &json!({ "id": 4, "paused": true }))),
    ("versions-differ", |of| of.row("build", &json!("0.0.9"))),
    ("clock-wrong", |of| of.row("clock_offset_ms", &json!(-3000))),
    ("memory-full", |of| of.row("pressure/memory_state", &json!("full"))),
    ("memory-near-limit", |of| of.row("pressure/memory_state", &json!("low"))),
    ("crash-loop", |of| of.row("pressure/recent_crashes", &json!(3))),
    ("copies-without-room", |of| of.row("pressure/copies_without_room", &json!(3))),
    ("rebuild-would-not-fit", |of| of.row("pressure/memory_limit_bytes", &json!(1 << 20))),
    ("disk-slow", |of| of.row("disk_state", &json!("slow"))),
    ("disk-low", |of| of.row("disk_state", &json!("low"))),
    ("disk-full-soon", |of| of.row("disk_days_left", &json!(2.5))),
    ("sync-differs", |of| of.set("sync", "never")),
    ("weak-sync-of-one-copy", |of| {
        (0..3).try_for_each(|node| of.set_at(node, "sync", "never"))?;
        of.status("/min_replicas_auto", &json!(0))?;
        of.status("/replication_factor", &json!(1))
    }),
    ("index-differs", |of| of.set("index", "ordered")),
    ("timeouts-differ", |of| of.set("request_timeout_ms", "100")),
    ("settings-differ", |of| of.set("redirect", "cluster")),
    ("clients-need-standalone", |of| {
        *of.at(1, "CLIENT LIST", "")? = json!("id=5 addr=10.0.0.9:4 lib-name=SE.Redis");
        (0..3).try_for_each(|node| of.set_at(node, "redirect", "proxy"))
    }),
    ("faster-together", |of| {
        of.count("caskade_transaction_wide_commits", 20_000)?;
        of.count("caskade_transaction_commits", 20_000)?;
        of.row("uptime_s", &json!(3600))
    }),
    ("clients-near-limit", |of| of.count("connected_clients", 9500)),
    ("few-open-files", |of| of.count("maxclients", 500)),
    ("buffers-near-limit", |of| of.count("caskade_client_buffer_bytes", 1 << 30)),
    ("clients-rejected", |of| of.count("rejected_connections", 2)),
    ("log-lines-dropped", |of| of.count("caskade_log_lines_dropped", 2)),
    ("certificate-ends", |of| {
        let in_a_week_s = of.now_s()? + 7 * 86_400;
        of.count("caskade_certificate_end_s", in_a_week_s)
    }),
    ("backup-old", |of| {
        let last_s = of.now_s()? - 9 * 86_400;
        of.count("caskade_last_backup_s", last_s)
    }),
    ("database-full", |of| of.limit(Policy::NoEviction, true, 0)),
    ("database-near-limit", |of| of.limit(Policy::NoEviction, false, 0)),
    ("cache-shortens-history", |of| {
        (0..3).try_for_each(|node| of.set_at(node, "history_keep_s", "3600"))?;
        of.limit(Policy::AllkeysLru, false, 1)
    }),
    ("cache-enlarges-backups", |of| {
        let now_s = of.now_s()?;
        of.count("caskade_last_backup_s", now_s)?;
        of.limit(Policy::AllkeysLru, false, 5_000_000)
    }),
    ("no-secret", |of| {
        let (settings, place) = of.setting(1, "cluster_secret_file")?;
        settings.drain(place..place + 2);
        of.set("peer_listen", "0.0.0.0:7901")
    }),
    ("secret-round-open", |of| of.give_second_secret(1)),
    ("secret-round-complete", |of| (0..3).try_for_each(|node| of.give_second_secret(node))),
    ("insecure", |of| of.set("insecure", "true")),
    ("no-protection", |of| of.set("protected_mode", "false")),
    ("node-open", |of| {
        *of.at(1, "ACL LIST", "")? = json!(["user default off"]);
        Ok(())
    }),
    ("foreign-peers", |of| of.count("caskade_peer_refused_secret", 2)),
    ("other-cluster", |of| of.count("caskade_peer_refused_other_cluster", 2)),
    ("guessed-passwords", |of| of.count("caskade_auth_throttled", 2)),
    ("debug-commands", |of| of.set("debug_commands", "true")),
];

/// Returns the names of the checks that found something, each once.
pub(super) async fn doctor(arguments: &[&str]) -> Result<Vec<String>> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(arguments).args(["--json", "doctor"]);
    let done = run(command).await?;
    let found: Vec<Value> = serde_json::from_str(&done.stdout).with_context(|| format!("{done:?}"))?;
    let counts = found.iter().any(|finding| finding["advice"] != true);
    ensure!((done.code != Some(0)) == counts, "the code is {:?} for {found:?}", done.code);
    let mut names: Vec<String> =
        found.iter().filter_map(|finding| Some(finding["check"].as_str()?.to_owned())).collect();
    names.dedup();
    Ok(names)
}

/// Checks that each command of `caskctl` that the doctor advises has all its arguments, and no placeholder.
async fn check_advised_commands(file: &str) -> Result<()> {
    let ask = async |words: &str| {
        let mut command = Command::new(binary("caskctl")?);
        command.args(["--from", file]).args(words.split(' '));
        run(command).await
    };
    let report = ask("doctor --all-remedies").await?.stdout;
    for words in report.split('`').filter_map(|command| command.strip_prefix("caskctl ")) {
        let is_placeholder = |word: &str| word.bytes().all(|byte| byte.is_ascii_uppercase());
        // An id has six characters, which may all be capitals.
        ensure!(!words.split(' ').any(|word| word.len() != 6 && is_placeholder(word)), "{words}");
        // A file executes nothing, but the command line is parsed first.
        let done = ask(words).await?;
        ensure!(!done.stderr.contains("try '--help'"), "{words}: {done:?}");
    }
    Ok(())
}

async fn ctl(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", &cluster.node(0)?.addr()]).args(arguments);
    run(command).await?.success()
}

/// Waits until the doctor finds these faults, and possibly others.
async fn wait_found(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    let addr = cluster.node(0)?.addr();
    eventually("the doctor finds the faults", FOUND_MAX, async || {
        let found = doctor(&["--addr", &addr]).await?;
        let missing: Vec<&&str> =
            expected.iter().filter(|name| !found.iter().any(|one| one == **name)).collect();
        ensure!(missing.is_empty(), "{missing:?} are not found, but {found:?}");
        Ok(())
    })
    .await
}

#[test]
fn nothing_is_found_in_a_healthy_cluster_and_each_fault_in_its_answers() {
    // The marks of free space depend on the machine of the test.
    let builder = Builder::new(3).arg("--disk-low", "0").arg("--disk-minimum", "0");
    with_cluster(builder, LIMIT, async |cluster| {
        ctl(cluster, &["wait", "healthy", "--timeout", "60s"]).await?;
        ctl(cluster, &["bench", "-t", "RW", "-s", "1K", "-n", "2000", "-c", "10"]).await?;
        let addr = cluster.node(0)?.addr();
        let found = doctor(&["--addr", &addr]).await?;
        ensure!(found.is_empty(), "found in a healthy cluster: {found:?}");

        let folder = tempfile::tempdir()?;
        let file = folder.path().join("facts.json");
        let path = file.to_str().context("a path")?;
        ctl(cluster, &["debug", "collect", path]).await?;
        let healthy = std::fs::read(&file)?;
        let finds_only = async |name: &str, plant: &dyn Fn(&mut Answers) -> Result<()>| {
            let mut answers = Answers(serde_json::from_slice(&healthy)?);
            plant(&mut answers).with_context(|| format!("planting {name}"))?;
            std::fs::write(&file, answers.0.to_string())?;
            let found = doctor(&["--from", path]).await?;
            ensure!(found == [name], "{found:?} are found, and not {name}");
            check_advised_commands(path).await.with_context(|| format!("the remedy of {name}"))
        };
        for (name, plant) in PLANTED {
            finds_only(name, plant).await?;
        }
        finds_only(Job::Merges.check(), &|of| of.row("disk_bytes", &json!(2_u64 << 30))).await?;
        for job in Job::ALL {
            finds_only(job.check(), &|of| of.count(job.field(), "amount=7,age_ms=9000,limit_ms=5000"))
                .await?;
        }
        std::fs::write(&file, healthy)?;
        let mut command = Command::new(binary("caskctl")?);
        command.args(["--from", path, "doctor"]);
        let shown = run(command).await?.success()?;
        let checks = PLANTED.len() + Job::ALL.len();
        ensure!(shown.trim() == format!("{checks} checks found nothing"), "{shown}");
        Ok(())
    });
}

#[test]
fn advice_on_a_healthy_cluster_changes_the_exit_code_only_with_strict() {
    let builder = Builder::new(3).arg("--disk-low", "0").arg("--disk-minimum", "0");
    with_cluster(builder.node_variable(2, "CASKADE_SENTINEL_MASTER", "other"), LIMIT, async |cluster| {
        ctl(cluster, &["wait", "healthy", "--timeout", "60s"]).await?;
        let shown = ctl(cluster, &["doctor"]).await?;
        ensure!(shown.starts_with("advice: ") && shown.contains("(settings-differ)"), "{shown}");
        let found: Value = serde_json::from_str(&ctl(cluster, &["--json", "doctor"]).await?)?;
        ensure!(found[0]["severity"] == "warning" && found[0]["advice"] == true, "{found}");

        let mut command = Command::new(binary("caskctl")?);
        command.args(["--addr", &cluster.node(0)?.addr(), "doctor", "--strict"]);
        let strict = run(command).await?;
        ensure!(strict.code == Some(1) && strict.stdout == shown, "{strict:?}");
        Ok(())
    });
}

#[test]
fn wrong_settings_clocks_and_addresses_are_found_on_real_nodes() {
    let mut builder = Builder::new(3);
    for (node, name, value) in [
        (1, "SYNC", "never"),
        (1, "INDEX", "ordered"),
        (1, "REQUEST_TIMEOUT_MS", "4000"),
        (1, "DEBUG_COMMANDS", "true"),
        (1, "MAX_VALUE_BYTES", "1M"),
        (1, "PROTECTED_MODE", "false"),
        (1, "DISK_LOW", "1000G"),
        (2, "ADVERTISE_CLIENTS", "127.0.0.1:9"),
    ] {
        builder = builder.node_variable(node, &format!("CASKADE_{name}"), value);
    }
    let mut expected = vec![
        "sync-differs",
        "index-differs",
        "timeouts-differ",
        "debug-commands",
        "value-limits-differ",
        "no-protection",
        "disk-low",
        "disk-minimum",
        "node-unreachable",
    ];
    if let Some(faketime) = Faketime::find().unwrap_or_else(|error| panic!("{error:#}")) {
        for (name, value) in faketime.variables(60) {
            builder = builder.node_variable(2, name, &value);
        }
        expected.push("clock-wrong");
    }
    with_cluster(builder, LIMIT, async |cluster| {
        // A node at its minimum accepts no copies: it has them before.
        let node = cluster.node_mut(2)?;
        node.set_variable("CASKADE_DISK_MINIMUM", Some("1000G"));
        node.restart().await?;
        wait_found(cluster, &expected).await
    });
}

#[test]
fn faults_that_happen_are_found_on_real_nodes() {
    let builder = Builder::new(3).variable("CASKADE_AUTO_REBALANCE", "false").arg("--max-clients", "40");
    with_cluster(builder, LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let mut guesses = cluster.node(0)?.client().await?;
        let mut password = 0_u32;
        eventually("guesses are delayed", FOUND_MAX, async || {
            password += 1;
            match guesses.ask::<()>(redis::cmd("AUTH").arg("nobody").arg(password)).await {
                Err(error) if error.to_string().contains("Try again in") => Ok(()),
                other => bail!("the guess is not delayed, but {other:?}"),
            }
        })
        .await?;
        let folder = tempfile::tempdir()?;
        let foreigner = start_foreigner(cluster, folder.path())?;
        wait_found(cluster, &["guessed-passwords", "foreign-peers"]).await?;
        drop((guesses, foreigner));

        let mut clients = Vec::new();
        // Some connections beyond the limit are reserved for operators.
        while let Ok(mut client) = Client::try_connect(&addr).await {
            if client.ask::<()>(&redis::cmd("PING")).await.is_err() {
                break;
            }
            clients.push(client);
        }
        // Leaves room for the doctor.
        clients.truncate(37);
        wait_found(cluster, &["clients-near-limit", "clients-rejected"]).await?;
        drop(clients);

        ctl(cluster, &["bench", "-t", "W", "-s", "10K", "-n", "2000", "-c", "10"]).await?;
        let ids = cluster.ids().await?;
        ctl(cluster, &["node", "drain", &ids[1]]).await?;
        ctl(cluster, &["plan", "replicas", "5", "--commit", "--wait"]).await?;
        let added = cluster.add_node().await?;
        wait_found(cluster, &["drained", "too-few-nodes", "waiting-for-data"]).await?;
        ctl(cluster, &["plan", "throttle", "64K"]).await?;
        ctl(cluster, &["plan", "rebalance", "--commit"]).await?;
        ctl(cluster, &["plan", "pause"]).await?;
        wait_found(cluster, &["plan-paused"]).await?;

        cluster.node_mut(added)?.kill9()?;
        wait_found(cluster, &["node-down", "under-replicated"]).await?;
        for node in 1..added {
            cluster.node_mut(node)?.kill9()?;
        }
        // The survivor may be the coordinator: without a majority it grants no lease, not even its own.
        wait_found(cluster, &["no-lease"]).await?;
        let mut health = Command::new(binary("caskctl")?);
        health.args(["--addr", &addr, "health"]);
        let health = run(health).await?;
        ensure!(health.code == Some(3) && health.stdout.contains("no lease"), "{health:?}");
        Ok(())
    });
}

/// Starts a node with another secret that tries to join the cluster.
pub(super) fn start_foreigner(cluster: &Cluster, folder: &Path) -> Result<Program> {
    let secret = folder.join("secret");
    write_private(&secret, "another secret, long enough to be one")?;
    let bootstrap = cluster.node(0)?.peer_addr();
    let command = caskd(&folder.join("data"), &secret, &["--bootstrap", &bootstrap])?;
    Program::start(command, &folder.join("log"))
}

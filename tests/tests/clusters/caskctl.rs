//! Runs `caskctl` as a user does, against real nodes.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_api::{Event, Nodes, RingView, Status, Task};
use caskade_tests::tools::{self, Tool};
use caskade_tests::{
    Builder, Client, Cluster, Finished, Node, Program, binary, eventually, run, with_cluster, with_limit,
    with_own_nodes,
};
use rustix::process::Signal;
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(90);
/// Time until a change has reached a node that serves.
const SOON: Duration = Duration::from_secs(10);

#[test]
fn keys_are_written_and_read() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let done = async |args: &[&str]| ctl(cluster, args).await?.success();
        ensure!(done(&["set", "greeting", "hello"]).await?.trim() == "OK");
        ensure!(
            done(&["get", "greeting"]).await? == "hello",
            "the value is not byte for byte, without a line end"
        );
        ensure!(done(&["exists", "greeting"]).await?.trim() == "1");
        ensure!(done(&["incr", "visits"]).await?.trim() == "1");
        ensure!(done(&["incr", "visits", "--by", "41"]).await?.trim() == "42");
        ensure!(done(&["mset", "a", "1", "b", "2"]).await?.trim() == "OK");
        ensure!(done(&["mget", "a", "b"]).await? == "1\n2\n");
        ensure!(done(&["ttl", "a"]).await?.contains("never"));
        done(&["expire", "a", "100"]).await?;
        let left: f64 = done(&["ttl", "a"]).await?.trim().parse()?;
        ensure!((90.0..=100.0).contains(&left), "{left} s are left of 100");
        let mut keys: Vec<String> = done(&["scan"]).await?.lines().map(str::to_owned).collect();
        keys.sort();
        ensure!(keys == ["a", "b", "greeting", "visits"], "{keys:?}");
        ensure!(done(&["scan", "--match", "g*"]).await?.trim() == "greeting");
        ensure!(done(&["del", "greeting", "absent"]).await?.trim() == "1");
        Ok(())
    });
}

#[test]
fn exit_code_distinguishes_no_from_failure() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        ensure!(ctl(cluster, &["get", "absent"]).await?.code == Some(1));
        ensure!(ctl(cluster, &["set", "k", "v", "--nx"]).await?.code == Some(0));
        ensure!(ctl(cluster, &["set", "k", "w", "--nx"]).await?.code == Some(1));
        let no_number = ctl(cluster, &["incr", "k"]).await?;
        ensure!(no_number.code == Some(2) && no_number.stderr.contains("integer"), "{no_number:?}");
        let addr = cluster.node(0)?.addr();
        cluster.node_mut(0)?.stop().await?;
        let nobody = caskctl(&addr, &["get", "k"]).await?;
        ensure!(nobody.code == Some(2) && nobody.stderr.contains(&addr), "{nobody:?}");
        Ok(())
    });
}

#[test]
fn cluster_is_shown_in_tables_and_as_json() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let json = async |command: &str| ctl(cluster, &["--json", command]).await?.success();
        let status: Status = serde_json::from_str(&json("status").await?)?;
        ensure!(status.members.len() == 3 && status.coordinator.is_some(), "{status:#?}");
        let nodes: Nodes = serde_json::from_str(&json("nodes").await?)?;
        ensure!(nodes.nodes.len() == 3, "{nodes:#?}");
        let ring: RingView = serde_json::from_str(&json("ring").await?)?;
        ensure!(ring.partitions.len() == 1024 && ring.ring_hash == status.ring_hash);
        let tasks: Vec<Task> = serde_json::from_str(&json("tasks").await?)?;
        ensure!(tasks.is_empty(), "{tasks:#?}");
        let events = json("events").await?;
        let events: Vec<Event> = serde_json::from_str(&events)
            .or_else(|_| events.lines().map(serde_json::from_str).collect::<Result<Vec<Event>, _>>())?;
        ensure!(events.iter().any(|event| event.kind == "member"), "three nodes joined: {events:#?}");

        for command in ["status", "nodes", "ring"] {
            let table = ctl(cluster, &[command]).await?.success()?;
            for id in cluster.ids().await? {
                ensure!(
                    table.contains(&cluster.name_of(&id).await?),
                    "{command} does not name {id}:\n{table}"
                );
            }
        }
        ctl(cluster, &["tasks"]).await?.success()?;
        ctl(cluster, &["events"]).await?.success()?;
        let members = async |more: &[&str]| {
            let filters = ["events", "--kind", "member", "--since", "1h"];
            ctl(cluster, &[&filters[..], more].concat()).await?.success()
        };
        let joined = members(&[]).await?;
        ensure!(joined.contains("joined") && !joined.contains("coordinator"), "{joined}");
        let newest = members(&["-n", "1"]).await?;
        ensure!(newest.lines().count() == 1 && joined.ends_with(&newest), "{newest}");
        Ok(())
    });
}

#[test]
fn copies_and_settings_of_all_nodes_are_compared() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let json = async |args: &[&str]| -> Result<serde_json::Value> {
            Ok(serde_json::from_str(&ctl(cluster, args).await?.success()?)?)
        };
        ctl(cluster, &["set", "greeting", "hello"]).await?.success()?;
        let place = json(&["--json", "key", "where", "greeting"]).await?;
        ensure!(place["value"]["bytes"] == 5 && place["copies"][0]["role"] == "primary", "{place}");
        ensure!(place["copies"].as_array().is_some_and(|copies| copies.len() == 2), "{place}");
        ensure!(ctl(cluster, &["key", "where", "absent"]).await?.code == Some(1));
        let equal = ctl(cluster, &["verify"]).await?.success()?;
        ensure!(equal.contains("all copies of 1,024 partitions are equal"), "{equal}");

        ctl(cluster, &["config", "set", "maxclients", "300", "--all"]).await?.success()?;
        let same = ctl(cluster, &["config", "diff", "maxclients"]).await?.success()?;
        ensure!(same.contains("the settings of 3 nodes are equal"), "{same}");
        ctl(cluster, &["config", "set", "maxclients", "200"]).await?.success()?;
        let different = json(&["--json", "config", "diff", "maxclients"]).await?;
        let values = different["maxclients"].as_object().context("no difference was found")?;
        ensure!(values.values().filter(|node| node["value"] == "300").count() == 2, "{different}");
        let wrong = ctl(cluster, &["config", "set", "maxclients", "many", "--all"]).await?;
        ensure!(wrong.code == Some(2) && wrong.stderr.contains("couldn't be parsed"), "{wrong:?}");

        let pongs = ctl(cluster, &["call", "--all", "PING"]).await?.success()?;
        ensure!(pongs.lines().filter(|line| *line == "PONG").count() == 3, "{pongs}");
        ensure!(ctl(cluster, &["call", "--all", "NONSENSE"]).await?.code == Some(1));

        // The first address that answers is used, and URLs are addresses.
        let (gone, url) = (cluster.node(0)?.addr(), format!("redis://{}", cluster.node(1)?.addr()));
        cluster.node_mut(0)?.stop().await?;
        let value = caskctl(&format!("{gone},{url}"), &["get", "greeting"]).await?.success()?;
        ensure!(value == "hello", "{value}");
        Ok(())
    });
}

#[test]
fn a_setting_of_the_cluster_reaches_nodes_that_were_down_and_survives_restarts() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let source = async |node: &Node| -> Result<(String, String)> {
            let shown = caskctl(&node.addr(), &["--json", "config", "get", "timeout"]).await?.success()?;
            let shown: serde_json::Value = serde_json::from_str(&shown)?;
            let text = |field: &str| shown["timeout"][field].as_str().unwrap_or_default().to_owned();
            Ok((text("value"), text("source")))
        };
        let shared = ("77".to_owned(), "cluster".to_owned());
        cluster.node_mut(2)?.stop().await?;
        ctl(cluster, &["config", "set", "timeout", "77", "--all"]).await?.success()?;
        cluster.node_mut(2)?.restart().await?;
        cluster.node_mut(1)?.restart().await?;
        for node in cluster.nodes() {
            eventually("the node has the setting", SOON, async || {
                let found = source(node).await?;
                ensure!(found == shared, "{found:?}");
                Ok(())
            })
            .await?;
        }
        cluster.node_mut(1)?.add_flags(&[("--client-idle-s", "55")]);
        cluster.node_mut(1)?.restart().await?;
        let own = source(cluster.node(1)?).await?;
        ensure!(own == ("55".to_owned(), "--client-idle-s".to_owned()), "{own:?}");
        let reset = ctl(cluster, &["config", "reset", "timeout"]).await?.success()?;
        ensure!(reset.contains("timeout = 55  # --client-idle-s"), "{reset}");
        ensure!(source(cluster.node(0)?).await?.1 == "default");
        Ok(())
    });
}

#[test]
fn nodes_are_named_by_their_addresses() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let address = cluster.node(2)?.addr();
        ctl(cluster, &["wait", "node", &address, "up"]).await?.success()?;
        ctl(cluster, &["logs", &address]).await?.success()?;
        ctl(cluster, &["node", "drain", &address, "--wait"]).await?.success()?;
        let ids = cluster.ids().await?;
        let drained = cluster.node(0)?.status().await?.members.into_iter().find(|member| member.draining);
        ensure!(drained.is_some_and(|member| member.id == ids[2]), "another node was drained");
        let plan = ctl(cluster, &["plan", "weight", &address, "50"]).await?.success()?;
        ensure!(plan.lines().any(|line| line.starts_with(&address) && line.contains(" 50 ")), "{plan}");
        let unknown = ctl(cluster, &["node", "undrain", "127.0.0.1:1"]).await?;
        ensure!(unknown.stderr.contains("no node has the address"), "{unknown:?}");
        Ok(())
    });
}

#[test]
fn hot_and_big_keys_are_found_on_all_nodes() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        ctl(cluster, &["set", "big", &"x".repeat(5000)]).await?.success()?;
        ctl(cluster, &["set", "{big}ger", &"x".repeat(7000)]).await?.success()?;
        let mut client = Client::connect(&cluster.node(1)?.addr()).await?;
        for round in 0..20 {
            let mut reads = redis::pipe();
            for number in 0..100 {
                reads.cmd("GET").arg(format!("cold:{round}:{number}")).ignore();
                for _ in 0..5 {
                    reads.cmd("GET").arg("hot").ignore();
                }
            }
            client.pipeline::<()>(&reads).await?;
        }
        let hot: serde_json::Value =
            serde_json::from_str(&ctl(cluster, &["hotkeys", "-n", "3", "--json"]).await?.success()?)?;
        let keys = hot["keys"].as_array().context("the answer has no keys")?;
        ensure!(keys.len() == 3 && keys[0]["key"] == "hot", "{hot}");
        let share = keys[0]["ops_per_s"].as_f64().zip(hot["ops_per_s"].as_f64());
        ensure!(share.is_some_and(|(hot, all)| hot > 0.5 * all && hot < all), "{hot}");
        let table = ctl(cluster, &["hotkeys"]).await?.success()?;
        ensure!(table.lines().nth(1).is_some_and(|line| line.trim_end().ends_with("hot")), "{table}");

        let big = ctl(cluster, &["bigkeys", "-n", "2", "--json"]).await?.success()?;
        let big: serde_json::Value = serde_json::from_str(&big)?;
        let found = [&big[0]["key"], &big[0]["bytes"], &big[1]["key"], &big[1]["bytes"]];
        ensure!(found == [&json!("{big}ger"), &json!(7000), &json!("big"), &json!(5000)], "{big}");
        Ok(())
    });
}

#[test]
fn background_work_begins_by_command_and_the_log_of_its_node_names_it() {
    let builder =
        Builder::new(2).variable("CASKADE_HTTP_TOKEN", "a-token").variable("CASKADE_LOG_LEVEL", "debug");
    with_cluster(builder, LIMIT, async |cluster| {
        let ids = cluster.ids().await?;
        let node = &ids[1][ids[1].len() - 6..];
        for (kind, noun) in [("merge", "compaction"), ("scrub", "scrub"), ("repair", "repair")] {
            let asked = ctl(cluster, &["node", kind, node]).await?.success()?;
            ensure!(asked.contains(&format!("caskctl node {kind} {node} --now")), "{asked}");
            let done = ctl(cluster, &["node", kind, node, "--now", "--wait"]).await?;
            ensure!(done.stderr.contains(&format!("the {noun} has ended")), "{done:?}");
            ensure!(done.success()?.contains("has begun"), "it begins");
        }
        let wrong = ctl(cluster, &["node", "merge", "nobody", "--now"]).await?.refusal()?;
        ensure!(wrong.contains("caskctl nodes"), "{wrong}");

        let mut client = Client::connect(&cluster.node(1)?.addr()).await?;
        let rules = ["ACL", "SETUSER", "reader", "on", ">a-password", "~*", "+@all", "-@admin"];
        let mut command = redis::cmd(rules[0]);
        command.arg(&rules[1..]);
        client.ask::<()>(&command).await?;
        let login = async |client: &mut Client, password: &str| {
            client.ask::<()>(redis::cmd("AUTH").arg("reader").arg(password)).await
        };
        ensure!(login(&mut client, "a-wrong-password").await.is_err());
        let logs = ctl(cluster, &["logs", node, "-n", "1000"]).await?.success()?;
        for part in ["an operator has begun background work", "work=\"scrub\""] {
            ensure!(logs.contains(part), "{part} is not in:\n{logs}");
        }
        let secret = std::fs::read_to_string(cluster.secret_file())?;
        for hidden in ["a-token", "a-password", "a-wrong-password", secret.trim()] {
            ensure!(!logs.contains(hidden), "{hidden} is in:\n{logs}");
        }
        login(&mut client, "a-password").await?;
        let denied = client.ask::<String>(&redis::cmd("CASK.LOGS")).await;
        ensure!(denied.is_err_and(|error| format!("{error:#}").contains("no permissions")));
        Ok(())
    });
}

/// Loads the completions of a program, and names its completion.
const SHELLS: [(&str, &[&str], &str); 3] = [
    ("bash", &["--norc", "-c"], "source \"$0\" && complete -p PROGRAM"),
    (
        "zsh",
        &["-f", "-c"],
        "autoload -Uz compinit && compinit -u -D && source \"$0\" && print $_comps[PROGRAM]",
    ),
    ("fish", &["--no-config", "-c"], "source $argv[1]; and complete --do-complete 'PROGRAM complet'"),
];

#[test]
fn completions_load_in_three_shells_and_manual_pages_are_written() {
    with_limit(LIMIT, async || {
        let folder = tempfile::tempdir()?;
        for program in ["caskd", "caskctl", "casktop"] {
            for (shell, options, script) in SHELLS {
                let Some(tool) = tools::optional(Tool::find(shell))? else { continue };
                let mut command = Command::new(binary(program)?);
                command.args(["completions", shell]);
                let file = folder.path().join(format!("{program}.{shell}"));
                std::fs::write(&file, run(command).await?.success()?)?;
                let mut command = tool.command();
                command.args(options).arg(script.replace("PROGRAM", program)).arg(&file);
                let loaded =
                    run(command).await?.success().with_context(|| format!("{program} in {shell}"))?;
                let expected = if shell == "fish" { "completions" } else { program };
                ensure!(loaded.contains(expected), "{program} in {shell}: '{loaded}'");
            }
            let mut command = Command::new(binary(program)?);
            command.arg("man").arg(folder.path());
            run(command).await?.success()?;
            let page = std::fs::read_to_string(folder.path().join(format!("{program}.1")))?;
            ensure!(page.contains(".SH OPTIONS") && page.contains("Caskade"), "{page}");
        }
        Ok(())
    });
}

#[test]
fn bench_measures_each_kind_of_load() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        for load in ["W", "R", "SW", "RW"] {
            let args = ["bench", "-t", load, "-s", "100", "-n", "500", "-c", "4", "-P", "4"];
            let report = ctl(cluster, &args).await?.success()?;
            ensure!(report.contains("ops/s") && report.contains("p99"), "{load}: {report}");
        }
        let peer = format!("redis://{}", cluster.node(0)?.addr());
        let args = "--json bench -t RW -n 201 --rate 400 --cluster --keys zipf --sizes zipf --vs";
        let args: Vec<&str> = args.split(' ').chain([peer.as_str()]).collect();
        let report = ctl(cluster, &args).await?.success()?;
        let last: serde_json::Value = serde_json::from_str(report.lines().last().unwrap_or_default())?;
        ensure!(last["elapsed_s"].as_f64() >= Some(0.5) && last["vs"]["done"] == 201, "{last}");
        ensure!(last["ratios"]["p99"].as_f64() > Some(0.0), "{last}");
        let durability = last["durability"].as_str().context("no durability")?;
        ensure!(durability.ends_with("; 1 copy of each key") && last["vs"]["durability"] == durability);
        let absent = format!("redis://127.0.0.1:{}", caskade_tests::free_port()?);
        let refusal = ctl(cluster, &["bench", "-n", "1", "--vs", &absent]).await?.stderr;
        ensure!(refusal.contains("correct --vs") && !refusal.contains("--addr"), "{refusal}");
        bench_names_its_keys_and_deletes_no_others(cluster).await
    });
}

async fn bench_names_its_keys_and_deletes_no_others(cluster: &Cluster) -> Result<()> {
    let done = async |line: &str| ctl(cluster, &line.split(' ').collect::<Vec<_>>()).await;
    let note = done("--db 3 bench -n 1500 -P 50 --seed 7 --sizes zipf").await?.stderr;
    ensure!(note.contains("bench:7:000000000000 to bench:7:000000001499 stay in database 3"), "{note}");
    for line in ["set bench:7:000000000005 mine", "del bench:7:000000000006", "hset bench:7:000000000006 a 1"]
    {
        done(&format!("--db 3 {line}")).await?.success()?;
    }
    let mut clean = Command::new(binary("caskctl")?);
    clean.args(note.split('`').nth(1).context("the note has no command")?.split(' ').skip(1));
    let cleaned = run(clean).await?.success()?;
    ensure!(cleaned.starts_with("deleted 1,498 keys") && cleaned.contains("; 2 stay"), "{cleaned}");
    ensure!(done("--db 3 dbsize").await?.success()? == "2\n");
    ensure!(done("dbsize").await?.success()? == "500\n", "keys of the other benchmarks are missing");
    Ok(())
}

#[test]
fn playground_serves_and_stops_its_nodes_on_sigterm() {
    with_own_nodes(LIMIT, async || {
        let folder = tempfile::tempdir()?;
        let mut command = Command::new(binary("caskctl")?);
        command.args(["--json", "playground", "--nodes", "3", "--no-dashboard"]);
        let mut playground = Playground(Program::start(command, &folder.path().join("playground"))?);
        let output =
            playground.0.wait_for_line(Duration::from_secs(60), |line| line.starts_with('{')).await?;
        let output: serde_json::Value = serde_json::from_str(&output)?;
        let nodes = output["nodes"].as_array().context("the output has no nodes")?;
        ensure!(nodes.len() == 3, "{output}");
        let addr = |index: usize| output["nodes"][index]["resp"].as_str().unwrap_or_default().to_owned();

        Client::connect(&addr(0)).await?.set("hello", "world").await?;
        let read = Client::connect(&addr(2)).await?.get("hello").await?;
        ensure!(read.as_deref() == Some("world"), "{read:?}");

        playground.0.signal(Signal::TERM)?;
        let status = playground.0.wait(Duration::from_secs(30)).await?;
        ensure!(status.success(), "the playground ended with {status}: {}", playground.0.output());
        for index in 0..3 {
            let gone = async || {
                let answer = std::net::TcpStream::connect(addr(index));
                ensure!(answer.is_err(), "the node at {} still listens", addr(index));
                Ok(())
            };
            eventually("the node has ended", Duration::from_secs(5), gone).await?;
        }
        let dir = output["dir"].as_str().context("the output has no directory")?;
        ensure!(!std::path::Path::new(dir).exists(), "{dir} was left behind");
        Ok(())
    });
}

/// A playground. Dropping it sends SIGTERM: a killed playground could not stop its nodes.
struct Playground(Program);

impl Drop for Playground {
    fn drop(&mut self) {
        let running = |program: &mut Program| matches!(program.ended(), Ok(None));
        if running(&mut self.0) && self.0.signal(Signal::TERM).is_ok() {
            for _ in 0..200 {
                if !running(&mut self.0) {
                    break;
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        }
    }
}

#[test]
fn facts_of_all_nodes_are_collected_without_keys_and_values() {
    with_cluster(Builder::new(2), LIMIT, async |cluster| {
        // On a busy machine any command may be slow. Here all are.
        let mut client = cluster.node(0)?.client().await?;
        client.ask::<()>(redis::cmd("CONFIG").arg(&["SET", "slowlog-log-slower-than", "0"])).await?;
        client.ask::<()>(redis::cmd("SET").arg(&["a-key", "a-value"])).await?;
        client.ask::<String>(redis::cmd("GET").arg("a-key")).await?;
        let folder = tempfile::tempdir()?;
        let file = folder.path().join("facts.json");
        let path = file.to_str().context("a path")?;
        ctl(cluster, &["debug", "collect", path]).await?.success()?;
        let text = std::fs::read_to_string(&file)?;
        let facts: serde_json::Value = serde_json::from_str(&text)?;
        ensure!(facts["nodes"].as_array().is_some_and(|nodes| nodes.len() == 2), "{text}");
        for (question, name) in [("CASK.STATUS", "members"), ("CASK.NODES", "nodes")] {
            ensure!(facts["nodes"][1]["answers"][question][name].is_array(), "{question}: {text}");
        }
        ensure!(text.contains(r#"["get","(redacted)"]"#), "the slow log is missing: {text}");
        ensure!(!text.contains("a-key") && !text.contains("a-value"), "{text}");
        let again = ctl(cluster, &["debug", "collect", path]).await?.refusal()?;
        ensure!(again.contains("cannot create"), "{again}");
        Ok(())
    });
}

pub(crate) async fn ctl(cluster: &Cluster, args: &[&str]) -> Result<Finished> {
    caskctl(&cluster.node(0)?.addr(), args).await
}

async fn caskctl(addr: &str, args: &[&str]) -> Result<Finished> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", addr]).args(args);
    run(command).await
}

#[test]
fn store_of_a_node_is_snapshotted_inspected_dumped_and_restored() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        for key in ["a", "b", "c"] {
            ctl(cluster, &["set", key, "one"]).await?.success()?;
        }
        let (addr, data_dir) = (cluster.node(0)?.addr(), cluster.node(0)?.data_dir());
        let made = caskctl(&addr, &["--json", "snapshot", "backup"]).await?.success()?;
        let made: serde_json::Value = serde_json::from_str(&made)?;
        let path = made["path"].as_str().context("the output has no path")?.to_owned();
        ensure!(std::path::Path::new(&path).is_absolute() && made["data_files"] == 1, "{made}");
        let again = caskctl(&addr, &["snapshot", "backup"]).await?;
        ensure!(again.code == Some(2) && again.stderr.contains("is not empty"), "{again:?}");
        let within = caskctl(&addr, &["snapshot", "store/inner"]).await?;
        ensure!(within.code == Some(2) && within.stderr.contains("nothing was made"), "{within:?}");

        // The running node has its store open, but not the snapshot.
        let dir = data_dir.to_string_lossy().into_owned();
        let running = caskctl(&addr, &["store", "inspect", &dir]).await?;
        ensure!(running.code == Some(2) && running.stderr.contains("in use by process"), "{running:?}");
        let found = caskctl(&addr, &["--json", "store", "inspect", "--verify", &path]).await?.success()?;
        let found: serde_json::Value = serde_json::from_str(&found)?;
        ensure!(found["totals"]["live_records"] == 3 && found["damaged"] == false, "{found}");
        let lines = caskctl(&addr, &["store", "dump", &path, "1"]).await?.success()?;
        let lines: Vec<serde_json::Value> =
            lines.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        ensure!(lines.iter().any(|line| line["key"] == "b" && line["type"] == "value"), "{lines:?}");
        let restored = data_dir.join("restored").to_string_lossy().into_owned();
        let output = caskctl(&addr, &["store", "restore", &path, &restored]).await?.success()?;
        ensure!(output.contains("1 data files"), "{output}");

        // A damaged byte is reported, also by the exit code.
        cluster.node_mut(0)?.stop().await?;
        let whole = caskctl(&addr, &["store", "inspect", "--verify", &dir]).await?.success()?;
        ensure!(whole.contains("every checksum was compared"), "{whole}");
        // The node may have merged its first file.
        let files = std::fs::read_dir(data_dir.join("store"))?.map(|entry| Ok(entry?.path()));
        let files = files.collect::<std::io::Result<Vec<_>>>()?;
        let has_records = |path: &&std::path::PathBuf| {
            path.extension().is_some_and(|extension| extension == "data")
                && std::fs::metadata(path).is_ok_and(|found| found.len() > 100)
        };
        let file = files.iter().find(has_records).context("a data file")?;
        let mut bytes = std::fs::read(file)?;
        *bytes.get_mut(100).context("the data file holds records")? ^= 0x10;
        std::fs::write(file, &bytes)?;
        let damaged = caskctl(&addr, &["store", "inspect", "--verify", &dir]).await?;
        ensure!(damaged.code == Some(1) && damaged.stdout.contains("at byte"), "{damaged:?}");
        Ok(())
    });
}

//! `casktop` in a terminal, used with its keys.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_api::LoadHistory;
use caskade_tests::{Builder, Cluster, Terminal, binary, eventually, with_cluster};
use redis::cmd;

use super::casktop;

const LIMIT: Duration = Duration::from_secs(240);
const STEP: Duration = Duration::from_secs(60);
const VALUE: &str = "{\"name\":\"Ada\"}";

#[test]
fn operator_browses_keys_approves_a_plan_and_outlasts_the_asked_node() {
    let builder = Builder::new(3).arg("--history-keep-s", "3600");
    with_cluster(builder, LIMIT, async |cluster| {
        let folder = tempfile::tempdir()?;
        let mut command = Command::new(binary("casktop")?);
        command.args(["--addr", &cluster.node(0)?.addr(), "--interval", "200"]).current_dir(folder.path());
        let mut top = Terminal::start(command, 120, 40)?;
        top.wait_for("● live", STEP).await?;
        let clients: String = cluster.node(0)?.client().await?.ask(redis::cmd("CLIENT").arg("LIST")).await?;
        ensure!(clients.contains("lib-name=casktop"), "{clients}");
        browse(cluster, &top).await?;
        approve(cluster, &top).await?;

        // While the values are kept, every screen has the same time, and so the same name.
        top.type_keys("1 SS ")?;
        eventually("both saves have their files", STEP, async || {
            ensure!(std::fs::read_dir(folder.path())?.count() == 4);
            Ok(())
        })
        .await?;

        let addrs = cluster.addrs();
        let asked = eventually("the last line names the asked node", STEP, async || {
            let screen = top.screen();
            addrs.iter().position(|addr| screen.trim_end().ends_with(addr)).context(screen)
        });
        let asked = asked.await?;
        cluster.node_mut(asked)?.pause()?;
        top.wait_for(&format!("{} does not answer (", addrs[asked]), STEP).await?;
        top.wait_for("● live", STEP).await?;
        cluster.kill9_all()?;
        top.wait_for("s old", STEP).await?;
        top.type_keys("q")?;
        ensure!(top.ended(STEP).await? == Some(0));
        Ok(())
    });
}

#[test]
fn operator_browses_the_keys_of_standalone_nodes() {
    let builder = Builder::new(2).arg("--history-keep-s", "3600");
    with_cluster(builder, LIMIT, async |cluster| {
        let mut command = Command::new(binary("casktop")?);
        command.args(["--addr", &cluster.node(0)?.addr(), "--interval", "200"]);
        let top = Terminal::start(command, 120, 40)?;
        top.wait_for("● live", STEP).await?;
        browse(cluster, &top).await
    });
}

async fn browse(cluster: &Cluster, top: &Terminal) -> Result<()> {
    let mut client = cluster.node(1)?.client().await?;
    let records: Vec<_> = (0..500).map(|number| (format!("cart:{number}"), "x")).collect();
    client.set_all(&records).await?;
    client.set("user:7", "former").await?;
    client.set("user:7", VALUE).await?;
    top.type_keys("9")?;
    top.wait_for("on page 1", STEP).await?;
    top.type_keys("]")?;
    top.wait_for("on page 2", STEP).await?;
    let slot: u16 = client.ask(cmd("CASK.CLUSTER").arg("KEYSLOT").arg("user:7")).await?;
    top.type_keys(&format!("#{slot}\r"))?;
    top.wait_for(&format!("slot {slot}, 1 found"), STEP).await?;
    top.type_keys("/user:*\r")?;
    top.wait_for(&format!("user:*, slot {slot}, 1 found"), STEP).await?;
    let bytes: u64 = client.ask(cmd("MEMORY").arg("USAGE").arg("user:7")).await?;
    top.wait_for(&format!("string {bytes:>6} B {:>5}  user:7", "-"), STEP).await?;
    top.type_keys("\r")?;
    eventually("value, copies and versions are shown", STEP, async || {
        let screen = top.screen();
        let has_copies = screen.contains("primary") && screen.contains("in-sync");
        ensure!(screen.contains(VALUE) && has_copies && screen.matches(" version ").count() == 2, "{screen}");
        Ok(())
    })
    .await?;
    for form in ["7b 22 6e 61", "\"name\": \"Ada\""] {
        top.type_keys("v")?;
        top.wait_for(form, STEP).await?;
    }
    Ok(())
}

async fn approve(cluster: &Cluster, top: &Terminal) -> Result<()> {
    cluster.wait_converged(STEP).await?;
    let mut client = cluster.node(1)?.client().await?;
    let id = client.status().await?.node_id;
    let preview = client.preview(&["STAGE", "WEIGHT", &id, "103"]).await?;
    top.type_keys("p")?;
    top.wait_for("100 → 103", STEP).await?;
    top.type_keys("\r")?;
    top.wait_for("y do it", STEP).await?;
    ensure!(client.status().await?.ring_hash == preview.ring_hash_before, "committed before the y");
    top.type_keys("y")?;
    top.wait_for("accepted", STEP).await?;
    eventually("the previewed ring counts, and nothing is staged", STEP, async || {
        ensure!(client.status().await?.ring_hash == preview.ring_hash_after);
        ensure!(client.plan(&["STATUS"]).await?.staged.is_empty());
        Ok(())
    })
    .await?;
    top.type_keys("\r")?;
    top.wait_for("COPIES NOW", STEP).await.map(drop)
}

#[test]
fn screens_say_what_is_off_or_forbidden_and_no_file_is_overwritten() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (addr, mut client) = (cluster.node(0)?.addr(), cluster.node(0)?.client().await?);
        client.set("k", "a\x1b[2Jb").await?;
        let frame = async |user: &str, screen: &[&str]| {
            let url = format!("redis://{user}{addr}");
            casktop(&[&["--addr", &url, "--size", "200x30", "--screen"], screen].concat()).await?.success()
        };
        let screen = frame("", &["keys", "--show-key", "k"]).await?;
        ensure!(screen.contains("a\\x1b[2Jb") && screen.contains("off; to keep a day"), "{screen}");

        let rules = ["on", ">secret", "~k", "+@all", "-scan", "-config", "-cask.history", "-cask.plan"];
        client.ask::<()>(cmd("ACL").arg("SETUSER").arg("guest").arg(&rules)).await?;
        for (screen, words) in [
            (&["keys"][..], "cannot list the keys"),
            (&["keys", "--show-key", "other"], "cannot read the key"),
            (&["keys", "--show-key", "k"], "cannot read it"),
            (&["plan"], "cannot read the plans"),
        ] {
            let screen = frame("guest:secret@", screen).await?;
            ensure!(screen.contains(words) && screen.contains("one who has this right"), "{screen}");
        }

        let folder = tempfile::tempdir()?;
        let file = folder.path().join("notes");
        std::fs::write(&file, "mine")?;
        let mut picture = Command::new(binary("casktop")?);
        picture.args(["--addr", &addr, "--svg"]).arg(&file);
        ensure!(caskade_tests::run(picture).await?.code == Some(1) && std::fs::read(&file)? == b"mine");
        Ok(())
    });
}

#[test]
fn load_history_survives_the_kill_of_its_node() {
    const CLIENTS: u32 = 20;
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push(cluster.node(0)?.client().await?);
        }
        let busy_seconds = async |cluster: &Cluster| {
            let json: String = cluster.node(0)?.client().await?.ask(&cmd("CASK.FIGURES")).await?;
            let history: LoadHistory = serde_json::from_str(&json)?;
            anyhow::Ok(history.connections.iter().filter(|count| **count >= f64::from(CLIENTS)).count())
        };
        let file = cluster.node(0)?.data_dir().join("load.jsonl");
        eventually("a second with all clients is on disk", STEP, async || {
            let lines = std::fs::read_to_string(&file)?;
            let connections = |line| {
                serde_json::from_str::<serde_json::Value>(line).ok()?["sample"]["connections"].as_f64()
            };
            ensure!(lines.lines().filter_map(connections).any(|count| count >= f64::from(CLIENTS)));
            Ok(())
        })
        .await?;
        drop(clients);
        cluster.node_mut(0)?.kill9()?;
        cluster.node_mut(0)?.restart().await?;
        ensure!(busy_seconds(cluster).await? > 0, "the seconds before the restart are gone");
        Ok(())
    });
}

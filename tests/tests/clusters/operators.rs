//! Tests the commands of `caskctl` for operators on a running cluster: reviewed and staged plans, the wait
//! for the end of long work, restarts in the order of `upgrade check`, the examination of machines, and
//! collected files.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Cluster, Finished, binary, run, with_cluster};

const LIMIT: Duration = Duration::from_secs(120);

async fn ctl(cluster: &Cluster, node: usize, args: &[&str]) -> Result<Finished> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", &cluster.node(node)?.addr()]).args(args);
    run(command).await
}

async fn names(cluster: &Cluster) -> Result<Vec<String>> {
    Ok(cluster.ids().await?.iter().map(|id| id[id.len() - 6..].to_owned()).collect())
}

#[test]
fn a_plan_is_written_reviewed_and_applied_as_it_was() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let names = names(cluster).await?;
        let folder = tempfile::tempdir()?;
        let file = folder.path().join("plan.json");
        let path = file.to_str().context("a path")?;
        let leave = ["--json", "plan", "leave", &names[2]];
        std::fs::write(&file, ctl(cluster, 0, &leave).await?.success()?)?;
        let shown = ctl(cluster, 1, &["plan", "apply", path]).await?.success()?;
        ensure!(shown.contains("LEAVE") && shown.contains("--commit"), "{shown}");

        let weight = ["plan", "weight", &names[1], "50", "--commit", "--wait"];
        let done = ctl(cluster, 0, &weight).await?;
        ensure!(done.stderr.contains("no plan is running"), "{done:?}");
        done.success()?;
        let old = ctl(cluster, 0, &["plan", "apply", path, "--commit"]).await?.refusal()?;
        ensure!(old.contains("nothing was changed"), "{old}");

        std::fs::write(&file, ctl(cluster, 0, &leave).await?.success()?)?;
        ctl(cluster, 0, &["plan", "apply", path, "--commit", "--wait"]).await?.success()?;
        let gone = ["wait", "node", &names[2], "gone", "--timeout", "30s"];
        ctl(cluster, 0, &gone).await?.success()?;
        Ok(())
    });
}

#[test]
fn a_drain_and_a_rebuild_are_waited_for() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let names = names(cluster).await?;
        let drained = ctl(cluster, 0, &["node", "drain", &names[2], "--wait"]).await?;
        ensure!(drained.stderr.contains("is primary of 0 partitions"), "{drained:?}");
        drained.success()?;
        cluster.node_mut(2)?.kill9()?;
        ctl(cluster, 0, &["wait", "node", &names[2], "down", "--timeout", "30s"]).await?.success()?;
        // A drained node that dies must not pass for one that was stopped.
        cluster.wait_event(0, "without a planned stop", Duration::from_secs(30)).await?;
        let rebuilt = ctl(cluster, 0, &["node", "rebuild", &names[2], "--wait"]).await?;
        ensure!(rebuilt.stderr.contains("all partitions have their copies"), "{rebuilt:?}");
        rebuilt.success()?;
        Ok(())
    });
}

#[test]
fn upgrade_check_gives_the_order_of_restarts_or_the_reason_against_one() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let check = ["--json", "upgrade", "check"];
        ctl(cluster, 0, &["wait", "healthy", "--timeout", "60s"]).await?.success()?;
        let found: serde_json::Value = serde_json::from_str(&ctl(cluster, 0, &check).await?.success()?)?;
        let order = found["order"].as_array().context("the answer has no order")?;
        let last = order.last().context("no node is to be restarted")?;
        let coordinator = &cluster.ids().await?[cluster.coordinator().await?];
        ensure!(order.len() == 3 && last["node"] == coordinator.as_str(), "{found}");

        // As the answer says: no request fails, and the cluster is whole after each restart.
        let ids = cluster.ids().await?;
        for node in order {
            let place = ids.iter().position(|id| node["node"] == id.as_str()).context("a member")?;
            cluster.node_mut(place)?.stop().await?;
            let without = ctl(cluster, (place + 1) % 3, &check).await?;
            ensure!(without.code == Some(3) && without.stdout.contains("voters"), "{without:?}");
            cluster.node_mut(place)?.restart().await?;
            ctl(cluster, place, &["wait", "healthy", "--timeout", "60s"]).await?.success()?;
        }
        cluster.node_mut(0)?.stop().await?;
        ensure!(ctl(cluster, 0, &check).await?.code == Some(69), "a stopped node does not answer");
        Ok(())
    });
}

#[test]
fn staged_changes_are_shown_together_and_move_the_data_once() {
    with_cluster(Builder::new(4), LIMIT, async |cluster| {
        let names = names(cluster).await?;
        ctl(cluster, 0, &["plan", "leave", &names[3], "--stage"]).await?.success()?;
        ctl(cluster, 1, &["plan", "weight", &names[2], "300", "--stage"]).await?.success()?;
        let wrong = ctl(cluster, 1, &["plan", "leave", &names[3], "--stage"]).await?.refusal()?;
        ensure!(wrong.contains("leaving already"), "{wrong}");
        let shown = ctl(cluster, 2, &["plan", "show"]).await?.success()?;
        ensure!(shown.contains("LEAVE") && shown.contains("WEIGHT") && shown.contains("leaving"), "{shown}");
        let status = ctl(cluster, 2, &["plan", "status"]).await?.success()?;
        ensure!(status.contains("no plan is running") && status.contains("staged"), "{status}");

        ctl(cluster, 2, &["plan", "show", "--commit", "--wait"]).await?.success()?;
        let gone = ["wait", "node", &names[3], "gone", "--timeout", "30s"];
        ctl(cluster, 0, &gone).await?.success()?;
        let status = ctl(cluster, 0, &["plan", "status"]).await?.success()?;
        ensure!(status.contains("leaves; weight of node") && !status.contains("staged"), "{status}");

        ctl(cluster, 0, &["plan", "replicas", "1", "--stage"]).await?.success()?;
        ctl(cluster, 0, &["plan", "unstage"]).await?.success()?;
        let none = ctl(cluster, 0, &["plan", "show", "--commit"]).await?.refusal()?;
        ensure!(none.contains("no operation is staged"), "{none}");
        Ok(())
    });
}

#[test]
fn faults_of_a_machine_are_found_before_and_after_the_start_of_a_node() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        let mut check = Command::new(binary("caskd")?);
        check.args(node.command_line()).arg("check");
        let taken = run(check).await?;
        ensure!(taken.code == Some(1) && taken.stdout.contains(&node.addr()), "{taken:?}");
        ensure!(taken.stdout.contains("stop the program that uses it"), "{taken:?}");

        let is_found = |found: &Finished| found.stdout.contains("every user can read or write");
        let healthy = ctl(cluster, 0, &["doctor", "--local"]).await?;
        ensure!(!is_found(&healthy) && healthy.stdout.contains("11 checks"), "{healthy:?}");
        let key = node.data_dir().join("node.key");
        std::fs::set_permissions(&key, PermissionsExt::from_mode(0o604))?;
        let found = ctl(cluster, 0, &["doctor", "--local"]).await?;
        ensure!(found.code == Some(3) && is_found(&found), "{found:?}");
        Ok(())
    });
}

#[test]
fn a_collected_file_answers_like_the_cluster_without_its_names() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        ctl(cluster, 0, &["wait", "healthy", "--timeout", "60s"]).await?.success()?;
        ctl(cluster, 0, &["config", "set", "slowlog-log-slower-than", "0"]).await?.success()?;
        ctl(cluster, 0, &["set", "order:4711", "hidden-value"]).await?.success()?;
        let folder = tempfile::tempdir()?;
        let file = folder.path().join("facts.json");
        let path = file.to_str().context("a path")?;
        ctl(cluster, 0, &["debug", "collect", path, "--redact"]).await?.success()?;
        let text = std::fs::read_to_string(&file)?;
        for name in ["order:4711", "hidden-value", "127.0.0.1:"] {
            ensure!(!text.contains(name), "{name} is in the file");
        }
        let health = ctl(cluster, 0, &["health"]).await?.success()?;
        let doctor = ctl(cluster, 0, &["--json", "doctor"]).await?;
        cluster.kill9_all()?;

        let from = |program: &str, args: &[&str]| {
            let mut command = Command::new(binary(program)?);
            command.args(["--from", path]).args(args);
            anyhow::Ok(run(command))
        };
        ensure!(from("caskctl", &["health"])?.await?.success()? == health);
        let again = from("caskctl", &["--json", "doctor"])?.await?;
        // The causes name nodes, whose names are redacted.
        let checks = |found: &Finished| {
            let all: Vec<serde_json::Value> = serde_json::from_str(&found.stdout)?;
            anyhow::Ok((found.code, all.iter().map(|finding| finding["check"].clone()).collect::<Vec<_>>()))
        };
        ensure!(checks(&again)? == checks(&doctor)?, "{again:?} and not {doctor:?}");
        for (args, expected) in [
            (&["status"][..], "address-1:"),
            (&["nodes"], "up"),
            (&["ring"], "341"),
            (&["events"], "member"),
            // Under load, slow commands of the other nodes are among the newest.
            (&["slowlog", "--all", "-n", "400"], "set (redacted)"),
        ] {
            let shown = from("caskctl", args)?.await?.success()?;
            ensure!(shown.contains(expected), "{args:?}: {shown}");
        }
        let refused = from("caskctl", &["get", "a"])?.await?.refusal()?;
        ensure!(refused.contains("needs the running cluster"), "{refused}");
        let screen = from("casktop", &["--once"])?.await?.success()?;
        ensure!(screen.contains("2 copies of every key"), "{screen}");
        Ok(())
    });
}

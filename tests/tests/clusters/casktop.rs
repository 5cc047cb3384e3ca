//! `casktop --once` against a live cluster: one frame of text for scripts.

mod terminal;

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::{Builder, Finished, binary, eventually, free_port, run, with_cluster, with_limit};

const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn one_frame_shows_every_node_and_every_screen_fits() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let addr = cluster.node(1)?.addr();
        let frame = casktop(&["--addr", &addr]).await?.success()?;
        for id in cluster.ids().await? {
            let name = cluster.name_of(&id).await?;
            ensure!(frame.contains(&name), "{name} is not in the frame:\n{frame}");
        }
        let screens = [
            "overview", "nodes", "ring", "tasks", "events", "alerts", "clients", "slow", "keys", "node",
            "load", "store", "plan",
        ];
        for screen in screens {
            for (width, height) in [(80, 24), (200, 50)] {
                let size = format!("{width}x{height}");
                let frame =
                    casktop(&["--addr", &addr, "--screen", screen, "--size", &size]).await?.success()?;
                ensure!(frame.lines().count() <= height, "{screen} is higher than {height}:\n{frame}");
                let widest = frame.lines().map(|line| line.chars().count()).max().unwrap_or(0);
                ensure!(widest <= width, "{screen} is wider than {width}:\n{frame}");
            }
        }
        let mut client = cluster.node(0)?.client().await?;
        for key in 0..20 {
            client.set(&format!("key:{key}"), "value").await?;
        }
        let store = casktop(&["--addr", &addr, "--screen", "store"]).await?.success()?;
        ensure!(store.contains(".data") && store.contains("active"), "no data file is shown:\n{store}");
        // Values of several sizes make the stores differ.
        for key in 0..8 {
            client.set(&format!("large:{key}"), &"v".repeat(100_000 << (key % 4))).await?;
        }
        let size = async |rounds| {
            let frame =
                casktop(&["--addr", &addr, "--screen", "store", "--rounds", rounds]).await?.success()?;
            let title = frame.lines().find(|line| line.contains("Store of")).unwrap_or_default();
            let size = title.split(", ").nth(1).and_then(|it| it.split(' ').next()).unwrap_or_default();
            anyhow::Ok(size.parse::<f64>()?)
        };
        let [first, later] = [size("1").await?, size("3").await?];
        ensure!((first / later - 1.0).abs() < 0.05, "the first frame has {first}, and a later one {later}");

        // The pages of a deleted collection stay for a while, and are no keys.
        client.ask::<()>(redis::cmd("RPUSH").arg("list").arg(vec!["v".repeat(1000); 300])).await?;
        shows_cpu_and_keys(&addr, 29).await?;
        client.ask::<()>(&redis::cmd("FLUSHALL")).await?;
        shows_cpu_and_keys(&addr, 0).await
    });
}

/// Waits until the table has the CPU use of three nodes, and their keys add up to this number.
async fn shows_cpu_and_keys(addr: &str, keys: u64) -> Result<()> {
    eventually("the nodes report their CPU use and their keys", LIMIT, async || {
        let frame = casktop(&["--addr", addr, "--screen", "nodes", "--size", "200x24"]).await?.success()?;
        let header = frame.lines().find(|line| line.contains(" CPU ")).context("no header")?;
        let column = |title: &str| -> Vec<u64> {
            let end = header.split(title).next().unwrap_or_default().chars().count() + title.len();
            let cell = |line: &str| {
                let before: String = line.chars().take(end).collect();
                before.rsplit(' ').next()?.trim_end_matches('%').parse().ok()
            };
            frame.lines().filter(|line| line.starts_with("│ ● ")).filter_map(cell).collect()
        };
        ensure!(column("CPU").len() == 3 && column("KEYS").len() == 3, "{frame}");
        ensure!(column("KEYS").iter().sum::<u64>() == keys, "{frame}");
        Ok(())
    })
    .await
}

#[test]
fn cluster_that_does_not_answer_is_an_error_that_names_the_address() {
    with_limit(LIMIT, async || {
        let addr = format!("127.0.0.1:{}", free_port()?);
        let finished = casktop(&["--addr", &addr]).await?;
        ensure!(finished.code == Some(1), "{finished:?}");
        ensure!((finished.stdout + &finished.stderr).contains(&addr), "the error does not name the address");
        Ok(())
    });
}

async fn casktop(args: &[&str]) -> Result<Finished> {
    let mut command = Command::new(binary("casktop")?);
    command.arg("--once").args(args);
    run(command).await
}

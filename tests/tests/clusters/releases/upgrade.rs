//! Upgrades of running clusters, with the programs of the releases. The gate runs that of the last release.

use std::cell::Cell;
use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use caskade_api::{PROTOCOL_MAX, PROTOCOL_MIN};
use caskade_engine::spaces::home_of;
use caskade_tests::oracle::History;
use caskade_tests::{
    Builder, Cluster, Load, Node, Workload, eventually, run_for, tools, with_cluster, with_prepared,
};

use super::rounds::Rounds;
use super::{
    FIFTH, FIRST, FOURTH, LAST, SECOND, SIXTH, STEP_MAX, THIRD, UPGRADE_LIMIT, check_keys, collections,
    databases, ensure_protocol, ensure_whole, files_of, identity, keys, program_of, use_release, versions,
};

/// The program with which a node starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Build {
    Old,
    /// This build, with the `protocol_max` of the release.
    HeldBack,
    New,
}

/// All nodes are upgraded with the protocol of the release, return to it, and are upgraded for good.
const WHOLLY_BACK: [[(usize, Build); 3]; 3] = [all(Build::HeldBack), all(Build::Old), all(Build::New)];

const fn all(build: Build) -> [(usize, Build); 3] {
    [(0, build), (1, build), (2, build)]
}

/// Waits until the load has 200 more acknowledged writes.
async fn progress(load: &Load) -> Result<()> {
    load.wait_for(200, STEP_MAX).await
}

#[test]
#[ignore = "needs the programs of a release: bash tests/releases/run"]
fn upgrade_of_13ac6ed_after_a_kill_of_all_nodes_under_load_loses_nothing() {
    let builder = Builder::new(3).zones(&["a", "b", "c"]);
    let prepare = |cluster: &mut Cluster| use_release(cluster, Some(FIRST));
    with_prepared(builder, UPGRADE_LIMIT, prepare, async |cluster| {
        keys::write(cluster.node(0)?, async || Ok(())).await?;
        // The log gets a plan, stand-ins and a return.
        let id = cluster.node(2)?.status().await?.node_id;
        cluster.node(0)?.client().await?.plan_and_commit(&["WEIGHT", &id, "70"]).await?;
        cluster.node_mut(1)?.restart().await?;
        cluster.wait_converged(STEP_MAX).await?;
        let before = identity(cluster).await?;
        // One node lacks the last entries, and the last writes.
        let load = Workload::new(cluster.addrs(), 4).start();
        progress(&load).await?;
        cluster.node_mut(2)?.kill9()?;
        cluster.wait_member_state(&id, "down", STEP_MAX).await?;
        progress(&load).await?;
        cluster.node_mut(0)?.kill9()?;
        cluster.node_mut(1)?.kill9()?;
        let history = load.stop().await?;

        use_release(cluster, None)?;
        cluster.restart_all().await?;
        ensure_whole(cluster, &before).await?;
        history.check(&mut cluster.node(2)?.client().await?).await
    });
}

#[test]
#[ignore = "needs the programs of a release: bash tests/releases/run"]
fn running_cluster_of_each_old_release_is_refused_and_upgraded_after_a_stop() {
    for old in [SECOND, THIRD, FOURTH, FIFTH, SIXTH] {
        refuse_and_upgrade_after_a_stop(old, Builder::new(3));
    }
}

#[test]
fn last_release_with_an_older_protocol_is_refused_and_upgraded_after_a_stop() -> Result<()> {
    if has_last_release()? {
        refuse_and_upgrade_after_a_stop(LAST, Builder::new(3).variable("CASKADE_PROTOCOL_MAX", "5"));
    }
    Ok(())
}

fn refuse_and_upgrade_after_a_stop(old: &str, builder: Builder) {
    let prepare = |cluster: &mut Cluster| use_release(cluster, Some(old));
    with_prepared(builder, UPGRADE_LIMIT, prepare, async |cluster| {
        keys::write(cluster.node(0)?, async || Ok(())).await?;
        let before = identity(cluster).await?;
        let node = cluster.node_mut(2)?;
        node.stop().await?;
        let files = files_of(&node.data_dir())?;
        use_build(node, old, Build::New)?;
        node.spawn()?;
        let refusal = node.wait_end(STEP_MAX).await?.refusal()?;
        ensure!(refusal.contains("stop all nodes") && refusal.contains("release 0.5.0"), "{refusal}");
        ensure!(files_of(&node.data_dir())? == files, "a file was changed");

        // The third member stays down, with the announcement of its old program.
        let away = cluster.take_node(2)?;
        let load = Workload::new(cluster.addrs(), 4).start();
        progress(&load).await?;
        cluster.kill9_all()?;
        let mut history = load.stop().await?;
        cluster.nodes_mut().iter_mut().try_for_each(|node| use_build(node, old, Build::New))?;
        cluster.restart_all().await?;
        let load = Workload::new(cluster.addrs(), 4).seed(2).start();
        progress(&load).await?;
        history.merge(load.stop().await?);
        ensure_protocol(cluster, PROTOCOL_MIN).await?;

        cluster.put_node(away);
        cluster.restart_all().await?;
        ensure_whole(cluster, &before).await?;
        history.check(&mut cluster.node(2)?.client().await?).await
    });
}

/// Returns whether the programs of the last release are built; otherwise the test is skipped.
fn has_last_release() -> Result<bool> {
    let Err(missing) = program_of(LAST, "caskd") else { return Ok(true) };
    let Some(mut git) = tools::optional(tools::command("git"))? else { return Ok(false) };
    git.current_dir(env!("CARGO_MANIFEST_DIR")).args(["cat-file", "-e", LAST]);
    if git.output()?.status.success() {
        return tools::optional::<()>(Err(tools::missing(missing))).map(|_| false);
    }
    tools::skip(&format!("this clone lacks the commit {LAST}; run: git fetch --unshallow"));
    Ok(false)
}

#[test]
fn last_release_is_upgraded_downgraded_and_upgraded_under_all_kinds_of_writes() -> Result<()> {
    if has_last_release()? {
        upgrade_node_by_node(LAST, WHOLLY_BACK.as_flattened());
    }
    Ok(())
}

#[test]
fn last_release_is_upgraded_while_one_node_is_away() -> Result<()> {
    if has_last_release()? {
        upgrade_while_one_node_is_away(LAST);
    }
    Ok(())
}

#[test]
fn topology_snapshot_passes_from_the_last_release_to_this_build_and_back() -> Result<()> {
    if !has_last_release()? {
        return Ok(());
    }
    let prepare = |cluster: &mut Cluster| use_release(cluster, Some(LAST));
    with_prepared(Builder::new(3), UPGRADE_LIMIT, prepare, async |cluster| {
        for (others, late) in [(Build::Old, Build::HeldBack), (Build::HeldBack, Build::Old)] {
            for index in 0..2 {
                use_build(cluster.node_mut(index)?, LAST, others)?;
                cluster.node_mut(index)?.restart().await?;
                cluster.wait_converged(STEP_MAX).await?;
            }
            cluster.node_mut(2)?.stop().await?;
            let mut client = cluster.node(0)?.client().await?;
            // More entries than the log keeps.
            for number in 0..1000 {
                let rule = format!("~{late:?}:{number}");
                client.ask::<()>(redis::cmd("ACL").arg(&["SETUSER", "late", "reset", &rule])).await?;
            }
            use_build(cluster.node_mut(2)?, LAST, late)?;
            cluster.node_mut(2)?.restart().await?;
            cluster.wait_converged(STEP_MAX).await?;
            let users: Vec<String> =
                cluster.node(2)?.client().await?.ask(redis::cmd("ACL").arg("LIST")).await?;
            ensure!(users.concat().contains(&format!("~{late:?}:999")), "{users:?}");
        }
        Ok(())
    });
    Ok(())
}

/// Selects the program of the node's next start.
fn use_build(node: &mut Node, old: &str, build: Build) -> Result<()> {
    node.set_caskd((build == Build::Old).then(|| program_of(old, "caskd")).transpose()?);
    let protocol_max = (build == Build::HeldBack).then(|| PROTOCOL_MIN.to_string());
    node.set_variable("CASKADE_PROTOCOL_MAX", protocol_max.as_deref());
    Ok(())
}

fn upgrade_while_one_node_is_away(old: &str) {
    let prepare = |cluster: &mut Cluster| use_release(cluster, Some(old));
    with_prepared(Builder::new(3), UPGRADE_LIMIT, prepare, async |cluster| {
        keys::write(cluster.node(0)?, async || Ok(())).await?;
        let before = identity(cluster).await?;
        cluster.node_mut(2)?.stop().await?;
        let mut history = History::default();
        for index in 0..3 {
            let load = Workload::new(cluster.addrs()[..2].to_vec(), 4).seed(index as u64 + 1).start();
            progress(&load).await?;
            history.merge(load.stop().await?);
            ensure!(cluster.node(0)?.status().await?.protocol == PROTOCOL_MIN);
            cluster.node_mut(index)?.set_caskd(None);
            cluster.node_mut(index)?.restart().await?;
        }
        ensure_whole(cluster, &before).await?;
        history.check(&mut cluster.node(2)?.client().await?).await
    });
}

fn upgrade_node_by_node(old: &str, steps: &[(usize, Build)]) {
    let prepare = |cluster: &mut Cluster| use_release(cluster, Some(old));
    with_prepared(Builder::new(3), UPGRADE_LIMIT, prepare, async |cluster| {
        keys::write(cluster.node(0)?, async || Ok(())).await?;
        collections::write(cluster.node(0)?).await?;
        databases::write(cluster.node(0)?).await?;
        let mut rounds = Rounds::begin(cluster.node(0)?).await?;
        wait_for_balanced_databases(cluster).await?;
        let before = identity(cluster).await?;
        let mut history = History::default();
        for (seed, &(index, build)) in (1..).zip(steps) {
            ensure_protocol(cluster, PROTOCOL_MIN).await?;
            use_build(cluster.node_mut(index)?, old, build)?;
            let restarted = restart_under_load(cluster, index, seed, &mut rounds).await;
            history.merge(restarted.with_context(|| format!("step {seed}: node {index} becomes {build:?}"))?);
            keys::check(cluster.node(index)?).await?;
            for node in cluster.nodes() {
                check_keys(old, node).await?;
                collections::use_and_flush(node).await?;
            }
            if seed == 1 {
                versions::ensure_only_first_node_is_new(cluster, old).await?;
            }
        }
        ensure_whole(cluster, &before).await?;
        history.check(&mut cluster.node(0)?.client().await?).await
    });
}

/// Waits until the two databases that are kept together have their final rows of the ring. The coordinator
/// places a new one only after the next report, which changes the ring's hash.
async fn wait_for_balanced_databases(cluster: &Cluster) -> Result<()> {
    eventually("the databases have two primaries and use all three nodes", STEP_MAX, async || {
        let together = cluster.node(0)?.status().await?.together;
        let ring = cluster.ring(0).await?;
        let homes = together.iter().map(|kept| usize::from(home_of(kept.database)));
        let rows = Vec::from_iter(homes.map(|home| &ring.partitions[home].target));
        let holders = BTreeSet::from_iter(rows.iter().copied().flatten());
        ensure!(rows.len() == 2 && rows[0][0] != rows[1][0] && holders.len() == 3, "{rows:?}");
        Ok(())
    })
    .await?;
    cluster.wait_converged(STEP_MAX).await.map(drop)
}

/// Restarts a node while clients write through the others. Fails if any request does.
async fn restart_under_load(
    cluster: &mut Cluster,
    index: usize,
    seed: u64,
    rounds: &mut Rounds,
) -> Result<History> {
    // A client of the stopped node would lose its connection, which is no error of the cluster.
    let mut others = cluster.addrs();
    others.remove(index);
    let load = Workload::new(others.clone(), 4).seed(seed).start();
    let is_done = Cell::new(false);
    let restart = async {
        progress(&load).await?;
        cluster.node_mut(index)?.restart().await?;
        cluster.wait_converged(STEP_MAX).await?;
        progress(&load).await?;
        is_done.set(true);
        Ok(())
    };
    let write = async {
        while !is_done.get() {
            rounds.write(&others).await?;
        }
        anyhow::Ok(())
    };
    tokio::try_join!(restart, write)?;
    let history = load.stop().await?;
    ensure!(history.errors().is_empty(), "requests failed: {:#?}", history.errors());
    rounds.check(cluster.node(index)?).await?;
    Ok(history)
}

#[test]
fn directory_of_a_newer_release_is_refused_as_such_and_stays_unchanged() {
    const NEWER_BUILD: &str = "CASKADE_TEST_PROTOCOL_MAX";
    let newer = (PROTOCOL_MAX + 1).to_string();
    with_cluster(Builder::new(1), UPGRADE_LIMIT, async |cluster| {
        cluster.node_mut(0)?.set_variable(NEWER_BUILD, Some(&newer));
        cluster.node_mut(0)?.restart().await?;
        let raised = async || ensure_protocol(cluster, PROTOCOL_MAX + 1).await;
        eventually("the newer protocol is in use", STEP_MAX, raised).await?;
        let node = cluster.node_mut(0)?;
        keys::write(node, async || Ok(())).await?;
        node.stop().await?;

        let before = files_of(&node.data_dir())?;
        node.set_variable(NEWER_BUILD, None);
        node.spawn()?;
        let refusal = node.wait_end(STEP_MAX).await?.refusal()?;
        ensure!(refusal.contains("was written by a newer release"), "{refusal}");
        ensure!(!["damaged", "empty", "--data-dir"].iter().any(|word| refusal.contains(word)), "{refusal}");
        ensure!(files_of(&node.data_dir())? == before, "the refused start has changed the directory");

        node.set_variable(NEWER_BUILD, Some(&newer));
        node.restart().await?;
        keys::check(node).await
    });
}

#[test]
#[ignore = "needs the programs of a release: bash tests/releases/run"]
fn upgrade_leaves_a_store_to_8164da6_until_its_first_collection() {
    with_cluster(Builder::new(1), UPGRADE_LIMIT, async |cluster| {
        let node = cluster.node_mut(0)?;
        let store = node.data_dir().join("store");
        let inspect = async || {
            let mut command = program_of(SECOND, "caskctl")?.command();
            command.args(["store", "inspect", "--verify"]).arg(&store);
            run_for(command, STEP_MAX).await
        };
        node.client().await?.set("string", "value").await?;
        node.stop().await?;
        inspect().await?.success()?;

        node.restart().await?;
        node.client().await?.ask::<u64>(redis::cmd("RPUSH").arg("list").arg("element")).await?;
        node.stop().await?;
        let before = files_of(&store)?;
        node.set_caskd(Some(program_of(SECOND, "caskd")?));
        node.spawn()?;
        for refusal in [node.wait_end(STEP_MAX).await?.refusal()?, inspect().await?.refusal()?] {
            ensure!(refusal.contains("its format version is 2") && !refusal.contains("damaged"), "{refusal}");
        }
        ensure!(files_of(&store)? == before, "the release has changed the store");

        node.set_caskd(None);
        node.restart().await?;
        ensure!(node.client().await?.ask::<u64>(redis::cmd("LLEN").arg("list")).await? == 1);
        Ok(())
    });
}

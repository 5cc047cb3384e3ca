//! With the default settings, an acknowledged write is on two disks of two machines.

use std::collections::HashMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};
use caskade_tests::tools::{self, Tool};
use caskade_tests::{Builder, Cluster, Node, binary, eventually, with_cluster, with_prepared};
use redis::cmd;

use super::{LIMIT, SOON, Written, caskctl, lose_disk, start};

fn names_remedies(text: &str) -> bool {
    text.contains("witness") && text.contains("min_replicas_to_write")
}

/// Checks that every kind of write is refused, with the remedies.
async fn ensure_writes_are_refused(node: &Node) -> Result<()> {
    let mut client = node.client().await?;
    let script = ["EVAL", "return redis.call('SET', 'key:1', 'x')", "0"];
    for words in [
        &["SET", "key:1", "x"][..],
        &["DEL", "key:1"],
        &["MSET", "key:1", "x", "key:2", "x"],
        &["RPUSH", "list", "x"],
        &["FLUSHALL"],
        &script,
    ] {
        let reply = client.ask::<()>(cmd(words[0]).arg(&words[1..])).await;
        let is_refusal = |error: &redis::RedisError| {
            error.code() == Some("NOREPLICAS") && names_remedies(&error.to_string())
        };
        ensure!(reply.as_ref().is_err_and(is_refusal), "{words:?}: {reply:?}");
    }
    Ok(())
}

async fn shown_minimum(node: &Node) -> Result<u32> {
    let mut shown: HashMap<String, u32> =
        node.client().await?.ask(cmd("CONFIG").arg(&["GET", "min-replicas-to-write"])).await?;
    Ok(shown.remove("min-replicas-to-write").unwrap_or(u32::MAX))
}

#[test]
fn pair_refuses_writes_while_one_node_is_down_until_a_witness_joins() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let mut written = Written::first(cluster).await?;
        ensure!(shown_minimum(cluster.node(0)?).await? == 0);
        cluster.add_node().await?;
        cluster.wait_converged(SOON).await?;
        ensure!(shown_minimum(cluster.node(0)?).await? == 1);
        let second = cluster.ids().await?.remove(1);
        let refused = caskctl(cluster, &["node", "can-stop", &second]).await?;
        ensure!(refused.code == Some(1) && names_remedies(&refused.stdout), "{refused:?}");
        cluster.node_mut(1)?.stop().await?;
        cluster.wait_member_state(&second, "down", SOON).await?;
        ensure_writes_are_refused(cluster.node(0)?).await?;
        written.check(cluster).await?;
        let found = caskctl(cluster, &["doctor", "--all-remedies"]).await?.stdout;
        ensure!(found.contains("NOREPLICAS") && names_remedies(&found), "{found}");

        let witness = cluster.add_node_with(&[("--weight", "0")]).await?;
        written.change(cluster).await?;
        let refused = caskctl(cluster, &["node", "can-stop", &cluster.node(witness)?.addr()]).await?;
        ensure!(refused.code == Some(1) && refused.stdout.contains("must not stop"), "{refused:?}");
        written.check(cluster).await
    });
}

#[test]
fn witness_keeps_the_writes_of_an_absence_through_the_loss_of_the_other_disk() {
    with_cluster(Builder::new(2).arg("--rebuild-delay-ms", "0"), LIMIT, async |cluster| {
        cluster.add_node_with(&[("--weight", "0")]).await?;
        cluster.wait_converged(SOON).await?;
        let mut written = Written::first(cluster).await?;
        let first = cluster.ids().await?.remove(0);
        eventually("the node can stop", SOON, async || {
            caskctl(cluster, &["node", "can-stop", &first]).await?.success()
        })
        .await?;
        cluster.node_mut(0)?.stop().await?;
        written.change(cluster).await?;
        let status = cluster.node(1)?.status().await?;
        ensure!(
            status.partitions_being_rebuilt == 0 && status.partitions_under_replicated == 1024,
            "{status:#?}"
        );
        lose_disk(cluster, 1)?;
        start(cluster, &[0]).await?;
        written.check(cluster).await?;
        written.put(cluster, 0..50, Some("afterwards")).await?;
        written.check(cluster).await
    });
}

#[test]
fn single_copies_can_be_allowed_and_a_give_up_names_their_period() {
    with_cluster(Builder::new(2), LIMIT, async |cluster| {
        let mut written = Written::first(cluster).await?;
        caskctl(cluster, &["config", "set", "min_replicas_to_write", "0", "--all"]).await?.success()?;
        cluster.node_mut(1)?.stop().await?;
        written.change(cluster).await?;
        caskctl(cluster, &["config", "set", "min_replicas_to_write", "auto", "--all"]).await?.success()?;
        ensure_writes_are_refused(cluster.node(0)?).await?;

        // Witnesses that join afterwards have none of these writes, and let the cluster outlast the loss.
        for _ in 0..3 {
            cluster.add_node_with(&[("--weight", "0")]).await?;
        }
        eventually("the witnesses vote", SOON, async || {
            ensure!(cluster.node(0)?.status().await?.voters.len() >= 3);
            Ok(())
        })
        .await?;
        let lost = cluster.node(0)?.status().await?.node_id;
        lose_disk(cluster, 0)?;
        cluster.wait_member_state(&lost, "down", SOON).await?;
        start(cluster, &[1]).await?;
        let preview = eventually("a give-up is possible", SOON, async || {
            caskctl(cluster, &["partition", "give-up", "all"]).await?.success()
        })
        .await?;
        ensure!(preview.lines().all(|line| line.len() <= 100), "{preview}");
        ensure!(preview.replace('\n', " ").contains("Acknowledged writes of the last"), "{preview}");
        Ok(())
    });
}

/// Gives each two nodes an address of their own.
fn two_on_each_machine(cluster: &mut Cluster) -> Result<()> {
    for (node, place) in cluster.nodes_mut().iter_mut().zip(0..) {
        node.set_host([127, 83, 0, 1 + place / 2].into());
    }
    let first = cluster.node(0)?.peer_addr();
    cluster.nodes_mut().iter_mut().skip(1).for_each(|node| node.set_bootstrap(Some(first.clone())));
    Ok(())
}

#[test]
fn loss_of_a_machine_with_two_nodes_loses_no_key_also_after_an_upgrade() {
    let builder = Builder::new(6).node_variable(0, "CASKADE_PROTOCOL_MAX", "6");
    with_prepared(builder, LIMIT, two_on_each_machine, async |cluster| {
        let written = Written::first(cluster).await?;
        cluster.node_mut(0)?.set_variable("CASKADE_PROTOCOL_MAX", None);
        cluster.node_mut(0)?.restart().await?;
        let ids = cluster.ids().await?;
        let machine_of = |id: &String| ids.iter().position(|it| it == id).map(|place| place / 2);
        eventually("copies and voters are on different machines", 2 * SOON, async || {
            let (ring, status) = (cluster.ring(0).await?, cluster.node(0)?.status().await?);
            let machine = |at: usize| machine_of(&ring.shares[at].id);
            ensure!(ring.partitions.iter().all(|it| machine(it.target[0]) != machine(it.target[1])));
            let lost = status.voters.iter().filter(|voter| machine_of(voter) == Some(0)).count();
            ensure!(2 * lost < status.voters.len(), "{:?}", status.voters);
            Ok(())
        })
        .await?;
        cluster.wait_converged(SOON).await?;
        (0..2).try_for_each(|node| lose_disk(cluster, node))?;
        written.check(cluster).await
    });
}

#[test]
fn nodes_of_one_machine_refuse_writes_while_the_only_other_machine_is_down() {
    with_prepared(Builder::new(3), LIMIT, two_on_each_machine, async |cluster| {
        let mut written = Written::first(cluster).await?;
        let alone = cluster.ids().await?.remove(2);
        let refused = caskctl(cluster, &["node", "can-stop", &alone]).await?;
        ensure!(refused.code == Some(1) && refused.stdout.contains("share one machine"), "{refused:?}");
        cluster.node_mut(2)?.stop().await?;
        cluster.wait_member_state(&alone, "down", SOON).await?;
        ensure_writes_are_refused(cluster.node(0)?).await?;
        let found = caskctl(cluster, &["doctor"]).await?.stdout;
        ensure!(found.contains("share one machine") && names_remedies(&found), "{found}");

        let mut client = cluster.node(0)?.client().await?;
        client.ask::<()>(cmd("CONFIG").arg(&["SET", "min-replicas-to-write", "1"])).await?;
        written.change(cluster).await?;
        written.check(cluster).await
    });
}

/// Gives each node an address of its own, and each two nodes the id of one boot.
fn containers_on_two_machines(cluster: &mut Cluster) -> Result<()> {
    let unshare = Tool::find("unshare")?;
    let mount = Tool::find("mount")?;
    let folder = cluster.secret_file().with_file_name("machines");
    std::fs::create_dir(&folder)?;
    for (node, place) in cluster.nodes_mut().iter_mut().zip(0..) {
        let boot = folder.join(format!("boot-{}", place / 2));
        std::fs::write(&boot, format!("{}\n", place / 2))?;
        let script = folder.join(format!("caskd-{place}"));
        let inner = r#""$0" --bind "$1" /proc/sys/kernel/random/boot_id && shift && exec "$@""#;
        let words = [mount.path(), &boot, &binary("caskd")?].map(|path| format!("'{}'", path.display()));
        let line = format!("'{}' --mount /bin/sh -c '{inner}' {}", unshare.path().display(), words.join(" "));
        std::fs::write(&script, format!("#!/bin/sh\nPATH=\nexec {line} \"$@\"\n"))?;
        std::fs::set_permissions(&script, Permissions::from_mode(0o700))?;
        node.set_caskd(Some(Tool::find(&script.to_string_lossy())?));
        node.set_host([127, 84, 0, 1 + place].into());
    }
    let first = cluster.node(0)?.peer_addr();
    cluster.nodes_mut().iter_mut().skip(1).for_each(|node| node.set_bootstrap(Some(first.clone())));
    Ok(())
}

#[test]
fn containers_of_one_host_hold_no_two_copies_of_a_key() -> Result<()> {
    let Some(mut unshare) = tools::optional(tools::command("unshare"))? else { return Ok(()) };
    if !unshare.args(["--mount", "/bin/sh", "-c", ":"]).output()?.status.success() {
        tools::skip("this user may not make a mount namespace, which stands for another machine");
        return Ok(());
    }
    with_prepared(Builder::new(4), LIMIT, containers_on_two_machines, async |cluster| {
        let ids = cluster.ids().await?;
        let machine_of = |id: &String| ids.iter().position(|it| it == id).map(|place| place / 2);
        eventually("copies are on different machines", 2 * SOON, async || {
            let ring = cluster.ring(0).await?;
            let machine = |at: usize| machine_of(&ring.shares[at].id);
            ensure!(ring.partitions.iter().all(|it| machine(it.target[0]) != machine(it.target[1])));
            Ok(())
        })
        .await?;
        cluster.wait_converged(SOON).await.map(drop)
    });
    Ok(())
}

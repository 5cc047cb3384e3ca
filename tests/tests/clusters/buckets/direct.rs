//! Backups that are created in an object store and restored from it, without a local copy.

use std::fs;

use anyhow::{Result, ensure};
use caskade_tests::object_store::Fault;
use caskade_tests::{Builder, Client, with_cluster};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;

use super::{LIMIT, Scene, contents, flush, with_node};

async fn write(client: &mut Client, keys: std::ops::Range<u32>, value: &str) -> Result<()> {
    client
        .set_all(&keys.map(|key| (format!("key-{key}"), format!("{value}-{key}"))).collect::<Vec<_>>())
        .await
}

#[test]
fn each_backup_sends_only_changes_and_is_restored_and_downloaded() {
    with_node(async |scene, client| {
        scene.store.demand_checksums();
        write(client, 0..3000, "old").await?;
        ensure!(scene.run(0, "create URL").await?["keys"] == 3000);
        let first = contents(client).await?;
        write(client, 2990..3010, "new").await?;
        client.ask::<()>(redis::cmd("DEL").arg("key-1")).await?;
        client.ask::<()>(redis::cmd("PEXPIREAT").arg("key-2").arg(4_000_000_000_000_u64)).await?;
        let made = scene.run(0, "create URL").await?;
        ensure!(made["copied_records"] == 22 && made["keys"] == 3009, "{made}");
        let second = contents(client).await?;

        flush(client).await?;
        ensure!(scene.run(0, "restore URL --dry-run").await?["absent"] == 3009);
        ensure!(scene.run(0, "restore URL 1 --prefix key-299").await?["written"] == 11);
        scene.run(0, "restore URL 1").await?;
        ensure!(contents(client).await? == first);
        ensure!(scene.run(0, "purge URL --keep 1").await?["removed"] == json!([1]));
        flush(client).await?;
        scene.run(0, "restore URL").await?;
        ensure!(contents(client).await? == second);
        ensure!(client.ask::<u64>(redis::cmd("PEXPIRETIME").arg("key-2")).await? == 4_000_000_000_000);
        ensure!(fs::read_dir(scene.path(""))?.count() == 1 && fs::read_dir(scene.store.home())?.count() == 0);

        scene.run(0, "download here URL").await?;
        scene.run(0, "verify here").await?;
        ensure!(scene.run(0, "restore here --dry-run").await?["equal"] == 3009);
        ensure!(scene.run(0, "list here").await? == scene.run(0, "list URL").await?);
        Ok(())
    });
}

#[test]
fn damaged_segment_is_refused_revives_nothing_and_is_not_inherited() {
    with_node(async |scene, client| {
        write(client, 0..100, "old").await?;
        scene.run(0, "create URL").await?;
        let older = scene.store.list("app/segments/").remove(0);
        write(client, 0..10, "new").await?;
        client.ask::<()>(redis::cmd("DEL").arg("key-50")).await?;
        scene.run(0, "create URL").await?;
        let newer = scene.store.list("app/segments/").into_iter().find(|key| *key != older).unwrap();
        let expected = contents(client).await?;

        scene.store.flip(&older)?;
        let made = scene.run(0, "create URL").await?;
        ensure!(made["copied_records"].as_u64() >= Some(99), "{made}");
        scene.run(0, "verify URL").await?;
        ensure!(scene.run(1, "verify URL 2").await?["damaged"] == json!([older.strip_prefix("app/")]));
        flush(client).await?;
        scene.refused("restore URL 2", "damaged").await?;
        scene.refused("download here URL 2", "damaged").await?;
        ensure!(contents(client).await?.is_empty() && scene.numbers("here").await?.is_empty());

        // First a bit of the older segment is lost, and then the newer segment.
        for _ in 0..2 {
            let missing = scene.run(1, "restore URL 2 --damaged").await?["missing"].clone();
            let found = contents(client).await?;
            ensure!(
                found.len() > 40 && missing == expected.len() - found.len(),
                "{missing}, {}",
                found.len()
            );
            ensure!(found.iter().all(|(key, value)| expected.get(key) == Some(value)));
            flush(client).await?;
            scene.store.flip(&older)?;
            scene.store.remove(&newer);
        }
        Ok(())
    });
}

#[test]
fn interrupted_backup_continues_and_dead_segments_are_dropped() {
    with_node(async |scene, client| {
        // Values that do not shrink, in one partition: several segments.
        let mut random = StdRng::seed_from_u64(1);
        for key in 0..64 {
            let mut value = vec![0; 256 << 10];
            random.fill_bytes(&mut value);
            client.set_all(&[(format!("{{large}}{key}"), value)]).await?;
        }
        drop(scene.hold("create URL", "PUT", "/segments/", 1).await?);
        scene.fail("PUT", ".json", vec![Fault::error(403, "AccessDenied")]);
        scene.store.requests();
        scene.refused("create URL", "AccessDenied").await?;
        let sent = scene.store.requests().iter().filter(|request| request.is("PUT", "/segments/")).count();
        ensure!(sent > 0 && scene.store.list("app/segments/").len() == sent + 1, "{sent}");
        ensure!(scene.numbers("URL").await?.is_empty());
        let made = scene.run(0, "create URL --keep 1").await?;
        ensure!(made["keys"] == 64 && made["copied_records"] == 0, "{made}");
        ensure!(
            scene.store.list("app/segments/").len() == sent + 1 && scene.store.list("app/notes/").is_empty()
        );
        ensure!(scene.run(0, "restore URL --dry-run").await?["equal"] == 64);

        flush(client).await?;
        client.set("small", "1").await?;
        for _ in 0..2 {
            scene.run(0, "create URL --keep 1").await?;
        }
        let bytes: usize =
            scene.store.list("").iter().filter_map(|key| Some(scene.store.get(key)?.len())).sum();
        ensure!(bytes < 1 << 20, "{bytes}");
        ensure!(scene.run(0, "restore URL --dry-run").await?["equal"] == 1);
        Ok(())
    });
}

#[test]
fn backup_fails_if_the_store_acknowledges_an_object_and_loses_it() {
    with_node(async |scene, client| {
        write(client, 0..10, "old").await?;
        scene.run(0, "create here").await?;
        let create = "create URL --keep 1";
        for (words, part) in [(create, "/segments/"), (create, ".json"), ("upload here URL", "/files/")] {
            scene.fail("PUT", part, vec![Fault::Answer(200, String::new())]);
            scene.refused(words, "has lost").await?;
            ensure!(scene.numbers("URL").await?.is_empty(), "{words}: {part}");
        }
        scene.run(0, "create URL").await?;
        ensure!(scene.run(0, "restore URL --dry-run").await?["equal"] == 10);
        Ok(())
    });
}

#[test]
fn chain_is_not_continued_after_all_nodes_may_have_gone_back() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let scene = Scene::new(Some(cluster.node(0)?.addr()))?;
        write(&mut cluster.node(0)?.client().await?, 0..10, "old").await?;
        scene.run(0, "create URL").await?;
        cluster.kill9_all()?;
        cluster.restart_all().await?;
        ensure!(contents(&mut cluster.node(0)?.client().await?).await?.len() == 10);
        ensure!(scene.run(0, "create URL").await?["copied_records"] == 10);
        Ok(())
    });
}

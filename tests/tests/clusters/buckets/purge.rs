//! What a purge removes, and what it leaves.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::Client;
use caskade_tests::object_store::{Fault, sha256};
use serde_json::json;

use super::{Scene, with_node, with_store};

/// Makes local backups in `here`, each with one more key.
async fn create(scene: &Scene, client: &mut Client, count: u32) -> Result<()> {
    for number in 1..=count {
        client.set(&format!("key-{number}"), "value").await?;
        scene.run(0, "create here").await?;
    }
    Ok(())
}

#[test]
fn objects_of_other_programs_stay() {
    with_store(async |scene| {
        let sum = sha256(b"theirs");
        let (file, segment) = (format!("app/files/{sum}"), format!("app/segments/{sum}"));
        let note = format!("app/notes/{}", &sum[..32]);
        let mut foreign = vec!["app/files/invoice.pdf", &file, &segment, &note, "app2/1.json"];
        foreign.iter().for_each(|key| scene.store.put(key, b"theirs"));
        ensure!(scene.run(0, "purge URL --keep 14").await?["removed"] == json!([]));
        ensure!(scene.store.list("").len() == foreign.len(), "{:?}", scene.store.list(""));

        let theirs = br#"{"description": "invoice", "files": []}"#;
        ["app/1.json", "app/7.json", "app/007.json"].iter().for_each(|key| scene.store.put(key, theirs));
        // A sibling within the place, and an interrupted upload.
        scene.run(0, "upload old s3://backups/app/files").await?;
        let sibling = scene.store.list("app/files/files/");
        drop(scene.hold("upload old URL", "PUT", "/files/", 2).await?);
        ensure!(scene.run(0, "purge URL --keep 1").await?["removed_files"] == 2);
        foreign.extend(["app/007.json", "app/1.json", "app/7.json", "app/files/1.json"]);
        foreign.extend(sibling.iter().map(String::as_str));
        foreign.sort_unstable();
        ensure!(scene.store.list("") == foreign, "{:?}", scene.store.list(""));

        ensure!(scene.run(0, "upload old URL").await?["number"] == 2);
        ensure!(scene.store.get("app/1.json").as_deref() == Some(&theirs[..]));
        scene.run(0, "verify URL").await.map(drop)
    });
}

#[test]
fn refused_removal_is_reported_and_files_of_8164da6_are_removed_later() {
    with_node(async |scene, client| {
        create(scene, client, 3).await?;
        scene.upload_as_8164da6("here/1", 1)?;
        ensure!(scene.run(0, "upload here URL 2").await?["known"].as_u64() > Some(0));
        scene.run(0, "upload here URL").await?;
        let before = scene.store.list("");
        scene.fail("DELETE", "1.json", vec![Fault::error(403, "AccessDenied")]);
        scene.refused("purge URL --keep 1", "cannot remove s3://backups/app/1.json").await?;
        ensure!(before.iter().all(|key| scene.store.get(key).is_some()));
        scene.fail("DELETE", "/files/", vec![Fault::error(403, "AccessDenied")]);
        ensure!(scene.run(2, "purge URL --keep 1").await?["removed"] == json!([1, 2]));
        ensure!(scene.run(0, "purge URL --keep 1").await?["removed_files"].as_u64() > Some(0));
        let files = scene.run(0, "verify URL").await?["files"].clone();
        ensure!(files == scene.store.list("app/").len() - 1, "{files}: {:?}", scene.store.list(""));
        Ok(())
    });
}

#[test]
fn damage_stops_only_its_backup_and_costs_no_other_one() {
    with_node(async |scene, client| {
        create(scene, client, 4).await?;
        for number in 1..=3 {
            scene.run(0, &format!("upload here URL {number}")).await?;
        }
        let (first, files) = (scene.store.get("app/1.json").unwrap(), scene.store.list("app/files/"));
        scene.store.put("app/1.json", b"");
        ensure!(scene.numbers("URL").await? == [2, 3, 1]);
        ensure!(scene.run(1, "verify URL 1").await?["damaged"] == json!(["1.json"]));
        for words in ["verify URL", "restore URL", "download new URL", "upload here URL"] {
            scene.run(0, words).await?;
        }
        ensure!(scene.run(1, "purge URL --keep 2").await?["removed"] == json!([2]));
        ensure!(files.iter().all(|key| scene.store.get(key).is_some()));
        scene.store.put("app/1.json", &first);
        scene.run(0, "verify URL 1").await?;

        // An older backup does not pass for the newest one.
        scene.store.flip("app/4.json")?;
        scene.refused("restore URL", "4.json").await?;
        ensure!(scene.run(0, "upload here URL").await?["number"] == 4);
        // The last whole backup outlives a damaged newer one.
        let own = scene.store.list("app/files/").into_iter().filter(|key| !files.contains(key));
        own.into_iter().try_for_each(|key| scene.store.flip(&key))?;
        ensure!(scene.run(0, "purge URL --keep 1").await?["removed"] == json!([1]));
        scene.run(0, "verify URL 3").await.map(drop)
    });
}

#[test]
fn purge_and_upload_at_one_time_yield_no_incomplete_backup() {
    with_store(async |scene| {
        let is_empty = || scene.store.list("").is_empty();
        let clear = || scene.store.list("").iter().for_each(|key| scene.store.remove(key));
        // The purge runs when only the manifest is missing.
        let upload = scene.hold("upload old URL", "PUT", ".json", 0).await?;
        let purged = caskade_tests::run(scene.command("purge URL --keep 1")?).await?;
        upload.ends_with(0).await?;
        scene.run(0, "verify URL").await?;
        ensure!(super::answer(1, purged)?["waiting_files"] == 3);

        // The upload stood still for so long that the purge takes it for ended.
        clear();
        let upload = scene.hold("upload old URL", "PUT", ".json", 0).await?;
        scene.store.age(Duration::from_secs(7 * 3600));
        ensure!(scene.run(0, "purge URL --keep 1").await?["removed_files"] == 3);
        ensure!(upload.ends_with(2).await?.contains("a purge took") && is_empty());

        // The upload needs the files that the purge is about to remove.
        drop(scene.hold("upload old URL", "PUT", ".json", 0).await?);
        let purge = scene.hold("purge URL --keep 1", "DELETE", "/files/", 0).await?;
        scene.run(0, "upload old URL").await?;
        purge.ends_with(0).await?;
        scene.run(0, "download new URL").await?;

        // Without a purge, an interrupted upload continues.
        clear();
        drop(scene.hold("upload old URL", "PUT", "/files/", 2).await?);
        ensure!(scene.run(0, "upload old URL").await?["known"] == 2);
        Ok(())
    });
}

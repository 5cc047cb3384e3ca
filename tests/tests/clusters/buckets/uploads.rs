//! Uploaded backups: their order, their cluster, and their damage.

use std::fs;

use anyhow::ensure;
use serde_json::{Value, json};

use super::{contents, flush, with_node, with_store};

#[test]
fn backup_of_a_new_machine_is_the_newest_and_replaces_none() {
    with_node(async |scene, client| {
        for day in ["monday", "tuesday", "wednesday"] {
            client.set("day", day).await?;
            scene.run(0, "create lost").await?;
        }
        scene.upload_as_8164da6("lost/2", 2)?;
        scene.upload_as_8164da6("lost/3", 3)?;
        client.set("day", "today").await?;
        scene.run(0, "create new").await?;
        let number = scene.run(0, "upload new URL").await?["number"].clone();
        flush(client).await?;
        scene.run(0, "download fetched URL").await?;
        scene.run(0, "restore fetched").await?;
        ensure!(client.get("day").await?.as_deref() == Some("today"));
        ensure!(scene.run(0, "purge URL --keep 2").await?["removed"] == json!([2]));
        ensure!(json!(scene.numbers("URL").await?) == json!([3, number]));

        // Release 8164da6 gave it the number 1.
        scene.store.remove(&format!("app/{number}.json"));
        scene.upload_as_8164da6("lost/2", 2)?;
        scene.upload_as_8164da6("new/1", 1)?;
        ensure!(scene.run(0, "purge URL --keep 2").await?["removed"] == json!([2]));
        ensure!(scene.run(0, "verify URL").await?["number"] == 1);
        // Each side has another backup of the same number.
        ensure!(scene.run(0, "upload lost URL 1").await?["number"] == 4);
        ensure!(scene.numbers("URL").await? == [4, 3, 1]);
        let first = fs::read(scene.path("lost/1.json"))?;
        scene.run(0, "download lost URL 1").await?;
        ensure!(fs::read(scene.path("lost/1.json"))? == first && scene.numbers("lost").await?.len() == 4);

        scene.refused("upload old URL", "another cluster").await?;
        scene.refused("download old URL", "another cluster").await?;
        scene.run(0, "upload old s3://backups/other").await?;
        scene.refused("create s3://backups/other", "another cluster").await
    });
}

#[test]
fn damaged_local_backup_is_not_uploaded_and_one_that_8164da6_uploaded_is_not_whole() {
    with_store(async |scene| {
        let path = scene.path("old/1/0000000001.data");
        let mut data = fs::read(&path)?;
        data[500] ^= 1;
        fs::write(&path, data)?;
        scene.refused("upload old URL", "damaged").await?;
        ensure!(scene.store.list("").is_empty());
        scene.upload_as_8164da6("old/1", 1)?;
        scene.run(1, "verify URL").await?;
        scene.refused("download new URL", "damaged").await?;
        ensure!(scene.numbers("new").await?.is_empty());
        Ok(())
    });
}

#[test]
fn backup_that_8164da6_uploaded_is_restored_exactly_if_it_is_verified() {
    with_node(async |scene, client| {
        scene.upload_as_8164da6("old/1", 1)?;
        let whole = scene.store.get("app/1.json").unwrap();
        let mut manifest: Value = serde_json::from_slice(&whole)?;
        manifest["description"]["partitions"][7]["digest"] = json!(1234);
        scene.store.put("app/1.json", manifest.to_string().as_bytes());
        scene.run(1, "verify URL").await?;
        scene.refused("restore URL", "damaged").await?;
        scene.store.put("app/1.json", &whole);
        for key in scene.store.list("app/files/") {
            scene.store.flip(&key)?;
            scene.run(1, "verify URL").await?;
            scene.refused("restore URL", "damaged").await?;
            scene.store.flip(&key)?;
        }
        ensure!(contents(client).await?.is_empty());
        scene.store.requests();
        for words in ["list URL", "verify URL", "download new URL", "restore URL"] {
            scene.run(0, words).await?;
        }
        ensure!(scene.store.requests().iter().all(|request| request.method == "GET"));
        let compared = scene.run(0, "restore old --dry-run").await?;
        ensure!(compared["equal"].as_u64() > Some(0) && compared["absent"] == 0, "{compared}");
        Ok(())
    });
}

#[test]
fn upload_mends_objects_and_inherits_no_damage() {
    with_node(async |scene, client| {
        client.set("first", "1").await?;
        scene.run(0, "create here").await?;
        scene.run(0, "upload here URL").await?;
        let shared = scene.data_object("here/1")?;
        scene.store.flip(&shared)?;
        scene.run(0, "upload here URL").await?;
        scene.run(0, "verify URL").await?;
        scene.store.remove(&shared);
        ensure!(scene.run(0, "upload here URL").await?["files"] == 1);

        scene.store.flip(&shared)?;
        scene.store.requests();
        ensure!(scene.run(0, "upload here URL --trust").await?["files"] == 0);
        ensure!(!scene.store.requests().iter().any(|request| request.is("GET", "/files/")));
        client.set("second", "2").await?;
        scene.run(0, "create here").await?;
        ensure!(scene.run(0, "upload here URL").await?["mended"] == 1);
        scene.run(0, "verify URL 1").await?;

        scene.store.remove(&shared);
        flush(client).await?;
        ensure!(scene.run(1, "restore URL --damaged").await?["missing"] == 1);
        ensure!(client.get("first").await?.is_none());
        Ok(())
    });
}

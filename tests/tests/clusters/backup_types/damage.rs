//! A collection that lacks a page is never restored in part, and is always named.

use anyhow::{Context, Result, ensure};
use caskade_engine::replicated::Store;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, space_of, tree_of};
use caskade_engine::{Options, Record};
use caskade_tests::with_cluster;
use redis::cmd;
use serde_json::json;

use super::state::{ask, client_in, when_offered};
use super::{BUCKET, LIMIT, Tools, builder, moment};

const ELEMENTS: usize = 300;

/// Changes the records of a list in a stopped node's store, given its first page and its head.
fn harm(store: &Store, key: &str, harm: impl FnOnce(Record, Record) -> Option<Record>) -> Result<()> {
    let partition = partition_of(key.as_bytes());
    let records = store.readable_changes(partition, 0, u64::MAX).0.records;
    let page = records.into_iter().find(|it| it.value.is_some() && space_of(&it.key) == Space::Pages);
    let (page, head) = page.zip(store.read(key.as_bytes())?).context("the list has no page")?;
    let version = store.partition_stats(partition).highest_version + 1;
    Ok(store.apply(vec![Record { version, ..harm(page, head).context("the head has no id")? }])?)
}

#[test]
fn collection_without_all_its_pages_is_named_and_left_out_by_backup_restore_and_undo() {
    with_cluster(builder(1), LIMIT, async |cluster| {
        let tools = Tools::new(cluster)?;
        let mut client = client_in(&tools.addr, 0).await?;
        for key in ["changed", "lost", "whole"] {
            when_offered(&mut client, cmd("RPUSH").arg(key).arg(Vec::from_iter(0..ELEMENTS))).await?;
        }
        tools.json("backup create backups --rate full", 0).await?;
        let node = cluster.node_mut(0)?;
        node.stop().await?;
        let (store, _) = Store::open(Options::new(node.data_dir().join("store")))?;
        harm(&store, "changed", |page, _| Some(Record { value: Some(vec![0].into()), ..page }))?;
        // No page ever had the tree id that this head gets.
        harm(&store, "lost", |page, head| {
            let (id, mut value) = (tree_of(&page.key)?.0.to_be_bytes(), head.value.as_ref()?.to_vec());
            let at = value.windows(id.len()).position(|bytes| bytes == id)?;
            value[at] ^= 0x80;
            Some(Record { value: Some(value.into()), ..head })
        })?;
        store.close()?;
        node.restart().await?;

        let named = json!(["changed", "lost"]);
        for place in ["backups", BUCKET] {
            let made = tools.run(&format!("backup create {place} --rate full --keep 1")).await?;
            ensure!(made.code == Some(1) && made.stderr.contains(r#""changed", "lost""#), "{}", made.stderr);
            ensure!(tools.json(&format!("backup verify {place}"), 1).await?["damaged_collections"] == named);
        }
        tools.json("backup purge backups --keep 1", 0).await?;
        tools.json("backup verify backups 1", 0).await?;

        let mut client = client_in(&tools.addr, 0).await?;
        let at = moment(&mut client).await?;
        for place in ["backups", BUCKET] {
            ask::<()>(&mut client, "FLUSHALL").await?;
            let refused = tools.run(&format!("backup restore {place} --rate full")).await?;
            ensure!(refused.code == Some(2) && refused.stderr.contains("\"lost\""), "{}", refused.stderr);
            ensure!(ask::<usize>(&mut client, "DBSIZE").await? == 0);
            let rescued = tools.json(&format!("backup restore {place} --rate full --damaged"), 1).await?;
            ensure!(rescued["damaged_collections"] == named && rescued["missing"] == 2, "{rescued}");
            ensure!(ask::<Vec<String>>(&mut client, "KEYS *").await? == ["whole"]);
        }

        ask::<()>(&mut client, "SET lost later").await?;
        let undone = tools.json(&format!("restore --prefix= --rate full --yes --at {at}"), 1).await?;
        ensure!(undone["unknown_keys"] == json!(["lost"]), "{undone}");
        ensure!(ask::<String>(&mut client, "GET lost").await? == "later");
        // The history has the page that the head names.
        for key in ["changed", "whole"] {
            let elements: Vec<usize> = ask(&mut client, &format!("LRANGE {key} 0 -1")).await?;
            ensure!(elements == Vec::from_iter(0..ELEMENTS), "{key}: {elements:?}");
        }
        Ok(())
    });
}

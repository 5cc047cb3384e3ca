//! The feed shows collections and databases to readers that know them, and rejects the others.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, space_of};
use caskade_tests::{Client, Program, binary, with_cluster};
use redis::cmd;
use serde_json::{Value, json};

use super::state::{ask, client_in, when_offered};
use super::{LIMIT, WAIT_MAX, builder};

type Changes = (u64, Option<String>, u64, Vec<(Vec<u8>, Option<Vec<u8>>, u64, u64, u64)>);

/// Returns those of these small partitions that have a page.
pub(super) async fn partitions_with_pages(
    client: &mut Client,
    partitions: impl Iterator<Item = u16> + Clone,
) -> Result<Vec<u16>> {
    let mut pipeline = redis::pipe();
    for partition in partitions.clone() {
        pipeline.cmd("CASK.CHANGES").arg(partition).arg("FROM").arg(0).arg("TYPES");
    }
    let has_page = |(.., records): &Changes| {
        records.iter().any(|(key, value, ..)| value.is_some() && space_of(key) == Space::Pages)
    };
    let answers: Vec<Changes> = client.pipeline(&pipeline).await?;
    Ok(partitions.zip(&answers).filter(|(_, answer)| has_page(answer)).map(|(it, _)| it).collect())
}

#[test]
fn watch_prints_type_and_size_of_collections_and_a_reader_without_types_is_rejected() {
    with_cluster(builder(1), LIMIT, async |cluster| {
        let (addr, folder) = (cluster.node(0)?.addr(), tempfile::tempdir()?);
        let (mut first, mut other) = (client_in(&addr, 0).await?, client_in(&addr, 3).await?);
        when_offered(&mut first, cmd("RPUSH").arg("paged").arg(Vec::from_iter(0..300))).await?;
        ask::<()>(&mut first, "SADD small a b").await?;
        ask::<()>(&mut first, "SET plain 1").await?;
        ask::<()>(&mut other, "SET elsewhere 2").await?;
        let changes = |key: &str| format!("CASK.CHANGES {} FROM 0", partition_of(key.as_bytes()));
        for key in ["paged", "small", "elsewhere"] {
            for line in [changes(key), changes(key) + " SUM"] {
                let refusal = ask::<redis::Value>(&mut first, &line).await.err().context(key)?;
                ensure!(format!("{refusal:#}").contains("use a newer caskctl"), "{refusal:#}");
            }
        }
        ensure!(ask::<Changes>(&mut first, &changes("plain")).await?.3.len() == 1);

        let mut command = Command::new(binary("caskctl")?);
        command.args(["--addr", &addr, "watch", "--all"]);
        let mut watch = Program::start(command, &folder.path().join("watch"))?;
        for key in ["paged", "small", "plain", "elsewhere"] {
            watch.wait_for_line(WAIT_MAX, |line| line.contains(key)).await?;
        }
        let mut lines = Vec::new();
        for line in watch.stdout().lines() {
            let mut fields: serde_json::Map<String, Value> = serde_json::from_str(line)?;
            fields.retain(|name, _| name != "version" && name != "partition");
            lines.push(Value::from(fields));
        }
        lines.sort_by_key(|line| line["key"].to_string());
        let expected = [
            json!({ "key": "elsewhere", "database": 3, "value": "2" }),
            json!({ "key": "paged", "database": 0, "type": "list", "count": 300 }),
            json!({ "key": "plain", "value": "1" }),
            json!({ "key": "small", "database": 0, "type": "set", "count": 2 }),
        ];
        ensure!(lines == expected, "{lines:?}");

        ask::<()>(&mut first, "SWAPDB 0 5").await?;
        watch
            .wait_for_line(WAIT_MAX, |line| line.contains("plain") && line.contains(r#""database":5"#))
            .await?;
        ensure!(watch.stdout().contains(r#""gap":true"#));
        let refusal = ask::<redis::Value>(&mut first, &changes("plain")).await.err().context("a swap")?;
        ensure!(format!("{refusal:#}").contains("use a newer caskctl"), "{refusal:#}");
        Ok(())
    });
}

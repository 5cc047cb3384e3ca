//! Backups in an object store, against the S3 server of Python's moto.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::object_store::caskctl_at;
use caskade_tests::{Builder, Client, Program, Python, run, with_cluster};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(300);
const KEYS: usize = 5000;
/// Place of the backups.
const URL: &str = "s3://backups/shop";

fn script() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/object_store.py")
}

/// Runs `caskctl backup` with the credentials of the store at `endpoint`. Returns its answer and exit code.
async fn backup(endpoint: &str, args: &[&str]) -> Result<(Value, Option<i32>)> {
    let home = tempfile::tempdir()?;
    let mut command = caskctl_at(endpoint, home.path())?;
    command.args(["--json", "backup"]).args(args);
    let finished = run(command).await?;
    let answer = serde_json::from_str(&finished.stdout);
    Ok((answer.with_context(|| format!("{args:?}: {finished:?}"))?, finished.code))
}

async fn write(client: &mut Client, keys: usize, round: u32) -> Result<()> {
    let records: Vec<(String, String)> =
        (0..keys).map(|key| (format!("key-{key}"), format!("{key}-{round}").repeat(9))).collect();
    client.set_all(&records).await
}

/// Creates backups in the store and restores one, under a prefix whose characters need codes.
async fn directly(endpoint: &str, addr: &str, client: &mut Client) -> Result<()> {
    let (url, node) = ("s3://backups/a b+c&ü", ["--rate", "full", "--addr", addr]);
    for (round, removed) in [(3, None), (4, Some(1))] {
        write(client, 10, round).await?;
        let (made, code) = backup(endpoint, &[&["create", url, "--keep", "1"], &node[..]].concat()).await?;
        ensure!(code == Some(0) && made["removed"][0].as_u64() == removed, "{made}");
    }
    client.ask::<()>(&redis::cmd("FLUSHALL")).await?;
    let restored = backup(endpoint, &[&["restore", url], &node[..]].concat()).await?;
    ensure!(restored.1 == Some(0) && restored.0["equal"] == KEYS, "{restored:?}");
    ensure!(client.get("key-3").await?.is_some_and(|value| value.starts_with("3-4")));
    Ok(())
}

#[test]
fn backups_in_an_object_store_share_files_and_are_restored_and_damage_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let (here, there) = (path("here"), path("there"));
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let Some(python) = Python::with(&["moto[s3]~=5.1", "flask~=3.1", "flask-cors~=6.0"]).await? else {
            return Ok(());
        };
        let mut serving = python.command(&script());
        serving.arg("serve");
        let mut store = Program::start(serving, &folder.path().join("store"))?;
        let line = store.wait_for_line(Duration::from_secs(60), |line| line.starts_with("http://")).await?;
        let endpoint = line.trim();
        let addr = cluster.node(0)?.addr();
        let mut client = Client::connect(&addr).await?;
        // The second backup has the files of the first one, and new ones.
        for (round, keys) in [(1, KEYS), (2, 10)] {
            write(&mut client, keys, round).await?;
            let created = backup(endpoint, &["create", &here, "--rate", "full", "--addr", &addr]).await?;
            ensure!(created.1 == Some(0), "{created:?}");
            let (sent, code) = backup(endpoint, &["upload", &here, URL]).await?;
            ensure!(code == Some(0) && sent["number"] == round && sent["files"].as_u64() > Some(0), "{sent}");
            ensure!((sent["known"].as_u64() > Some(0)) == (round == 2), "{sent}");
            let (again, code) = backup(endpoint, &["upload", &here, URL]).await?;
            ensure!(code == Some(0) && again["files"] == 0, "{again}");
        }
        let (listed, _) = backup(endpoint, &["list", URL]).await?;
        ensure!(listed == backup(endpoint, &["list", &here]).await?.0, "{listed}");

        client.ask::<()>(&redis::cmd("FLUSHALL")).await?;
        let (fetched, code) = backup(endpoint, &["download", &there, URL, "1"]).await?;
        ensure!(code == Some(0) && fetched["number"] == 1, "{fetched}");
        let restored = backup(endpoint, &["restore", &there, "--rate", "full", "--addr", &addr]).await?;
        ensure!(restored.1 == Some(0) && restored.0["equal"] == KEYS, "{restored:?}");
        ensure!(client.get("key-3").await?.is_some_and(|value| value.starts_with("3-1")));

        let (removed, _) = backup(endpoint, &["purge", URL, "--keep", "1"]).await?;
        ensure!(removed["removed"] == serde_json::json!([1]), "{removed}");
        let (whole, code) = backup(endpoint, &["verify", URL]).await?;
        ensure!(code == Some(0) && whole["damaged"] == serde_json::json!([]), "{whole}");
        let damaged = python.run(&script(), ["damage".to_owned(), endpoint.to_owned()]).await?;
        let (found, code) = backup(endpoint, &["verify", URL]).await?;
        ensure!(code == Some(1) && found["damaged"] == serde_json::json!([damaged.trim()]), "{found}");
        directly(endpoint, &addr, &mut client).await?;
        store.kill9()
    });
}

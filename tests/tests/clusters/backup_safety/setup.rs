//! `backup restore` brings back users, functions and shared settings, or names those that it leaves out.

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Client, with_cluster};
use redis::{Cmd, Value};
use serde_json::json;

use super::{Desk, LIMIT};

const LIBRARY: &str = "#!lua name=shop\nredis.register_function('answer', function() return 42 end)";

async fn call(client: &mut Client, words: &str) -> Result<Value> {
    Ok(client.ask(Cmd::new().arg(words.split(' ').collect::<Vec<_>>())).await?)
}

/// Makes the backups `b`, `old` in the form of release 8164da6, and `refused` by a user with few rights.
async fn back_up(desk: &Desk, client: &mut Client) -> Result<()> {
    client.set("a", "1").await?;
    client.ask::<()>(redis::cmd("FUNCTION").arg("LOAD").arg(LIBRARY)).await?;
    for words in [
        "CASK.CONFIG SET slowlog-max-len 77",
        "CONFIG SET latency-monitor-threshold 5",
        "ACL SETUSER root on >secret ~* &* +@all",
        "ACL SETUSER shop on >cart ~cart:* +@read (~log:* +append)",
        "ACL SETUSER weak on >weak ~* +@all -acl",
        "AUTH root secret",
        "ACL SETUSER default off -@all",
    ] {
        call(client, words).await?;
    }
    desk.backup("create b --user root --pass secret", 0).await?;
    desk.backup("create refused --user weak --pass weak", 1).await?;
    desk.backup("create refused --user weak --pass weak --keys-only", 0).await?;
    desk.copy("b", "old")?;
    desk.describe_as_8164da6("old/1.json", |_| {})
}

#[test]
fn users_functions_and_shared_settings_come_back_although_the_users_lock_the_restore_out() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (desk, node) = (Desk::at(cluster)?, cluster.node_mut(0)?);
        back_up(&desk, &mut node.client().await?).await?;
        node.kill9()?;
        std::fs::remove_dir_all(node.data_dir())?;
        node.restart().await?;
        let mut client = node.client().await?;
        desk.refused("backup restore refused --users", "cannot restore the users").await?;
        let dry = desk.backup("restore old --users --functions --settings --dry-run", 0).await?;
        let would_write = ["users", "functions", "settings"].map(|part| dry[part]["would_write"].clone());
        ensure!(would_write == [4, 1, 2] && client.get("a").await?.is_none(), "{dry}");

        call(&mut client, "ACL SETUSER shop on >other").await?;
        let kept = desk.backup("restore b --users --functions --settings", 1).await?;
        ensure!(kept["users"]["different"] == json!(["shop"]) && kept["settings"]["written"] == 1, "{kept}");
        desk.backup("restore b --users --replace --user root --pass secret", 0).await?;
        let as_root =
            async |words: &str| desk.run(&format!("--user root --pass secret {words}")).await?.success();
        ensure!(as_root("call FCALL answer 0").await?.trim() == "42");
        let setting = as_root("config get slowlog-max-len").await?;
        ensure!(setting.contains("77") && setting.contains("cluster"), "{setting}");
        desk.run("--user shop --pass cart call APPEND log:1 x").await?.success()?;
        desk.refused("--user shop --pass cart call GET a", "NOPERM").await?;
        desk.refused("get a", "NOAUTH").await
    });
}

#[test]
fn restore_asks_for_a_sync_and_warns_if_its_user_may_not() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let desk = Desk::at(cluster)?;
        let mut client = cluster.node_mut(0)?.client().await?;
        client.set("a", "1").await?;
        desk.backup("create b", 0).await?;
        for (right, warns) in [("+waitaof", false), ("-waitaof", true)] {
            call(&mut client, &format!("ACL SETUSER mover on >pw ~* +@all {right}")).await?;
            call(&mut client, "DEL a").await?;
            let restored = desk.run("--user mover --pass pw backup restore b").await?;
            ensure!(restored.stderr.contains("no sync is confirmed") == warns, "{}", restored.stderr);
            restored.success()?;
            ensure!(client.get("a").await?.is_some());
        }
        Ok(())
    });
}

#[test]
fn new_cluster_gets_the_whole_setup_without_a_flag() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (desk, node) = (Desk::at(cluster)?, cluster.node_mut(0)?);
        let mut client = node.client().await?;
        call(&mut client, "CASK.DATABASES LIMIT 1 1048576 allkeys-lru").await?;
        back_up(&desk, &mut client).await?;
        node.kill9()?;
        std::fs::remove_dir_all(node.data_dir())?;
        node.restart().await?;
        let parts = ["users", "functions", "settings", "limits"];
        for flag in ["--keys-only", "--prefix a", "--match a", "--db 0"] {
            let keys = desk.backup(&format!("restore b {flag}"), 0).await?;
            ensure!(parts.iter().all(|part| keys[part].is_null()), "{flag}: {keys}");
        }
        // A cluster with keys of its own is in use.
        let mut client = node.client().await?;
        client.set("own", "1").await?;
        let kept = desk.backup("restore b", 1).await?;
        ensure!(parts.iter().all(|part| kept[part]["written"] == 0), "{kept}");
        ensure!(kept["functions"]["different"] == json!(["shop"]), "{kept}");
        let lacking = desk.backup("restore refused", 1).await?;
        ensure!(lacking["users"]["error"].is_string(), "{lacking}");

        call(&mut client, "DEL own a").await?;
        let all = desk.backup("restore b", 0).await?;
        ensure!(parts.map(|part| all[part]["written"].clone()) == [4, 1, 1, 1], "{all}");
        ensure!(desk.run("--user root --pass secret call FCALL answer 0").await?.success()?.trim() == "42");
        desk.refused("get a", "NOAUTH").await
    });
}

#[test]
fn restore_into_the_same_cluster_brings_back_no_deleted_user_and_no_former_password() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (desk, mut client) = (Desk::at(cluster)?, cluster.node(0)?.client().await?);
        back_up(&desk, &mut client).await?;
        let restore = "restore b --replace --user root --pass secret";
        desk.backup(restore, 0).await?;
        for words in ["ACL DELUSER weak", "ACL SETUSER shop resetpass >other", "FLUSHALL"] {
            call(&mut client, words).await?;
        }
        let kept = desk.backup(restore, 1).await?;
        ensure!(kept["written"] == 1 && kept["users"]["different"] == json!(["shop", "weak"]), "{kept}");
        desk.refused("--user weak --pass weak get a", "WRONGPASS").await?;
        desk.refused("--user shop --pass cart get cart:1", "WRONGPASS").await?;
        desk.backup(&format!("{restore} --keys-only"), 0).await.map(drop)
    });
}

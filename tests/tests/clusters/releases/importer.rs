//! The directory of an `import --follow`, which releases from 20c9f0b0 on leave together with its target and
//! a dump of its source. The dump has the source's replication id, so the follower can continue.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use caskade_tests::{Client, Node, Program, binary, with_own_nodes};

use super::collections::{each, expect};
use super::standby::{new_target, node_from};
use super::{
    FIFTH, LIMIT, SEVENTH, SIXTH, STEP_MAX, caskctl, copy_folder, ensure_all_read, program_of, stored,
};
use crate::backup_types::state::ask;
use crate::imports::Redis;

const FOLDER: &str = "import";

/// Starts the source with its dump in this folder, and connects to it.
async fn source(folder: &Path) -> Result<(Redis, Client)> {
    let flags = format!("--repl-diskless-sync-delay 0 --dir {}", folder.display());
    let redis = Redis::start_as("redis-server-8", &flags).await?;
    let client = Client::connect(redis.url.trim_start_matches("redis://")).await?;
    Ok((redis, client))
}

/// Starts a follower in this folder, and waits until it has written all keys.
async fn follow(mut caskctl: Command, folder: &Path, source: &Redis, target: &Node) -> Result<Program> {
    caskctl.current_dir(folder).env("CASKADE_ADDR", target.addr());
    caskctl.args(["--json", "import", &source.url, "--follow", "follow"]);
    let mut follower = Program::start(caskctl, &target.data_dir().with_file_name("follower"))?;
    follower.wait_for_line(STEP_MAX, |line| line.contains("\"following\"")).await?;
    Ok(follower)
}

/// Leaves the files of a killed follower, of its source and of its stopped target in the folder `made`.
pub(super) async fn make(release: &str, made: &Path) -> Result<()> {
    let folder = made.join(FOLDER);
    std::fs::create_dir(&folder)?;
    let (redis, mut client) = source(&folder).await?;
    ask::<()>(&mut client, "MSET kept first changed first deleted first").await?;
    ask::<()>(&mut client, &format!("RPUSH list {}", each(60, "@"))).await?;
    let mut cluster = new_target(release).await?;
    let target = cluster.node_mut(0)?;
    follow(program_of(release, "caskctl")?.command(), &folder, &redis, target).await?.kill9()?;
    ask::<()>(&mut client, "SAVE").await?;
    target.stop().await?;
    Ok(std::fs::rename(target.data_dir(), folder.join("node"))?)
}

#[test]
fn stored_import_of_20c9f0b0_continues_and_finishes() {
    continues_and_finishes(FIFTH);
}

#[test]
fn stored_import_of_22c73549_continues_and_finishes() {
    continues_and_finishes(SIXTH);
}

#[test]
fn stored_import_of_bef54fae_continues_and_finishes() {
    continues_and_finishes(SEVENTH);
}

fn continues_and_finishes(release: &str) {
    with_own_nodes(LIMIT, async || {
        let copy = tempfile::tempdir()?;
        let folder = copy.path();
        copy_folder(&stored(release).join(FOLDER), folder, &|_| true)?;
        let (redis, mut client) = source(folder).await?;
        ask::<()>(&mut client, "MSET changed second later second").await?;
        ask::<()>(&mut client, "DEL deleted").await?;
        let cluster = node_from(&folder.join("node")).await?;
        let target = cluster.node(0)?;
        let mut client = target.client().await?;
        expect(&mut client, "MGET kept changed deleted", "first first first").await?;

        // With a new directory, the import would refuse a cluster that has keys.
        let follower = follow(Command::new(binary("caskctl")?), folder, &redis, target).await?;
        ensure_all_read(&follower.output())?;
        let finish = ["import", &redis.url, "--follow", "follow", "--finish"];
        caskctl(Command::new(binary("caskctl")?), folder, &target.addr(), &finish).await?;
        expect(&mut client, "MGET kept changed later", "first second second").await?;
        expect(&mut client, "LRANGE list 0 -1", &each(60, "@")).await?;
        expect(&mut client, "DBSIZE", "4").await
    });
}

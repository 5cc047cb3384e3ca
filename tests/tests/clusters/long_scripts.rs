//! Scripts that repeat commands on the same keys for longer than the 5 s of an ordinary run.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Client, with_cluster};
use redis::{AsyncConnectionConfig, RedisResult, cmd};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::backup_types::state::{ask, client_in};
use crate::redis_clients::LIMIT;

const MEMBERS: u64 = 50_000;
const INTERSECT: &str = "redis.call('SINTERCARD', 2, KEYS[1], KEYS[2])";
/// Longer than a script may run if only its first use of a key earns time.
const BEYOND_FIRST_USE: Duration = Duration::from_secs(8);

/// Gives the keys `{k}1` and `{k}2` the same members.
async fn fill_sets(client: &mut Client) -> Result<()> {
    let members = Vec::from_iter((0..MEMBERS).map(|number| format!("member{number}")));
    for key in ["{k}1", "{k}2"] {
        client.ask::<()>(cmd("SADD").arg(key).arg(&members)).await?;
    }
    Ok(())
}

/// Sends a script with the keys `{k}1` and `{k}2`, and waits for its reply without a time limit.
fn spawn_script(addr: &str, database: u16, script: String) -> JoinHandle<RedisResult<u64>> {
    let url = format!("redis://{addr}/{database}");
    tokio::spawn(async move {
        let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let mut connection =
            redis::Client::open(url)?.get_multiplexed_async_connection_with_config(&config).await?;
        cmd("EVAL").arg(script).arg(2).arg("{k}1").arg("{k}2").query_async(&mut connection).await
    })
}

#[test]
fn finite_script_that_reads_the_same_sets_again_and_again_finishes() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        fill_sets(&mut node.client().await?).await?;
        // By the processor's time, so that a fast machine needs as long as a slow one. The empty loop makes
        // the interpreter check the time, which it does only after some of its own instructions.
        let script = format!(
            "local began, common = os.clock() repeat common = {INTERSECT} until os.clock() - began > {} \
             for i = 1, 1e6 do end return common",
            BEYOND_FIRST_USE.as_secs()
        );
        ensure!(spawn_script(&node.addr(), 0, script).await?? == MEMBERS);
        Ok(())
    });
}

/// Uses other keys of the scripts' partition, and returns once the scripts have outlasted an ordinary run.
async fn use_other_keys(addr: &str, database: u16) -> Result<()> {
    let mut client = client_in(addr, database).await?;
    let began = Instant::now();
    let key = format!("{{k}}{addr}");
    let script = "return redis.call('INCR', KEYS[1])";
    let mut count = 0;
    while began.elapsed() < BEYOND_FIRST_USE {
        ensure!(ask::<u64>(&mut client, &format!("INCR {key}")).await? == count + 1);
        ensure!(client.ask::<u64>(cmd("EVAL").arg(script).arg(1).arg(&key)).await? == count + 2);
        client.pipeline::<()>(redis::pipe().atomic().incr(&key, 1).incr(addr, 1)).await?;
        count += 3;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

#[test]
fn endless_scripts_keep_no_other_key_waiting_until_they_are_killed() {
    with_cluster(Builder::new(3).arg("--together", "2"), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        fill_sets(&mut client_in(&addrs[0], 2).await?).await?;
        // The counts stay below the limit of a script's writes.
        let scripts = [
            "for i = 1, 2e6 do redis.call('SET', KEYS[1], 'never') end while true do end".to_owned(),
            "for i = 1, 1e6 do redis.call('PUBLISH', 'channel', 'never') end while true do end".to_owned(),
            format!("while true do {INTERSECT} end"),
        ];
        // Each script has a node and a database of its own.
        let running =
            (0..).zip(&addrs).zip(scripts).map(|((at, addr), script)| spawn_script(addr, at, script));
        let running = Vec::from_iter(running);
        let strangers = addrs.iter().flat_map(|addr| (0..3).map(|database| use_other_keys(addr, database)));
        futures::future::try_join_all(strangers).await?;

        for (index, script) in running.into_iter().enumerate() {
            // A script that has ended by itself would have a reply that does not name SCRIPT KILL.
            drop(ask::<()>(&mut cluster.node(index)?.client().await?, "SCRIPT KILL").await);
            let error = script.await?.err().context("an endless script has a result")?.to_string();
            ensure!(error.contains("killed by SCRIPT KILL"), "script {index}: {error}");
        }
        ensure!(cluster.node(0)?.client().await?.get("{k}1").await?.is_none(), "a killed script has written");
        Ok(())
    });
}

#[test]
#[ignore = "takes two minutes; the long tier runs it"]
fn endless_scripts_end_by_themselves_without_effect() {
    with_cluster(Builder::new(2), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        fill_sets(&mut client_in(&addrs[1], 1).await?).await?;
        let scripts = [
            "while true do redis.pcall('SET', KEYS[1], 'never') end".to_owned(),
            format!("redis.call('SADD', KEYS[1], 'never') while true do {INTERSECT} end"),
        ];
        let running =
            (0..).zip(&addrs).zip(scripts).map(|((at, addr), script)| spawn_script(addr, at, script));
        for ended in futures::future::try_join_all(running).await? {
            let error = ended.err().context("an endless script has a result")?.to_string();
            ensure!(error.contains("nothing was changed"), "{error}");
        }
        ensure!(cluster.node(0)?.client().await?.get("{k}1").await?.is_none());
        ensure!(ask::<u64>(&mut client_in(&addrs[1], 1).await?, "SCARD {k}1").await? == MEMBERS);
        Ok(())
    });
}

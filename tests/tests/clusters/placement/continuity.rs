//! The versions and cursors of clients, across moves and swaps.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::{Builder, Client, Cluster, Program, eventually, with_cluster};
use redis::cmd;

use super::{LIMIT, WAIT, succeeds};
use crate::databases::caskctl;

const KEYS: usize = 500;

/// Returns the last word of the first line that memcached's port answers.
fn memcached(cluster: &Cluster, request: &str) -> Result<String> {
    let mut stream = TcpStream::connect(cluster.node(0)?.memcached_addr())?;
    write!(stream, "{request}\r\n")?;
    let line = BufReader::new(stream).lines().next().context("no reply")??;
    Ok(line.rsplit(' ').next().unwrap_or_default().to_owned())
}

async fn cas(client: &mut Client, version: u64) -> Result<Option<u64>> {
    Ok(client.ask(cmd("CASK.CAS").arg("lock").arg(version).arg("x")).await?)
}

/// Checks that a command leaves a SCAN whole, and that no version returns or falls.
async fn check_across(cluster: &Cluster, words: &str, seen: &mut Vec<u64>) -> Result<()> {
    let mut client = cluster.node(0)?.client().await?;
    let scan = |cursor: u64| cmd("SCAN").arg(cursor).arg(&["MATCH", "k*", "COUNT", "250"]).to_owned();
    let (mut cursor, mut found): (u64, BTreeSet<String>) = client.ask(&scan(0)).await?;
    succeeds(cluster, words).await?;
    while cursor != 0 {
        let page: (u64, Vec<String>) = client.ask(&scan(cursor)).await?;
        cursor = page.0;
        found.extend(page.1);
    }
    ensure!(found.len() == KEYS, "{words}: the SCAN has {} keys", found.len());
    for &former in &*seen {
        ensure!(cas(&mut client, former).await?.is_none(), "{words}: {former} is valid again");
        ensure!(memcached(cluster, &format!("cas lock 0 0 1 {former}\r\nx"))? == "EXISTS");
    }
    let script = "return redis.call('CASK.CAS', KEYS[1], redis.call('CASK.GETV', KEYS[1])[2], 'x')";
    ensure!(client.ask::<u64>(cmd("EVAL").arg(script).arg(1).arg("lock")).await? == 0);
    let read = memcached(cluster, "gets lock")?;
    ensure!(memcached(cluster, &format!("cas lock 0 0 1 {read}\r\nx"))? == "STORED");
    let (_, present): (String, u64) = client.ask(cmd("CASK.GETV").arg("lock")).await?;
    ensure!(seen.iter().all(|former| *former < present), "{words}: {present} follows {seen:?}");
    let written = cas(&mut client, present).await?.context("the present version is refused")?;
    ensure!(memcached(cluster, "mg lock c")? == format!("c{written}"));
    seen.extend([read.parse()?, present, written]);
    Ok(())
}

#[test]
fn versions_grow_and_scans_stay_whole_across_moves_and_swaps() {
    with_cluster(Builder::new(1).arg("--together", "0,1"), LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        let mut seen = Vec::new();
        for database in [1, 0] {
            eventually("SELECT", WAIT, async || Ok(client.ask::<()>(cmd("SELECT").arg(database)).await?))
                .await?;
            seen = Vec::from_iter(cas(&mut client, 0).await?);
            client.set_all(&Vec::from_iter((0..KEYS).map(|number| (format!("k{number}"), "1")))).await?;
        }
        let folder = tempfile::tempdir()?;
        let mut watch =
            Program::start(caskctl(&cluster.node(0)?.addr(), "watch --all")?, &folder.path().join("watch"))?;
        for words in ["call SWAPDB 0 1", "database spread 0 --move", "database together 0 --move"] {
            check_across(cluster, words, &mut seen).await?;
        }
        let last = format!("\"version\":{}", seen.last().context("no version")?);
        watch.wait_for_line(WAIT, |line| line.contains(&last)).await?;
        let printed = watch.stdout();
        let of_spare =
            printed.lines().find(|line| line.contains("\"deleted\"") || line.contains("\"database\":15"));
        ensure!(of_spare.is_none(), "{of_spare:?}");
        Ok(())
    });
}

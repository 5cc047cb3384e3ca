//! A follower sends only the changed pages of a large key to a cluster (`CASK.STAGE PATCH`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, page_key, space_of, tree_of};
use caskade_kv::collection::{Head, Pointer, Stage};
use caskade_kv::is_head;
use caskade_tests::{Builder, eventually, with_cluster};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use redis::{Cmd, Value, cmd};

use super::follower::{Follower, PROMPT};
use super::{Folder, LIMIT, Redis, Server, with_node};

/// All keys have this tag, so that one partition has all their records.
const TAG: &str = "{k}";
const KINDS: [&str; 6] = ["list", "set", "zset", "hash", "stream", "string"];
/// Elements of a new key. They fill more than a hundred pages, below one or two inner levels.
const ELEMENTS: u64 = 3000;
/// Bytes of an element.
const WIDTH: usize = 100;
/// Upper bound of the pages that a small change of each key writes in all: the paths to about 15 leaves.
const CHANGED_PAGES_MAX: usize = 60;
const ROUNDS: u32 = 8;
/// Commands that meet strings in pages: with pages, with a head only, and with zeros only.
const ON_STRINGS: &str = "SETRANGE a 20000 first; SETBIT a 9 1; SETRANGE a 9000 more; COPY a b; \
    APPEND b end; PEXPIREAT b 9999999999000; SETBIT b 77 1; RENAME b c; BITOP XOR d a c; \
    BITFIELD d SET u16 #20000 7; SETBIT e 400000 1; SETBIT f 400000 0; SADD names a c; \
    SORT names ALPHA GET * STORE g; COPY c h; SET h short KEEPTTL";

/// Key, value, version, expiry and flags.
type Record = (Vec<u8>, Option<Vec<u8>>, u64, u64, u64);
type Pages = BTreeMap<u64, Vec<u8>>;

/// The live records of the partition, by key.
struct Stored(BTreeMap<Vec<u8>, Record>);

impl Stored {
    async fn of(node: &mut Server) -> Result<Self> {
        let partition = partition_of(TAG.as_bytes());
        let mut all = BTreeMap::new();
        let mut after = 0;
        loop {
            let (up_to, digest, _, page): (u64, Option<String>, u64, Vec<Record>) =
                node.ask(&format!("CASK.CHANGES {partition} FROM {after} PAGES")).await?;
            all.extend(page.into_iter().map(|record| (record.0.clone(), record)));
            if digest.is_some() {
                all.retain(|_, record| record.1.is_some());
                return Ok(Self(all));
            }
            after = up_to;
        }
    }

    /// Returns the tree id of a head, and the pages that it reaches.
    fn reached(&self, key: &[u8]) -> Result<Option<(u128, Pages)>> {
        let Some((_, Some(value), .., flags)) = self.0.get(key) else { return Ok(None) };
        let head = Head::decode(&Bytes::from(value.clone())).filter(|_| is_head(*flags));
        let Some((id, head)) = head.and_then(|head| Some((head.paging.as_ref()?.id, head))) else {
            return Ok(None);
        };
        let mut waiting: Vec<Pointer> = head.pointers().context("a damaged head")?;
        let mut pages = Pages::new();
        while let Some(pointer) = waiting.pop() {
            let key = page_key(partition_of(key), id, pointer.number);
            let page = self.0.get(&key[..]).and_then(|record| record.1.clone()).context("a lost page")?;
            waiting.extend(pointer.children_in(&page.clone().into()).context("a wrong page")?);
            pages.insert(pointer.number, page);
        }
        Ok(Some((id, pages)))
    }

    /// Checks that the heads reach all pages and no others, and that each tree has only its anchor besides.
    fn has_no_garbage(&self) -> Result<()> {
        let mut needed = BTreeSet::new();
        for key in self.0.keys() {
            if let Some((id, pages)) = self.reached(key)? {
                needed.extend(pages.into_keys().map(Some).chain([None]).map(|number| (id, number)));
            }
        }
        let mut found = BTreeSet::from_iter(self.0.keys().filter_map(|key| tree_of(key)));
        // A stage that a kill has interrupted stays for minutes.
        for (key, (_, value, ..)) in &self.0 {
            if let Some((stage, None)) = tree_of(key)
                && Stage::decode(&value.clone().unwrap_or_default().into()).is_some()
            {
                found.retain(|(id, _)| *id != stage);
            }
        }
        ensure!(found == needed, "{} records of trees instead of {}", found.len(), needed.len());
        Ok(())
    }

    /// Returns the number of the pages that were written since an earlier state.
    fn pages_since(&self, before: &Self) -> usize {
        let is_new = |(key, record): &(&Vec<u8>, &Record)| {
            space_of(key) == Space::Pages && before.0.get(*key).is_none_or(|former| former.2 != record.2)
        };
        self.0.iter().filter(is_new).count()
    }
}

fn element(number: u64) -> String {
    format!("{number:0WIDTH$}")
}

/// Returns the commands that add the elements with these numbers to the key of a type.
fn adding(kind: &str, numbers: std::ops::Range<u64>) -> String {
    let each = |form: fn(u64) -> String| Vec::from_iter(numbers.clone().map(form)).join(" ");
    match kind {
        "list" => format!("RPUSH {TAG}list {}", each(element)),
        "set" => format!("SADD {TAG}set {}", each(element)),
        "zset" => format!("ZADD {TAG}zset {}", each(|number| format!("{number} {}", element(number)))),
        "hash" => format!("HSET {TAG}hash {}", each(|number| format!("{number} {}", element(number)))),
        "stream" => Vec::from_iter(numbers.map(|number| format!("XADD {TAG}stream * f {}", element(number))))
            .join("; "),
        _ => format!(
            "SETRANGE {TAG}string {} {}",
            numbers.start * WIDTH as u64,
            each(element).replace(' ', "")
        ),
    }
}

/// Returns a command that changes a few elements, or a stretch of `count`, of the key of a type.
fn change(kind: &str, count: u64, random: &mut StdRng) -> String {
    let at = random.random_range(0..2 * ELEMENTS);
    let stretch = |form: fn(u64) -> String| Vec::from_iter((at..at + count).map(form)).join(" ");
    match (kind, random.random_range(0..4)) {
        (_, 0) => adding(kind, at..at + count),
        ("list", 1) => format!("LPOP {TAG}list {count}"),
        ("list", 2) => format!("LREM {TAG}list 1 {}", element(at)),
        ("list", _) => format!("LINSERT {TAG}list BEFORE {} {}", element(at), element(count)),
        ("set", _) => format!("SREM {TAG}set {}", stretch(element)),
        ("zset", 1) => format!("ZREMRANGEBYSCORE {TAG}zset {at} ({}", at + count),
        ("zset", _) => format!("ZINCRBY {TAG}zset 1000 {}", element(at)),
        ("hash", 1) => format!("HSET {TAG}hash {at} {count}"),
        ("hash", _) => format!("HDEL {TAG}hash {}", stretch(|number| number.to_string())),
        ("stream", 1) => format!("XTRIM {TAG}stream MAXLEN {}", ELEMENTS - count),
        ("stream", _) => format!("XADD {TAG}stream * f {}", element(at)),
        (_, 1) => format!("SETBIT {TAG}string {} 1", 400 * at),
        (_, 2) => format!("BITFIELD {TAG}string INCRBY u8 #{} 1", 50 * at),
        _ => format!("APPEND {TAG}string {}", element(at)),
    }
}

async fn fill(server: &mut Server) -> Result<()> {
    for kind in KINDS {
        server.run(&adding(kind, 0..ELEMENTS)).await?;
    }
    Ok(())
}

async fn await_patches(node: &mut Server) -> Result<()> {
    eventually("protocol 4 is in use", LIMIT, async || {
        let status: serde_json::Value = serde_json::from_str(&node.ask::<String>("CASK.STATUS").await?)?;
        ensure!(status["protocol"].as_u64() >= Some(4), "{}", status["protocol"]);
        Ok(())
    })
    .await
}

/// Waits until the target has all writes of the source so far. Only a later push proves the end of the
/// one before it, once for each follower on the way.
async fn await_round(follower: &mut Follower, source: &mut Server, target: &mut Server) -> Result<()> {
    for _ in 0..3 {
        let round: u64 = source.ask("INCR round").await?;
        let has_round = async || {
            ensure!(target.ask::<Option<u64>>("GET round").await? == Some(round));
            Ok(())
        };
        follower.achieves(has_round).await?;
    }
    Ok(())
}

#[test]
fn small_changes_of_large_keys_write_few_pages_in_a_cluster_and_in_its_standby() {
    with_node(async |node, folder| {
        let second = Builder::new(1).sync("never").start().await?;
        let standby = &mut Server::connect(second.node(0)?.addr()).await?;
        await_patches(node).await?;
        await_patches(standby).await?;
        let Redis { server, url, .. } = &mut Redis::start(PROMPT).await?;
        let mut import = Follower::following(&node.addr, &format!("import {url}")).await?;
        fill(server).await?;
        // The numbers of these pages are free when the standby stages the list, and are used again.
        server.run(&format!("LPOP {TAG}list 500")).await?;
        await_round(&mut import, server, node).await?;
        let words = format!("export --to redis://{} --every 100ms", standby.addr);
        let mut export = Follower::following(&node.addr, &words).await?;
        let mut random = StdRng::seed_from_u64(1);
        for round in 0..3 {
            let before = [Stored::of(node).await?, Stored::of(standby).await?];
            server.run(&adding("list", 0..100)).await?;
            server.run(&format!("LPOP {TAG}list 100; SETBIT {TAG}string {} 1", 80_000 * round)).await?;
            for kind in KINDS {
                server.run(&change(kind, 1, &mut random)).await?;
            }
            await_round(&mut export, server, standby).await?;
            for (target, before) in [&mut *node, &mut *standby].into_iter().zip(before) {
                let after = Stored::of(target).await?;
                let written = after.pages_since(&before);
                ensure!((1..=CHANGED_PAGES_MAX).contains(&written), "{written} pages");
                for key in KINDS.map(|kind| format!("{TAG}{kind}").into_bytes()) {
                    let (id, _) = before.reached(&key)?.context("the key has no pages")?;
                    ensure!(after.reached(&key)?.is_some_and(|tree| tree.0 == id), "staged in round {round}");
                }
            }
        }
        server.run(ON_STRINGS).await?;
        import.finish("").await?;
        export.finish("").await?;
        standby.mirrors(server).await?;
        patch_takes_only_pages_that_continue_the_tree(node).await?;
        file_with_changes_of_long_strings_is_replayed(node, server, folder).await
    });
}

async fn file_with_changes_of_long_strings_is_replayed(
    node: &mut Server,
    server: &mut Server,
    folder: &Folder,
) -> Result<()> {
    node.run("FLUSHALL").await?;
    server.run(&format!("FLUSHALL; {ON_STRINGS}")).await?;
    let packed = |line: &str| Cmd::new().arg(Vec::from_iter(line.split(' '))).get_packed_command();
    let file = folder.file("strings.aof", Vec::from_iter(ON_STRINGS.split("; ").flat_map(packed)))?;
    node.import(0, &[&file]).await?;
    node.mirrors(server).await
}

/// A collection outside of a node.
struct Loose {
    flags: u64,
    head: Vec<u8>,
    pages: Pages,
}

impl Loose {
    async fn of(node: &mut Server, key: &str) -> Result<Self> {
        let mut stored = Stored::of(node).await?;
        let (_, pages) = stored.reached(key.as_bytes())?.context("the key has no pages")?;
        let (_, head, .., flags) = stored.0.remove(key.as_bytes()).context("the key is absent")?;
        Ok(Self { flags, head: head.unwrap_or_default(), pages })
    }

    fn patch(&self, key: &str, expiry_ms: u64, pages: &Pages) -> Cmd {
        let mut command = cmd("CASK.STAGE");
        command.arg("PATCH").arg(key).arg(expiry_ms).arg(self.flags).arg(&self.head).arg(pages);
        command
    }
}

async fn refused(node: &mut Server, command: &Cmd, words: &str) -> Result<()> {
    let answer = node.client.ask::<Value>(command).await;
    ensure!(answer.as_ref().is_err_and(|error| error.to_string().contains(words)), "{words}: {answer:?}");
    Ok(())
}

async fn patch_takes_only_pages_that_continue_the_tree(node: &mut Server) -> Result<()> {
    let key = &format!("{TAG}list");
    let range = format!("LRANGE {key} 0 -1");
    let elements: Vec<String> = node.ask(&range).await?;
    let copy = Loose::of(node, key).await?;
    node.run(&format!("LSET {key} 1000 other; RPOP {key} 100")).await?;
    let changed: Vec<String> = node.ask(&range).await?;
    let lacking: Vec<u64> = node.client.ask(&copy.patch(key, 0, &Pages::new())).await?;
    let leaf = copy.pages.values().find(|page| page.starts_with(&[0])).context("no leaf")?;
    let instead = |page: &[u8]| Pages::from_iter(lacking.iter().map(|number| (*number, page.to_vec())));
    refused(node, &copy.patch(key, 0, &instead(leaf)), "do not continue").await?;
    refused(node, &copy.patch(key, 0, &instead(b"\xfftext")), "malformed").await?;
    refused(node, copy.patch(key, 0, &copy.pages).arg(1), "CASK.STAGE takes").await?;
    refused(node, cmd("CASK.STAGE").arg("PATCH").arg(key).arg(0).arg(copy.flags).arg("x"), "not the head")
        .await?;
    for other in ["absent", "round"] {
        refused(node, &copy.patch(other, 0, &copy.pages), "do not continue").await?;
    }
    ensure!(node.client.ask::<u64>(&copy.patch(key, 1, &copy.pages)).await? == 0, "it has expired");
    ensure!(node.ask::<Vec<String>>(&range).await? == changed);
    for _ in 0..2 {
        ensure!(node.client.ask::<u64>(&copy.patch(key, 0, &copy.pages)).await? == 1);
        ensure!(node.ask::<Vec<String>>(&range).await? == elements);
    }
    // A trim of so many pages leaves most of them to the sweeper, which must not meet them again in the tree.
    node.run(&adding("list", 0..10 * ELEMENTS)).await?;
    let copy = Loose::of(node, key).await?;
    node.run(&format!("LTRIM {key} 0 999")).await?;
    refused(node, &copy.patch(key, 0, &copy.pages), "do not continue").await?;
    eventually("the sweeper frees the pages", LIMIT, async || Stored::of(node).await?.has_no_garbage()).await
}

#[test]
fn random_changes_beside_foreign_writes_and_a_kill_end_equal_and_leak_no_page() {
    let seed = std::env::var("CASKADE_MODEL_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let mut random = StdRng::seed_from_u64(seed);
        let node = &mut Server::connect(cluster.node(0)?.addr()).await?;
        await_patches(node).await?;
        let Redis { server, url, .. } = &mut Redis::start(PROMPT).await?;
        fill(server).await?;
        let mut follower = Follower::following(&cluster.addrs().join(","), &format!("import {url}")).await?;
        for round in 0..ROUNDS {
            for _ in 0..20 {
                let kind = KINDS.choose(&mut random).context("no type")?;
                let count = *[1, 1, 30, 600].choose(&mut random).context("no count")?;
                let command = change(kind, count, &mut random);
                if random.random_ratio(1, 10) {
                    // It may fail while a node is away.
                    drop(Server::connect(node.addr.clone()).await?.run(&command).await);
                } else {
                    server.run(&command).await?;
                }
            }
            // Two of three nodes have a copy, so at least one of these has one.
            let killed = [(2, 1), (5, 2)].into_iter().find(|(at, _)| *at == round).map(|(_, node)| node);
            if let Some(killed) = killed {
                cluster.node_mut(killed)?.kill9()?;
                cluster.node_mut(killed)?.restart().await?;
                cluster.wait_converged(LIMIT).await?;
            }
            await_round(&mut follower, server, node).await?;
        }
        follower.levels(node, server).await?;
        follower.finish("").await?;
        node.mirrors(server).await?;
        eventually("the sweeper frees the pages", LIMIT, async || Stored::of(node).await?.has_no_garbage())
            .await
    });
}

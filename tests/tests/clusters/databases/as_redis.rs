//! Random commands on several databases, through all nodes, are answered as by one `redis-server`.

use anyhow::{Result, ensure};
use caskade_tests::conformance::reference::Reference;
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, with_cluster};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{LIMIT, ask, shown};

const STEPS: usize = 1200;
/// Commands that may stand in a transaction. `K` is a key, `D` a database, `N` a new number.
const COMMANDS: &[&str] = &[
    "SELECT D",
    "SELECT D",
    "SELECT 16",
    "SET K N",
    "SET K N EX 9999",
    "GET K",
    "MGET K K",
    "INCR K",
    "DEL K",
    "EXISTS K K K",
    "MOVE K D",
    "MOVE K D",
    "MOVE K -1",
    "MOVE K x",
    "COPY K K DB D",
    "COPY K K REPLACE DB D",
    "COPY K K DB 16",
    "RENAME K K",
    "PERSIST K",
    "RPUSH K N",
    "LRANGE K 0 -1",
    "LMOVE K K LEFT RIGHT",
    "DBSIZE",
    "EVAL return{KEYS[1],redis.call('EXISTS',KEYS[1]),redis.call('SET',KEYS[2],ARGV[1])} 2 K K N",
];
/// Commands that visit all partitions, and so are rare.
const WALKS: &[&str] = &["FLUSHDB", "FLUSHDB", "KEYS *", "KEYS *", "KEYS a*", "FLUSHALL"];
/// Commands that stand in no transaction.
const ALONE: &[&str] = &[
    "SWAPDB D D",
    "SWAPDB D 16",
    "SWAPDB x y",
    "EVAL redis.call('SELECT',ARGV[1])return{redis.call('DEL',KEYS[1]),redis.call('SET',KEYS[2],1)} 2 K K D",
    "EVAL return{redis.call('MOVE',KEYS[1],(ARGV[1]+0)),redis.call('EXISTS',KEYS[1])} 1 K 4",
];

fn draw(random: &mut StdRng, forms: &[&'static str]) -> String {
    let form = forms.choose(random).copied().unwrap_or_default();
    let word = |word: &str| match word {
        "K" => ["a", "b", "{a}c", "d"][random.random_range(0..4)].to_owned(),
        "D" => random.random_range(0..4).to_string(),
        "N" => random.random_range(0..1000).to_string(),
        _ => word.to_owned(),
    };
    form.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

/// Returns a reply as text. The elements of a list of keys are sorted, since KEYS has no order.
fn normal(reply: &Reply) -> String {
    let Reply::Many(_, replies) = reply else { return shown(reply) };
    let mut texts: Vec<String> = replies.iter().map(normal).collect();
    if texts.iter().all(|text| ["a", "b", "{a}c", "d"].contains(&text.as_str())) {
        texts.sort();
    }
    format!("[{}]", texts.join(", "))
}

#[test]
fn random_commands_on_databases_are_answered_as_by_redis() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let redis = Reference::start_alone().await?;
        let connect = |addr: &String| Ok((Wire::connect(addr)?, Wire::connect(redis.addr())?));
        let mut clients = cluster.addrs().iter().map(connect).collect::<Result<Vec<_>>>()?;
        ensure!(ask(&mut clients[0].0, "CASK.DATABASES TOGETHER 0")? == "OK");
        let seed = std::env::var("CASKADE_CONFORMANCE_SEED").map_or(Ok(1), |seed| seed.parse())?;
        let random = &mut StdRng::seed_from_u64(seed);
        tokio::task::block_in_place(|| (0..STEPS).try_for_each(|_| step(random, &mut clients, seed)))
    });
}

fn step(random: &mut StdRng, clients: &mut [(Wire, Wire)], seed: u64) -> Result<()> {
    let any = |random: &mut StdRng| {
        let forms = if random.random_ratio(1, 120) { WALKS } else { COMMANDS };
        draw(random, forms)
    };
    let lines = match random.random_range(0..20) {
        0 | 1 => vec![draw(random, ALONE)],
        2..5 => ["MULTI".to_owned()]
            .into_iter()
            .chain((0..5).map(|_| any(random)))
            .chain(["EXEC".into()])
            .collect(),
        _ => vec![any(random)],
    };
    let (ours, theirs) = &mut clients[random.random_range(0..3)];
    for line in &lines {
        let words: Vec<&str> = line.split(' ').collect();
        let expected = normal(&theirs.ask(&words)?);
        let found = if line.starts_with("SWAPDB") { ask(ours, line)? } else { normal(&ours.ask(&words)?) };
        ensure!(found == expected, "seed {seed}: {line} of {lines:?}\nredis: {expected}\ncaskade: {found}");
    }
    Ok(())
}

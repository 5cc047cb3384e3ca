//! Keyspace notifications: the events of random commands are those of a `redis-server`, and reach the
//! subscribers on all nodes once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use caskade_tests::conformance::reference::Reference;
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::{Wire, encoded};
use caskade_tests::{Builder, with_cluster};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt, SeedableRng};
use tokio::task::block_in_place;

use crate::redis_clients::LIMIT;

const COMMANDS: usize = 3000;
/// Keys of one slot, so that commands on several of them are possible.
const KEYS: [&str; 3] = ["{t}a", "{t}b", "{t}c"];
/// Commands with `K` and `L` in place of two keys.
const FORMS: &[&str] = &[
    "SET K 5",
    "SET K text",
    "SET K 5 EX 100",
    "SET K 5 KEEPTTL",
    "SET K 5 NX",
    "SET K 5 XX GET",
    "SETNX K 5",
    "SETEX K 100 5",
    "GETSET K 6",
    "GETDEL K",
    "GETEX K EX 100",
    "GETEX K PERSIST",
    "GETEX K",
    "GET K",
    "APPEND K 7",
    "SETRANGE K 2 x",
    "SETRANGE K 0 ",
    "INCR K",
    "DECRBY K 3",
    "INCRBYFLOAT K 1.5",
    "SETBIT K 9 1",
    "BITFIELD K SET u8 0 49 INCRBY u8 8 0",
    "BITFIELD K GET u8 0",
    "BITOP AND K L K",
    "BITOP OR K L L",
    "MSET K 5 L 6",
    "MSETNX K 5 L 6",
    "MSET K 5 L 6 K 7",
    "MSETNX K 5 K 6",
    "RESTORE K 0 DUMPED",
    "RESTORE K 100000 DUMPED REPLACE",
    "RESTORE K 1 DUMPED REPLACE ABSTTL",
    "FLUSHDB",
    "DEL K L",
    "UNLINK K",
    "RENAME K L",
    "RENAME K K",
    "RENAMENX K L",
    "COPY K L",
    "COPY K L REPLACE",
    "EXPIRE K 100",
    "EXPIRE K 100 NX",
    "PEXPIRE K -1",
    "PERSIST K",
    "EVAL redis.call('set',KEYS[1],1);redis.call('incr',KEYS[1]);redis.call('del',KEYS[2]) 2 K L",
];

/// Returns the messages that a subscriber has received up to the answer to a PING, as channel and text.
fn received(subscriber: &mut Wire) -> Result<Vec<(String, String)>> {
    let (mut all, mut reply) = (Vec::new(), subscriber.ask(&["PING"])?);
    loop {
        let texts = reply.elements().context("a message, or the answer of a subscribed client")?;
        let texts: Vec<String> = texts.iter().filter_map(text).collect();
        match &texts[..] {
            [pong, _] if pong == "pong" => return Ok(all),
            [.., channel, text] => all.push((channel.clone(), text.clone())),
            _ => anyhow::bail!("it is no message: {reply:?}"),
        }
        reply = subscriber.read()?;
    }
}

fn text(reply: &Reply) -> Option<String> {
    match reply {
        Reply::Bulk(text) => Some(String::from_utf8_lossy(text).into_owned()),
        _ => None,
    }
}

/// Returns a client that gets all events of the server, whose letters are `classes`.
fn subscriber(addr: &str, classes: &str) -> Result<Wire> {
    let mut wire = Wire::connect(addr)?;
    let set = wire.ask(&["CONFIG", "SET", "notify-keyspace-events", classes])?;
    ensure!(set == Reply::Status(b"OK".to_vec()), "{set:?}");
    wire.ask(&["PSUBSCRIBE", "__key*__:*"])?;
    Ok(wire)
}

#[test]
fn events_of_random_commands_are_those_of_redis() {
    if !Reference::available().unwrap() {
        return;
    }
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let redis = Reference::start().await?;
        let addrs = [redis.addr().to_owned(), cluster.node(0)?.addr()];
        block_in_place(|| {
            for (seed, classes) in (0_u64..).zip(["KEAn", "Kg$", "En", "Exg", "A"]) {
                compare(&addrs, seed, classes)?;
            }
            Ok(())
        })
    });
}

fn compare(addrs: &[String; 2], seed: u64, classes: &str) -> Result<()> {
    let mut rng = StdRng::seed_from_u64(seed);
    let (mut clients, mut subscribers) = (Vec::new(), Vec::new());
    for addr in addrs {
        clients.push(Wire::connect(addr)?);
        subscribers.push(subscriber(addr, classes)?);
    }
    clients[0].ask(&["SET", "dumped", "5"])?;
    let Reply::Bulk(dumped) = clients[0].ask(&["DUMP", "dumped"])? else { anyhow::bail!("no dump") };
    received(&mut subscribers[0])?;
    let mut events = 0;
    for _ in 0..COMMANDS / 5 {
        let first = rng.random_range(0..KEYS.len());
        let keys = [KEYS[first], KEYS[(first + rng.random_range(1..KEYS.len())) % KEYS.len()]];
        let form = FORMS.choose(&mut rng).context("a form")?;
        let words = form.split(' ').map(|word| match word {
            "K" => keys[0],
            "L" => keys[1],
            word => word,
        });
        let bytes = |word: &str| if word == "DUMPED" { dumped.clone() } else { word.into() };
        let words: Vec<&str> = words.collect();
        let mut heard = Vec::new();
        for (client, subscriber) in clients.iter_mut().zip(&mut subscribers) {
            client.send(&encoded(&words.iter().copied().map(bytes).collect()))?;
            let reply = client.read()?;
            heard.push((received(subscriber)?, reply));
        }
        ensure!(heard[0].0 == heard[1].0, "seed {seed}, {classes}: {words:?}:\n{heard:#?}");
        events += heard[0].0.len();
    }
    ensure!((events > 0) == (classes != "A"), "{classes}: {events} events");
    Ok(())
}

#[test]
fn each_event_reaches_the_subscribers_on_all_nodes_once() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        block_in_place(|| {
            let mut subscribers = Vec::new();
            for addr in &addrs {
                subscribers.push(subscriber(addr, "E$")?);
            }
            // Each node is the primary of some of these keys, and forwards the other writes.
            let mut wanted = BTreeMap::new();
            for number in 0..300 {
                let (mut wire, key) = (Wire::connect(&addrs[number % 3])?, format!("k{number}"));
                ensure!(wire.ask(&["SET", &key, "text"])? == Reply::Status(b"OK".to_vec()));
                ensure!(wire.ask(&["INCR", &key])?.is_error("ERR"), "a failed write");
                wanted.insert(("__keyevent@0__:set".to_owned(), key), 1);
            }
            for subscriber in &mut subscribers {
                let (began, mut got) = (Instant::now(), BTreeMap::new());
                // A message to another node may arrive after the answer to the writer.
                while got != wanted && began.elapsed() < Duration::from_secs(10) {
                    for message in received(subscriber)? {
                        *got.entry(message).or_insert(0) += 1;
                    }
                }
                ensure!(got == wanted, "{got:?}");
            }
            Ok(())
        })
    });
}

#[test]
fn subscribers_get_the_events_of_all_keys_in_one_order_that_keeps_that_of_each_writer() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        const WRITES: usize = 400;
        let addrs = cluster.addrs();
        block_in_place(|| {
            let mut subscribers = addrs.iter().map(|it| subscriber(it, "E$")).collect::<Result<Vec<_>>>()?;
            let write = |writer: usize| {
                let mut wire = Wire::connect(&addrs[writer % 3])?;
                (0..WRITES).try_for_each(|it| wire.ask(&["SET", &format!("{writer}:{it:04}"), "v"]).map(drop))
            };
            std::thread::scope(|scope| {
                let writers = [0, 1, 2, 3, 4, 5].map(|writer| scope.spawn(move || write(writer)));
                writers.into_iter().try_for_each(|it| it.join().ok().context("a writer has panicked")?)
            })?;
            let mut orders = Vec::new();
            for subscriber in &mut subscribers {
                let mut keys = Vec::new();
                for _ in 0..6 * WRITES {
                    let message = subscriber.read()?;
                    keys.extend(message.elements().and_then(|it| text(it.last()?)));
                }
                orders.push(keys);
            }
            ensure!(orders.iter().all(|order| *order == orders[0]), "the subscribers have different orders");
            for writer in '0'..'6' {
                ensure!(orders[0].iter().filter(|key| key.starts_with(writer)).is_sorted(), "{writer}");
            }
            Ok(())
        })
    });
}

#[test]
fn key_that_nobody_reads_expires_and_subscribers_learn_of_it() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        block_in_place(|| {
            let (mut wire, mut subscriber) = (Wire::connect(&addr)?, subscriber(&addr, "Ex")?);
            for number in 0..200 {
                wire.ask(&["SET", &format!("k{number}"), "v", "PX", &(300 + number).to_string()])?;
                wire.ask(&["SET", &format!("other{number}"), "v", "EX", "1000"])?;
            }
            let (began, mut expired) = (Instant::now(), 0);
            while expired < 200 {
                ensure!(began.elapsed() < Duration::from_secs(10), "only {expired} keys have expired");
                for (channel, key) in received(&mut subscriber)? {
                    ensure!(channel == "__keyevent@0__:expired" && key.starts_with('k'), "{channel} {key}");
                    expired += 1;
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            Ok(())
        })
    });
}

#[test]
fn setting_is_that_of_redis() {
    if !Reference::available().unwrap() {
        return;
    }
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let redis = Reference::start().await?;
        let (mut theirs, mut ours) = (Wire::connect(redis.addr())?, Wire::connect(&cluster.node(0)?.addr())?);
        for letters in ["KEA", "A", "Exg$", "glshzxetdK", "", "K$lshzxetE", "KEAd", "q", "k"] {
            for words in [
                &["CONFIG", "SET", "notify-keyspace-events", letters][..],
                &["CONFIG", "GET", "notify-keyspace-events"],
            ] {
                let (wanted, got) = (theirs.ask(words)?, ours.ask(words)?);
                let is_same = wanted == got || wanted.is_error("ERR") && got.is_error("ERR");
                ensure!(is_same, "{words:?} after {letters}: {wanted:?}, {got:?}");
            }
        }
        Ok(())
    });
}

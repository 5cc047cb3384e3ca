//! Publish and subscribe: conversations are answered as by a `redis-server`, and messages reach the
//! subscribers on all nodes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::conformance::reference::Reference;
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::{Wire, Words, encoded};
use caskade_tests::{Builder, Cluster, with_cluster};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt, SeedableRng};
use tokio::task::block_in_place;

use crate::redis_clients::{LIMIT, succeeds_with_redis_py};

const CONVERSATIONS: u64 = 60;
const STEPS: usize = 40;
const CLIENTS: usize = 3;
/// Bytes of messages after which a subscriber that reads nothing must be gone: more than may wait for it, and
/// than the sockets hold.
const UNREAD_BYTES: usize = 64 << 20;

/// Draws a command.
fn draw(rng: &mut StdRng) -> Words {
    let names: &[&str] = &["a", "ab", "b"];
    let patterns: &[&str] = &["*", "a*", "?", "[a-b]", "ab"];
    let commands: &[(&str, &[&str], usize)] = &[
        ("SUBSCRIBE", names, 3),
        ("SUBSCRIBE", names, 1),
        ("PSUBSCRIBE", patterns, 2),
        ("UNSUBSCRIBE", names, 2),
        ("PUNSUBSCRIBE", patterns, 2),
        ("PUBLISH", names, 2),
        ("PUBLISH", names, 2),
        ("SSUBSCRIBE", names, 2),
        ("SUNSUBSCRIBE", names, 1),
        ("SPUBLISH", names, 2),
        ("PUBSUB SHARDNUMSUB", names, 2),
        ("PUBSUB NUMSUB", names, 2),
        ("PUBSUB NUMPAT", names, 0),
        ("PUBSUB NUMPAT", names, 1),
        ("PING", names, 1),
        ("GET", names, 1),
        ("RESET", names, 0),
        ("HELLO", &["2", "3"], 1),
    ];
    let (command, from, max) = commands.choose(rng).copied().unwrap_or(("PING", names, 0));
    let mut words: Words = command.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    let fixed = matches!(command, "PUBLISH" | "SPUBLISH" | "GET" | "HELLO");
    for _ in 0..if fixed { max } else { rng.random_range(0..=max) } {
        words.extend(from.choose(rng).map(|word| word.as_bytes().to_vec()));
    }
    words
}

/// Returns what a client has received up to the answer to a PING, as text. Redis keeps subscriptions in no
/// order: messages for several patterns are sorted, and the ends of all subscriptions have no names.
fn received(wire: &mut Wire, token: &str) -> Result<Vec<String>> {
    wire.send(&encoded(&vec![b"PING".to_vec(), token.as_bytes().to_vec()]))?;
    let mut all = Vec::new();
    loop {
        let reply = wire.read()?;
        let is_last = match &reply {
            Reply::Bulk(text) => text == token.as_bytes(),
            Reply::Many(_, parts) => parts.last() == Some(&Reply::Bulk(token.as_bytes().to_vec())),
            _ => false,
        };
        all.push(match reply.elements() {
            Some([Reply::Bulk(kind), _, count]) if kind.ends_with(b"unsubscribe") => {
                format!("left: {count:?}")
            }
            // The servers describe themselves differently.
            Some([Reply::Bulk(first), ..]) if first == b"server" => "hello".to_owned(),
            _ => format!("{reply:?}"),
        });
        if is_last {
            let is_matched = |text: &String| text.contains("pmessage");
            all.chunk_by_mut(|a, b| is_matched(a) && is_matched(b)).for_each(<[String]>::sort);
            return Ok(all);
        }
    }
}

#[test]
fn conversations_are_answered_as_by_redis() {
    are_as_by_redis(CONVERSATIONS, converse);
}

/// Holds conversations with a `redis-server` and a node, one for each seed. `converse` fails if the answers
/// differ.
pub(crate) fn are_as_by_redis(conversations: u64, converse: fn(&[String; 2], u64) -> Result<()>) {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        if !Reference::available()? {
            return Ok(());
        }
        let redis = Reference::start_alone().await?;
        let addrs = [redis.addr().to_owned(), cluster.node(0)?.addr()];
        let differences =
            block_in_place(|| (0..conversations).filter_map(|seed| converse(&addrs, seed).err()));
        let differences: Vec<String> = differences.map(|error| format!("{error:#}")).collect();
        ensure!(differences.is_empty(), "{} differ: {}", differences.len(), differences.join("\n\n"));
        Ok(())
    });
}

/// Repeats a command until its reply fits.
fn until(wire: &mut Wire, words: &[&str], fits: impl Fn(&Reply) -> bool) -> Result<()> {
    let began = Instant::now();
    loop {
        let reply = wire.ask(words)?;
        if fits(&reply) {
            return Ok(());
        }
        ensure!(began.elapsed() < Duration::from_secs(10), "{words:?}: {reply:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn converse(addrs: &[String; 2], seed: u64) -> Result<()> {
    let mut rng = StdRng::seed_from_u64(seed);
    let connect = |addr: &String| (0..CLIENTS).map(|_| Wire::connect(addr)).collect::<Result<Vec<_>>>();
    let mut sides = [connect(&addrs[0])?, connect(&addrs[1])?];
    // A server may notice later that the clients of the last conversation have gone.
    for client in sides.iter_mut().flatten() {
        until(client, &["PUBSUB", "NUMPAT"], |reply| *reply == Reply::Integer(0))?;
        until(client, &["PUBSUB", "CHANNELS"], |reply| reply.elements() == Some(&[]))?;
    }
    let mut said = Vec::new();
    for step in 0..STEPS {
        let (speaker, words) = (rng.random_range(0..CLIENTS), draw(&mut rng));
        said.push(format!("{speaker}: {}", String::from_utf8_lossy(&words.join(&b' '))));
        let mut heard = Vec::new();
        for clients in &mut sides {
            clients[speaker].send(&encoded(&words))?;
            let mut all = received(&mut clients[speaker], &format!("{step}-first"))?;
            for (number, client) in clients.iter_mut().enumerate() {
                all.push(format!("{number}"));
                all.extend(received(client, &format!("{step}-{number}"))?);
            }
            heard.push(all);
        }
        ensure!(
            heard[0] == heard[1],
            "seed {seed}:\n{}\nredis: {:?}\ncaskade: {:?}",
            said.join("\n"),
            heard[0],
            heard[1]
        );
    }
    Ok(())
}

/// Returns the next message of a subscriber, as a number.
fn next(subscriber: &mut Wire) -> Result<u64> {
    let reply = subscriber.read()?;
    let Some([Reply::Bulk(_), Reply::Bulk(_), Reply::Bulk(text)]) = reply.elements() else {
        bail!("it is no message: {reply:?}");
    };
    Ok(std::str::from_utf8(text)?.parse()?)
}

#[test]
fn messages_reach_subscribers_on_all_nodes_in_order_also_while_a_node_dies() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let mut subscribers = block_in_place(|| subscribe(cluster))?;
        let mut publisher = Wire::connect(&cluster.node(1)?.addr())?;
        block_in_place(|| {
            for number in 0..2000 {
                let count = publisher.ask(&["PUBLISH", "news", &number.to_string()])?;
                ensure!(count == Reply::Integer(3), "{count:?}");
            }
            for subscriber in &mut subscribers {
                for number in 0..2000 {
                    ensure!(next(subscriber)? == number);
                }
            }
            Ok(())
        })?;
        cluster.node_mut(2)?.kill9()?;
        block_in_place(|| {
            for number in 0..200 {
                let began = Instant::now();
                let count = publisher.ask(&["PUBLISH", "news", &number.to_string()])?;
                ensure!(count == Reply::Integer(2), "{count:?}");
                ensure!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
            }
            subscribers.iter_mut().take(2).try_for_each(|subscriber| {
                (0..200).try_for_each(|number| {
                    ensure!(next(subscriber)? == number);
                    Ok(())
                })
            })
        })
    });
}

#[test]
fn subscribers_of_all_nodes_get_the_messages_of_all_nodes_in_one_order() {
    const ROUNDS: u64 = 300;
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let mut subscribers = block_in_place(|| subscribe(cluster))?;
        let mut publishers: Vec<Wire> =
            cluster.addrs().iter().map(|addr| Wire::connect(addr)).collect::<Result<_>>()?;
        block_in_place(|| {
            for round in 0..ROUNDS {
                for (publisher, number) in publishers.iter_mut().zip(3 * round..) {
                    publisher.send(format!("PUBLISH news {number}\r\n").as_bytes())?;
                }
                for publisher in &mut publishers {
                    ensure!(publisher.read()? == Reply::Integer(3));
                }
                let order = |subscriber: &mut Wire| (0..3).map(|_| next(subscriber)).collect();
                let orders: Vec<Vec<u64>> = subscribers.iter_mut().map(order).collect::<Result<_>>()?;
                ensure!(orders.iter().all(|order| *order == orders[0]), "round {round}: {orders:?}");
            }
            Ok(())
        })
    });
}

fn subscribe(cluster: &Cluster) -> Result<Vec<Wire>> {
    let subscribers = cluster.addrs().into_iter().map(|addr| {
        let mut subscriber = Wire::connect(&addr)?;
        subscriber.ask(&["SUBSCRIBE", "news"])?;
        Ok(subscriber)
    });
    subscribers.collect()
}

#[test]
fn subscriber_that_reads_nothing_is_ended_and_the_others_get_everything() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        block_in_place(|| {
            let (mut deaf, mut other) = (Wire::connect(&addr)?, Wire::connect(&addr)?);
            deaf.ask(&["SUBSCRIBE", "a"])?;
            other.ask(&["SUBSCRIBE", "a"])?;
            let (mut publisher, text) = (Wire::connect(&addr)?, "x".repeat(1 << 20));
            for _ in 0..UNREAD_BYTES / text.len() {
                publisher.ask(&["PUBLISH", "a", &text])?;
                let reply = other.read()?;
                let got = reply.elements().and_then(<[Reply]>::last).context("a message")?;
                ensure!(*got == Reply::Bulk(text.clone().into_bytes()));
            }
            let only_one = [Reply::Bulk(b"a".to_vec()), Reply::Integer(1)];
            until(&mut publisher, &["PUBSUB", "NUMSUB", "a"], |left| left.elements() == Some(&only_one))
        })
    });
}

#[test]
fn permissions_for_channels_are_those_of_the_user() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        block_in_place(|| {
            let mut wire = Wire::connect(&addr)?;
            wire.ask(&["ACL", "SETUSER", "u", "on", ">p", "+@all", "~*", "resetchannels", "&x*"])?;
            wire.ask(&["HELLO", "3", "AUTH", "u", "p"])?;
            for (words, allowed) in [
                (&["PUBLISH", "x1", "m"][..], true),
                (&["PUBLISH", "y", "m"], false),
                (&["SUBSCRIBE", "x1", "y"], false),
                (&["PSUBSCRIBE", "x1*"], false),
                (&["PSUBSCRIBE", "x*"], true),
                (&["SUBSCRIBE", "x1"], true),
            ] {
                let reply = wire.ask(words)?;
                ensure!(reply.is_error("NOPERM") != allowed, "{words:?}: {reply:?}");
            }
            Ok(())
        })
    });
}

#[test]
fn redis_py_subscribes_on_one_node_and_publishes_on_another() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        succeeds_with_redis_py(cluster, "with_pubsub.py").await
    });
}

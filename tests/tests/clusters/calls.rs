//! A pure command, MSETEX, works wherever a command can stand, although no code but its own names it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, eventually, with_cluster};

const LIMIT: Duration = Duration::from_secs(120);
/// Rounds in which clients of all nodes compete for the same keys.
const ROUNDS: usize = 20;

/// Returns the texts and numbers of a reply, separated by blanks.
pub(crate) fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Status(text) | Reply::Error(text) | Reply::Bulk(text) => String::from_utf8_lossy(text).into(),
        Reply::Integer(number) => number.to_string(),
        Reply::Many(_, replies) => replies.iter().map(shown).collect::<Vec<_>>().join(" "),
        _ => "null".to_owned(),
    }
}

pub(crate) fn ask(wire: &mut Wire, line: &str) -> Result<String> {
    Ok(shown(&wire.ask(&line.split(' ').collect::<Vec<_>>())?))
}

/// Sends commands, and compares their replies. An expected reply that ends with `*` is a prefix.
pub(crate) fn talk(wire: &mut Wire, lines: &[(&str, &str)]) -> Result<()> {
    for (line, expected) in lines {
        let reply = ask(wire, line)?;
        let fits = expected.strip_suffix('*').map_or(reply == *expected, |begin| reply.starts_with(begin));
        ensure!(fits, "{line}: {reply}, not {expected}");
    }
    Ok(())
}

#[test]
fn a_pure_command_works_through_every_node_in_transactions_and_in_scripts() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        for addr in &addrs {
            let calls = async || talk(&mut Wire::connect(addr)?, &[("MSETEX 1 first 1", "1")]);
            eventually("the node uses protocol 2", LIMIT, calls).await?;
        }
        tokio::task::block_in_place(|| {
            for addr in &addrs {
                // Keys of one partition, whose primary is another node for two of three; then of several.
                for (a, b) in [("{t}a", "{t}b"), ("a", "b")] {
                    in_every_place(&mut Wire::connect(addr)?, &mut Wire::connect(addr)?, a, b)?;
                }
            }
            (0..ROUNDS).try_for_each(|round| one_wins_all_keys(&addrs, round))
        })
    });
}

fn in_every_place(wire: &mut Wire, other: &mut Wire, a: &str, b: &str) -> Result<()> {
    let (get, set) = (format!("MGET {a} {b}"), |rest: &str| format!("MSETEX 2 {a} 1 {b} 2 {rest}"));
    let two = "return{redis.call('MSETEX',2,KEYS[1],5,KEYS[2],6),redis.call('INCR',KEYS[2])}";
    let one = "return(redis.call('MSETEX',1,KEYS[1],8,'XX'))";
    talk(
        wire,
        &[
            (&format!("DEL {a} {b}"), "*"),
            (&set("XX"), "0"),
            (&set("EX 0"), "ERR invalid expire time in 'msetex' command"),
            (&get, "null null"),
            (&set("NX EXAT 9999999999"), "1"),
            (&format!("EXPIRETIME {b}"), "9999999999"),
            ("MULTI", "OK"),
            (&format!("DEL {a}"), "QUEUED"),
            (&set("XX"), "QUEUED"),
            ("MSETEX 0 a 1", "QUEUED"),
            (&set("KEEPTTL"), "QUEUED"),
            (&format!("INCR {a}"), "QUEUED"),
            ("EXEC", "1 0 ERR invalid numkeys value 1 2"),
            (&format!("EVAL {two} 2 {a} {b}"), "1 7"),
            (&format!("EVAL {one} 1 {a}"), "1"),
            (&format!("EVAL_RO {one} 1 {a}"), "ERR Write commands are not allowed*"),
            (&format!("EVAL return(redis.call('MSETEX',1,'x',1)) 1 {a}"), "1"),
            (&get, "8 7"),
            ("MULTI", "OK"),
            (&set("XX"), "QUEUED"),
            (&format!("EVAL return(redis.call('GET',KEYS[1])) 1 {b}"), "QUEUED"),
            ("EXEC", "1 2"),
            (&format!("WATCH {b}"), "OK"),
        ],
    )?;
    talk(other, &[(&set("PXAT 1"), "1")])?;
    talk(wire, &[("MULTI", "OK"), (&set("NX"), "QUEUED"), ("EXEC", "null"), (&get, "null null")])
}

fn one_wins_all_keys(addrs: &[String], round: usize) -> Result<()> {
    let compete = |client: usize, addr: &str| {
        let line = format!("MSETEX 3 x{round} {client} y{round} {client} z{round} {client} NX");
        ask(&mut Wire::connect(addr)?, &line)
    };
    let replies = std::thread::scope(|scope| {
        let spawn = |(client, addr): (usize, &String)| {
            let addr = addr.clone();
            scope.spawn(move || compete(client, &addr))
        };
        let clients: Vec<_> = addrs.iter().enumerate().map(spawn).collect();
        clients.into_iter().map(|client| client.join().ok().context("a client")?).collect::<Result<Vec<_>>>()
    })?;
    ensure!(replies.iter().filter(|reply| *reply == "1").count() == 1, "{replies:?}");
    let winner = replies.iter().position(|reply| reply == "1").context("a winner")?;
    let (get, all) = (format!("MGET x{round} y{round} z{round}"), format!("{winner} {winner} {winner}"));
    talk(&mut Wire::connect(&addrs[0])?, &[(&get, &all)])
}

#[test]
fn a_pure_command_has_permissions_events_invalidations_and_slots() {
    with_cluster(Builder::new(1).arg("--redirect", "cluster"), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let (mut wire, mut listener, mut cache) =
            (Wire::connect(&addr)?, Wire::connect(&addr)?, Wire::connect(&addr)?);
        let calls = async || talk(&mut Wire::connect(&addr)?, &[("MSETEX 1 first 1", "1")]);
        eventually("the node uses protocol 2", LIMIT, calls).await?;
        talk(&mut cache, &[("HELLO 3", "*"), ("CLIENT TRACKING ON", "OK"), ("GET {t}b", "null")])?;
        talk(&mut listener, &[("SUBSCRIBE __keyspace@0__:{t}b", "subscribe*")])?;
        talk(
            &mut wire,
            &[
                ("CONFIG SET notify-keyspace-events KAn", "OK"),
                ("COMMAND GETKEYS MSETEX 2 a 1 b 2 NX", "a b"),
                ("MSETEX 2 a 1 b 2", "CROSSSLOT*"),
                ("ACL SETUSER writer on nopass +@string %W~{t}a %W~{t}b %R~{t}c", "OK"),
                ("AUTH writer any", "OK"),
                ("MSETEX 2 {t}b 1 {t}c 2", "NOPERM*"),
                ("MSETEX 2 {t}a 1 {t}b 2 EX 1000", "1"),
            ],
        )?;
        for event in ["new", "expire", "set"] {
            let message = shown(&listener.read()?);
            ensure!(message == format!("message __keyspace@0__:{{t}}b {event}"), "{message}");
        }
        let message = shown(&cache.read()?);
        ensure!(message == "invalidate {t}b", "{message}");
        Ok(())
    });
}

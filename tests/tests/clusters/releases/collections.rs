//! The keys that releases from 9eda546e on write besides strings: each type with and without pages in two
//! databases, former values, and a transaction over two partitions.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use caskade_tests::{Client, Node, binary};
use redis::Value;

use super::{FIFTH, caskctl, is_since};
use crate::backup_types::moment;
use crate::backup_types::state::{ask, client_in};

/// 1 January 2200.
const EXPIRY_MS: u64 = 7_258_118_400_000;
/// Database, and number of the elements of its collections; 60 need several pages.
const SIZES: [(u16, usize); 4] = [(0, 2), (0, 60), (3, 3), (3, 61)];
/// The lists of the transaction, and their elements.
pub(super) const OPEN: [(&str, &str); 2] = [("open:a", "one-share"), ("open:b", "other-share")];

/// Returns the words of a pattern for each of `count` elements: `#` stands for its number, `@` for its text.
pub(super) fn each(count: usize, pattern: &str) -> String {
    Vec::from_iter((1..=count).map(|number| nth(number, pattern))).join(" ")
}

/// Returns the words of such a pattern for one element.
pub(super) fn nth(number: usize, pattern: &str) -> String {
    pattern.replace('#', &number.to_string()).replace('@', &format!("e{number:069}"))
}

fn words(value: Value) -> Result<String> {
    match value {
        Value::Array(values) => Ok(values.into_iter().map(words).collect::<Result<Vec<_>>>()?.join(" ")),
        value => Ok(redis::from_redis_value(value)?),
    }
}

pub(super) async fn expect(client: &mut Client, line: &str, expected: &str) -> Result<()> {
    let found = words(ask(client, line).await?)?;
    ensure!(found == expected, "{line}: {found} instead of {expected}");
    Ok(())
}

/// Writes the keys. Returns a time at which the keys `former:*` had their former values.
pub(super) async fn write(node: &Node) -> Result<String> {
    for (database, n) in SIZES {
        let mut client = client_in(&node.addr(), database).await?;
        let lines = [
            format!("SET string:{n} {n}"),
            format!("RPUSH list:{n} popped {}", each(n, "@")),
            format!("SADD set:{n} {}", each(n, "@")),
            format!("ZADD zset:{n} {}", each(n, "#.5 @")),
            format!("PEXPIREAT zset:{n} {EXPIRY_MS}"),
            format!("HSET hash:{n} {}", each(n, "f# @")),
            format!("HPEXPIREAT hash:{n} {EXPIRY_MS} FIELDS 1 f1"),
            format!("PFADD sketch:{n} a b c"),
            // One write, so that the history stays small.
            "MULTI".to_owned(),
            each(n, &format!("XADD stream:{n} #-0 f @;")),
            format!("XGROUP CREATE stream:{n} group 0; EXEC"),
            format!("XREADGROUP GROUP group reader COUNT 1 STREAMS stream:{n} >"),
            // It leaves a receipt.
            format!("BLPOP list:{n} 0"),
        ];
        for line in lines.iter().flat_map(|lines| lines.split_terminator(';')) {
            ask::<Value>(&mut client, line.trim()).await?;
        }
    }
    let mut client = node.client().await?;
    client.set("former:string", "first").await?;
    ask::<()>(&mut client, &format!("RPUSH former:list {}", each(60, "@"))).await?;
    // An undo is of a whole second.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    let moment = moment(&mut client).await?;
    client.set("former:string", "second").await?;
    ask::<()>(&mut client, "DEL former:list").await?;
    Ok(moment)
}

/// Checks the present values through this node.
pub(super) async fn check(node: &Node) -> Result<()> {
    for (database, n) in SIZES {
        let mut client = client_in(&node.addr(), database).await?;
        for (line, expected) in [
            (format!("GET string:{n}"), n.to_string()),
            (format!("LRANGE list:{n} 0 -1"), each(n, "@")),
            (format!("SORT set:{n} ALPHA"), each(n, "@")),
            (format!("ZRANGE zset:{n} 0 -1 WITHSCORES"), each(n, "@ #.5")),
            (format!("PEXPIRETIME zset:{n}"), EXPIRY_MS.to_string()),
            (format!("HMGET hash:{n} {}", each(n, "f#")), each(n, "@")),
            (format!("HPEXPIRETIME hash:{n} FIELDS 2 f1 f2"), format!("{EXPIRY_MS} -1")),
            (format!("PFCOUNT sketch:{n}"), "3".to_owned()),
            (format!("XRANGE stream:{n} - +"), each(n, "#-0 f @")),
            (format!("XPENDING stream:{n} group"), "1 1-0 1-0 reader 1".to_owned()),
            ("EXISTS former:list".to_owned(), "0".to_owned()),
        ] {
            expect(&mut client, &line, &expected).await?;
        }
    }
    expect(&mut node.client().await?, "GET former:string", "second").await
}

/// Brings the former values back, and checks them.
pub(super) async fn check_history(node: &Node, moment: &str) -> Result<()> {
    let undo = ["restore", "--prefix", "former:", "--yes", "--at", moment];
    caskctl(Command::new(binary("caskctl")?), Path::new("."), &node.addr(), &undo).await?;
    let mut client = node.client().await?;
    expect(&mut client, "GET former:string", "first").await?;
    expect(&mut client, "LRANGE former:list 0 -1", &each(60, "@")).await
}

/// Returns [`OPEN`] as a release writes it. From 20c9f0b0 on, one share is so large that it gets a slot.
fn open_lists(release: &str) -> [(&'static str, String); 2] {
    let [(one, small), (other, large)] = OPEN;
    [(one, small.to_owned()), (other, large.repeat(if is_since(release, FIFTH) { 120 } else { 1 }))]
}

pub(super) async fn run_transaction(release: &str, node: &Node) -> Result<()> {
    let mut transaction = redis::pipe();
    for (key, element) in open_lists(release) {
        transaction.atomic().rpush(key, element);
    }
    node.client().await?.pipeline(&transaction).await
}

pub(super) async fn check_transaction(release: &str, node: &Node) -> Result<()> {
    for (key, element) in open_lists(release) {
        expect(&mut node.client().await?, &format!("LRANGE {key} 0 -1"), &element).await?;
    }
    Ok(())
}

/// Runs commands that need all nodes, in a database of their own.
pub(super) async fn use_and_flush(node: &Node) -> Result<()> {
    let mut client = client_in(&node.addr(), 5).await?;
    for (line, expected) in [
        (&format!("MSET {}", each(20, "k# #"))[..], "OK"),
        (&format!("RPUSH from {}", each(60, "@")), "60"),
        ("EVAL return(redis.call('RENAME','from','to')) 0", "OK"),
        ("KEYS t*", "to"),
        ("FLUSHDB", "OK"),
        ("DBSIZE", "0"),
    ] {
        expect(&mut client, line, expected).await?;
    }
    Ok(())
}

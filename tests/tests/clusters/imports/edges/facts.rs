//! Reads tens of thousands of keys by pipelines, for a comparison.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::{Wire, Words, encoded};

use super::super::LIMIT;
use super::cases::words;

/// Databases that the forms use.
const DATABASES: u8 = 3;
/// Commands that are sent before their replies are read.
const PIPELINE_LEN: usize = 500;
/// Latest expiry that a command can give to a field of a node. Valkey accepts later ones.
const FIELD_EXPIRY_MS_MAX: i64 = (1 << 46) - 1;
/// The parts of XINFO STREAM FULL that all servers have, and that do not depend on the time.
const OF_STREAMS: &str = "last-generated-id entries groups name last-delivered-id pending consumers";
/// Further parts since Redis 7.0.
const OF_NEWER_STREAMS: &str = "max-deleted-entry-id entries-added entries-read";

/// The content of a key, and its expiry in milliseconds since 1970; negative: none.
#[derive(Debug)]
pub(super) struct Fact {
    content: Vec<Reply>,
    expiry_ms: i64,
}

/// The facts by database and key.
pub(super) type Facts = BTreeMap<(u8, Vec<u8>), Fact>;

/// The facts that a source can report.
#[derive(Clone, Copy)]
pub(super) struct Abilities {
    /// Redis 6.2 has neither PEXPIRETIME nor the counters of streams.
    pub(super) is_redis_6: bool,
    pub(super) expires_fields: bool,
}

impl Abilities {
    pub(super) fn are_equal(self, one: Option<&Fact>, other: Option<&Fact>) -> bool {
        let Some((one, other)) = one.zip(other) else { return one.is_none() && other.is_none() };
        // The file of Redis 6.2 has the time to live of a RESTORE, which counts from the import.
        let slack_ms = if self.is_redis_6 { LIMIT.as_millis() as u64 } else { 0 };
        one.content == other.content && one.expiry_ms.abs_diff(other.expiry_ms) <= slack_ms
    }
}

/// Sends commands, and returns their replies.
pub(super) fn ask_all(wire: &mut Wire, commands: &[Words]) -> Result<Vec<Reply>> {
    let mut replies = Vec::new();
    for pipeline in commands.chunks(PIPELINE_LEN) {
        wire.send(&Vec::from_iter(pipeline.iter().flat_map(encoded)))?;
        for command in pipeline {
            replies.push(wire.read().with_context(|| encoded(command).escape_ascii().to_string())?);
        }
    }
    Ok(replies)
}

/// Returns the bytes of a text, and none for another reply.
pub(super) fn text(reply: &Reply) -> &[u8] {
    if let Reply::Bulk(text) | Reply::Status(text) = reply { text } else { &[] }
}

pub(super) fn elements(reply: &Reply) -> &[Reply] {
    reply.elements().unwrap_or_default()
}

fn many(replies: impl IntoIterator<Item = Reply>) -> Reply {
    Reply::Many(b'*', replies.into_iter().collect())
}

/// Returns the comparable parts of the description of a stream, a group or a consumer.
fn of_stream(description: &Reply, abilities: Abilities) -> Reply {
    let newer = if abilities.is_redis_6 { "" } else { OF_NEWER_STREAMS };
    let part = |name: &str| {
        let [_, part] =
            elements(description).as_chunks().0.iter().find(|[it, _]| text(it) == name.as_bytes())?;
        // The time of a delivery stands before the number of the deliveries.
        let without_time = |pending: &Reply| {
            let mut parts = elements(pending).to_vec();
            parts.remove(parts.len() - 2);
            many(parts)
        };
        Some(match name {
            "groups" | "consumers" => many(elements(part).iter().map(|one| of_stream(one, abilities))),
            "pending" => many(elements(part).iter().map(without_time)),
            _ => part.clone(),
        })
    };
    many(OF_STREAMS.split(' ').chain(newer.split(' ')).filter_map(part))
}

/// Returns a reply in a form that is the same for all servers.
fn comparable(command: &[u8], reply: Reply, abilities: Abilities) -> Reply {
    let pairs = || elements(&reply).as_chunks::<2>().0.iter();
    let sorted = |mut replies: Vec<Reply>| {
        replies.sort();
        many(replies)
    };
    // A node has one zero, as the small sorted sets of a server have.
    let score = |score: &Reply| {
        let score = String::from_utf8_lossy(text(score)).parse::<f64>().map(|score| score + 0.0);
        Reply::Bulk(format!("{score:?}").into())
    };
    let capped = |time: &Reply| time.clone().min(Reply::Integer(FIELD_EXPIRY_MS_MAX));
    match command {
        b"SMEMBERS" => sorted(elements(&reply).to_vec()),
        b"HGETALL" => sorted(pairs().map(|pair| many(pair.clone())).collect()),
        b"ZRANGE" => many(pairs().flat_map(|[member, it]| [member.clone(), score(it)])),
        b"HPEXPIRETIME" => many(elements(&reply).iter().map(capped)),
        b"XINFO" => of_stream(&reply, abilities),
        _ => reply,
    }
}

/// Returns the commands that read a key, which stands at the `*`; none for a type that no node holds.
fn questions(kind: &[u8], abilities: Abilities) -> &'static [&'static str] {
    match kind {
        b"string" => &["GET *"],
        b"list" => &["LRANGE * 0 -1"],
        b"set" => &["SMEMBERS *"],
        b"zset" => &["ZRANGE * 0 -1 WITHSCORES"],
        b"hash" if abilities.expires_fields => &["HGETALL *", "HPEXPIRETIME * FIELDS 5 a b c nx px"],
        b"hash" => &["HGETALL *"],
        b"stream" => &["XINFO STREAM * FULL COUNT 0"],
        _ => &[],
    }
}

fn about(question: &str, key: &[u8]) -> Words {
    words(question).into_iter().map(|word| if word == b"*" { key.to_vec() } else { word }).collect()
}

/// Returns the facts about the keys that `wants` selects.
pub(super) fn read(addr: &str, abilities: Abilities, wants: impl Fn(u8, &[u8]) -> bool) -> Result<Facts> {
    let mut wire = Wire::connect(addr)?;
    let mut facts = Facts::new();
    for database in 0..DATABASES {
        wire.ask(&["SELECT", &database.to_string()])?;
        let names = wire.ask(&["KEYS", "*"])?;
        let keys = Vec::from_iter(elements(&names).iter().map(text).filter(|key| wants(database, key)));
        let kinds = ask_all(&mut wire, &Vec::from_iter(keys.iter().map(|key| about("TYPE *", key))))?;
        let plans = Vec::from_iter(
            keys.iter().zip(&kinds).map(|(key, kind)| (key, questions(text(kind), abilities))),
        );
        let expiry = if abilities.is_redis_6 { "PTTL *" } else { "PEXPIRETIME *" };
        let origin_ms = if abilities.is_redis_6 { UNIX_EPOCH.elapsed()?.as_millis() as i64 } else { 0 };
        let commands =
            plans.iter().flat_map(|(key, plan)| [&expiry].into_iter().chain(*plan).map(|it| about(it, key)));
        let commands = Vec::from_iter(commands);
        let mut replies = commands.iter().zip(ask_all(&mut wire, &commands)?);
        for (key, plan) in plans {
            let expiry_ms = match replies.next() {
                Some((_, Reply::Integer(time_ms @ 0..))) => time_ms.saturating_add(origin_ms),
                _ => -1,
            };
            let mut content = Vec::new();
            for (command, reply) in replies.by_ref().take(plan.len()) {
                ensure!(reply.error().is_none(), "{reply:?} about {} at {addr}", key.escape_ascii());
                content.push(comparable(&command[0], reply, abilities));
            }
            if !content.is_empty() {
                facts.insert((database, key.to_vec()), Fact { content, expiry_ms });
            }
        }
    }
    Ok(facts)
}

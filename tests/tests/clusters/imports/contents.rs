//! The keys of all types and databases of a server, read by ordinary commands, for comparisons.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context as _, Result, ensure};
use redis::{FromRedisValue, Value, cmd, from_redis_value};

use super::Server;

/// Databases that the tests use.
const DATABASES: u16 = 16;

/// The facts about each key, by database and name.
pub(super) type Contents = BTreeMap<(u16, Vec<u8>), Vec<String>>;

/// Unit of compared expiries in milliseconds: one that travels as a time to live changes a little.
const ROUGH_MS: i64 = 1_000_000;
/// Latest expiry that a command can give to a field of a node. Valkey accepts later ones.
const FIELD_EXPIRY_MS_MAX: i64 = (1 << 46) - 1;
/// Milliseconds by which an expiry may differ from that of Redis 6.2, which replicates times to live.
const RELATIVE_OFF_MS: i64 = 1100;
/// Stands for the counters of a stream that Redis 6.2 lacks, and agrees with every fact.
const NOT_COUNTED: &str = "not counted";

fn rounded(time_ms: i64, unit_ms: i64) -> String {
    format!("expiry {}", time_ms.saturating_add(unit_ms / 2) / unit_ms)
}

fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

impl Server {
    /// Sends a command on a key.
    async fn about<T: FromRedisValue>(&mut self, names: &str, key: &[u8], rest: &[&[u8]]) -> Result<T> {
        let names: Vec<&str> = names.split(' ').collect();
        let answer = self.client.ask(redis::Cmd::new().arg(&names).arg(key).arg(rest)).await;
        answer.with_context(|| format!("{names:?} {} at {}", text(key), self.addr))
    }

    async fn of_stream(&mut self, key: &[u8], is_old: bool) -> Result<Vec<String>> {
        let chosen = |facts: &HashMap<String, Value>, names: &str| {
            format!("{:?}", names.split(' ').map(|name| facts.get(name)).collect::<Vec<_>>())
        };
        let counters = |facts: &HashMap<String, Value>, names: &str| match is_old {
            true => NOT_COUNTED.to_owned(),
            false => chosen(facts, names),
        };
        let entries: Vec<Value> = self.about("XRANGE", key, &[b"-", b"+"]).await?;
        let mut facts: Vec<String> = entries.iter().map(|entry| format!("{entry:?}")).collect();
        let stream = self.about("XINFO STREAM", key, &[]).await?;
        facts.push(chosen(&stream, "last-generated-id"));
        facts.push(counters(&stream, "max-deleted-entry-id entries-added"));
        for group in self.about::<Vec<Value>>("XINFO GROUPS", key, &[]).await? {
            let group: HashMap<String, Value> = from_redis_value(group)?;
            facts.push(chosen(&group, "name consumers pending last-delivered-id"));
            facts.push(counters(&group, "entries-read"));
            let name: Vec<u8> = from_redis_value(group["name"].clone())?;
            for entry in self.about::<Vec<Value>>("XPENDING", key, &[&name, b"-", b"+", b"100000"]).await? {
                let (id, consumer, _, deliveries): (String, Vec<u8>, i64, i64) = from_redis_value(entry)?;
                facts.push(format!("{id} {} {deliveries}", text(&consumer)));
            }
        }
        Ok(facts)
    }

    async fn of_hash(&mut self, key: &[u8], unit_ms: i64) -> Result<Vec<String>> {
        let fields: BTreeMap<Vec<u8>, Vec<u8>> = self.about("HGETALL", key, &[]).await?;
        let mut question = cmd("HPEXPIRETIME");
        question.arg(key).arg("FIELDS").arg(fields.len()).arg(fields.keys().collect::<Vec<_>>());
        // Redis 7.0 lacks the command.
        let times_ms: Vec<i64> = match self.ask::<Vec<Value>>("COMMAND INFO HPEXPIRETIME").await?[..] {
            [Value::Nil] => vec![-1; fields.len()],
            _ => self.client.ask(&question).await.context("HPEXPIRETIME")?,
        };
        let fact = |((name, value), time_ms): ((&Vec<u8>, &Vec<u8>), i64)| {
            format!("{} {} {}", text(name), text(value), rounded(time_ms.min(FIELD_EXPIRY_MS_MAX), unit_ms))
        };
        Ok(fields.iter().zip(times_ms).map(fact).collect())
    }

    /// Returns the reply of PEXPIRETIME without that command, which Redis 6.2 lacks.
    pub(super) async fn expiry_by_ttl_ms(&mut self, key: &[u8]) -> Result<i64> {
        let questions = redis::pipe().cmd("TIME").cmd("PTTL").arg(key).cmd("TIME").to_owned();
        let in_ms = |(seconds, micros): (i64, i64)| seconds * 1000 + micros / 1000;
        loop {
            let (before, left_ms, after) = self.client.pipeline::<(_, i64, _)>(&questions).await?;
            if left_ms < 0 {
                return Ok(left_ms);
            } else if in_ms(before) == in_ms(after) {
                return Ok(left_ms.saturating_add(in_ms(before)));
            }
        }
    }

    async fn of_key(&mut self, key: &[u8], unit_ms: i64, is_old: bool) -> Result<Vec<String>> {
        let texts = |all: Vec<Vec<u8>>| all.iter().map(|one| text(one)).collect::<Vec<_>>();
        let kind: String = self.about("TYPE", key, &[]).await?;
        let mut facts = match kind.as_str() {
            "string" => vec![text(&self.about::<Vec<u8>>("GET", key, &[]).await?)],
            "list" => texts(self.about("LRANGE", key, &[b"0", b"-1"]).await?),
            "set" => {
                let mut members = texts(self.about("SMEMBERS", key, &[]).await?);
                members.sort();
                members
            }
            "zset" => {
                let all: Vec<(Vec<u8>, f64)> =
                    self.about("ZRANGE", key, &[b"0", b"-1", b"WITHSCORES"]).await?;
                all.iter().map(|(member, score)| format!("{} {score:?}", text(member))).collect()
            }
            "hash" => self.of_hash(key, unit_ms).await?,
            "stream" => self.of_stream(key, is_old).await?,
            _ => Vec::new(),
        };
        let expiry_ms = match is_old {
            true => self.expiry_by_ttl_ms(key).await?,
            false => self.about("PEXPIRETIME", key, &[]).await?,
        };
        let mut expiry = rounded(expiry_ms, unit_ms);
        if is_old && expiry_ms > 0 {
            expiry.push_str(&format!(" within {}", RELATIVE_OFF_MS / unit_ms + 1));
        }
        facts.extend([kind, expiry]);
        Ok(facts)
    }

    pub(super) async fn contents(&self) -> Result<Contents> {
        self.contents_by(ROUGH_MS).await
    }

    /// Returns the keys of all databases but one, which may change meanwhile.
    pub(super) async fn contents_beside(&self, changing: u16) -> Result<Contents> {
        self.contents_of((0..DATABASES).filter(|database| *database != changing), ROUGH_MS).await
    }

    async fn contents_by(&self, unit_ms: i64) -> Result<Contents> {
        self.contents_of(0..DATABASES, unit_ms).await
    }

    async fn contents_of(&self, databases: impl Iterator<Item = u16>, unit_ms: i64) -> Result<Contents> {
        let (mut server, mut contents) = (Self::connect(self.addr.clone()).await?, Contents::new());
        let is_old = server.ask::<Vec<Value>>("COMMAND INFO PEXPIRETIME").await? == [Value::Nil];
        for database in databases {
            server.run(&format!("SELECT {database}")).await?;
            for key in server.ask::<Vec<Vec<u8>>>("KEYS *").await? {
                contents.insert((database, key.clone()), server.of_key(&key, unit_ms, is_old).await?);
            }
        }
        Ok(contents)
    }

    /// Checks that the server has exactly these keys.
    pub(super) async fn equals(&self, expected: &Contents, after: &str) -> Result<()> {
        compare(&self.contents().await?, expected, after)
    }

    /// Checks that both servers have the same keys, and the same expiries to the millisecond; with Redis 6.2,
    /// within [`RELATIVE_OFF_MS`].
    pub(super) async fn mirrors(&self, other: &Self) -> Result<()> {
        compare(&self.contents_by(1).await?, &other.contents_by(1).await?, "following")
    }

    /// Checks that the server has the keys of a replica of Redis 6.2, with the expiries of its primary: those
    /// of the replica are late by its lag.
    pub(super) async fn mirrors_replica(&self, replica: &Self, primary: &Self) -> Result<()> {
        let mut expected = replica.contents_by(1).await?;
        for (key, mut facts) in primary.contents_by(1).await? {
            if let Some(copied) = expected.get_mut(&key) {
                copied.pop();
                copied.extend(facts.pop());
            }
        }
        compare(&self.contents_by(1).await?, &expected, "following")
    }
}

/// Returns the time of an expiry among the facts, and by how much it may differ.
fn expiry_in(fact: &str) -> Option<(i64, u64)> {
    let expiry = fact.strip_prefix("expiry ")?;
    let (time, off) = expiry.split_once(" within ").unwrap_or((expiry, "0"));
    Some((time.parse().ok()?, off.parse().ok()?))
}

fn agree(one: &str, other: &str) -> bool {
    match expiry_in(one).zip(expiry_in(other)) {
        Some(((one, one_off), (other, other_off))) => one.abs_diff(other) <= one_off.max(other_off),
        None => one == other || one == NOT_COUNTED || other == NOT_COUNTED,
    }
}

fn compare(found: &Contents, expected: &Contents, after: &str) -> Result<()> {
    for key in expected.keys().chain(found.keys()) {
        let [found, expected] = [found, expected].map(|all| all.get(key).map_or(&[][..], Vec::as_slice));
        let at = found.iter().zip(expected).take_while(|(one, other)| agree(one, other)).count();
        ensure!(
            at == found.len().max(expected.len()),
            "after {after}, {} of database {} has {:?} instead of {:?}",
            text(&key.1),
            key.0,
            found.get(at),
            expected.get(at)
        );
    }
    Ok(())
}

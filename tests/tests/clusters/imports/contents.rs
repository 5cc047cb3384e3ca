//! The keys of all types and databases of a server, read by ordinary commands, for comparisons.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context as _, Result, bail};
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

fn rounded(time_ms: i64, unit_ms: i64) -> String {
    format!("expiry {}", (time_ms + unit_ms / 2) / unit_ms)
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

    async fn of_stream(&mut self, key: &[u8]) -> Result<Vec<String>> {
        let chosen = |facts: &HashMap<String, Value>, names: &str| {
            format!("{:?}", names.split(' ').map(|name| facts.get(name)).collect::<Vec<_>>())
        };
        let entries: Vec<Value> = self.about("XRANGE", key, &[b"-", b"+"]).await?;
        let mut facts: Vec<String> = entries.iter().map(|entry| format!("{entry:?}")).collect();
        let past = "last-generated-id max-deleted-entry-id entries-added";
        facts.push(chosen(&self.about("XINFO STREAM", key, &[]).await?, past));
        for group in self.about::<Vec<Value>>("XINFO GROUPS", key, &[]).await? {
            let group: HashMap<String, Value> = from_redis_value(group)?;
            facts.push(chosen(&group, "name consumers pending last-delivered-id entries-read"));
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

    async fn of_key(&mut self, key: &[u8], unit_ms: i64) -> Result<Vec<String>> {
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
            "stream" => self.of_stream(key).await?,
            _ => Vec::new(),
        };
        facts.extend([kind, rounded(self.about("PEXPIRETIME", key, &[]).await?, unit_ms)]);
        Ok(facts)
    }

    pub(super) async fn contents(&self) -> Result<Contents> {
        self.contents_by(ROUGH_MS).await
    }

    async fn contents_by(&self, unit_ms: i64) -> Result<Contents> {
        let (mut server, mut contents) = (Self::connect(self.addr.clone()).await?, Contents::new());
        for database in 0..DATABASES {
            server.run(&format!("SELECT {database}")).await?;
            for key in server.ask::<Vec<Vec<u8>>>("KEYS *").await? {
                contents.insert((database, key.clone()), server.of_key(&key, unit_ms).await?);
            }
        }
        Ok(contents)
    }

    /// Checks that the server has exactly these keys.
    pub(super) async fn equals(&self, expected: &Contents, after: &str) -> Result<()> {
        compare(&self.contents().await?, expected, after)
    }

    /// Checks that both servers have the same keys, and the same expiries to the millisecond.
    pub(super) async fn mirrors(&self, other: &Self) -> Result<()> {
        compare(&self.contents_by(1).await?, &other.contents_by(1).await?, "following")
    }
}

fn compare(found: &Contents, expected: &Contents, after: &str) -> Result<()> {
    let Some(key) = expected.keys().chain(found.keys()).find(|key| expected.get(*key) != found.get(*key))
    else {
        return Ok(());
    };
    let [found, expected] = [found, expected].map(|all| all.get(key).cloned().unwrap_or_default());
    let at = found.iter().zip(&expected).take_while(|(one, other)| one == other).count();
    let (database, name) = (key.0, text(&key.1));
    bail!(
        "after {after}, {name} of database {database} has {:?} instead of {:?}",
        found.get(at),
        expected.get(at)
    )
}

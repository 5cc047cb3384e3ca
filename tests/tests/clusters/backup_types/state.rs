//! Random changes of one key of each type, and the keys as clients read them.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::{Client, eventually};
use rand::RngExt;
use rand::rngs::StdRng;
use redis::{Cmd, FromRedisValue, Value, cmd};

use super::WAIT_MAX;

pub(super) const DATABASES: [u16; 2] = [0, 3];
/// A time that no test reaches, in milliseconds since 1970.
const FAR_MS: u64 = 4_000_000_000_000;

/// Sends a command whose arguments have spaces between them.
pub(crate) async fn ask<T: FromRedisValue>(client: &mut Client, line: &str) -> Result<T> {
    let command = Cmd::new().arg(Vec::from_iter(line.split(' '))).clone();
    client.ask(&command).await.with_context(|| line.to_owned())
}

pub(crate) async fn client_in(addr: &str, database: u16) -> Result<Client> {
    let mut client = Client::connect(addr).await?;
    when_offered(&mut client, cmd("SELECT").arg(database)).await?;
    Ok(client)
}

/// Sends a command, again while a new cluster does not use the protocol that it needs.
pub(super) async fn when_offered(client: &mut Client, command: &Cmd) -> Result<()> {
    eventually("the command is offered", WAIT_MAX, async || Ok(client.ask(command).await?)).await
}

/// Sends this many random commands to each database, after some that make its keys exist.
pub(crate) async fn change(addr: &str, rng: &mut StdRng, commands: usize) -> Result<()> {
    for database in DATABASES {
        let mut client = client_in(addr, database).await?;
        when_offered(&mut client, cmd("SADD").arg("small").arg(database)).await?;
        if !ask::<bool>(&mut client, "EXISTS stream").await? {
            ask::<()>(&mut client, "XGROUP CREATE stream group 0 MKSTREAM").await?;
        }
        let mut lines = Vec::new();
        for index in 0..commands {
            let (name, number) = (rng.random_range(0..200), rng.random_range(0..1_000_000));
            lines.push(match if index < 8 { index } else { rng.random_range(0..13) } {
                0 => format!("SET text {number}"),
                1 | 8 => format!("RPUSH list first-{number} second-{number} third-{number}"),
                2 => format!("SADD set member-{name} member-{number}"),
                3 => format!("ZADD zset {number} member-{name} 0.5 member-{number}"),
                4 => format!("HSET hash field-{name} {number} field-{number} {name}"),
                5 => format!("HPEXPIREAT hash {} FIELDS 1 field-{name}", FAR_MS + number),
                6 => format!("XADD stream * name {name} number {number}"),
                7 => format!("PEXPIREAT zset {}", FAR_MS + number),
                9 => "LPOP list".to_owned(),
                10 => format!("SREM set member-{name}"),
                11 => format!("HDEL hash field-{name}"),
                _ => format!("XREADGROUP GROUP group reader-{} COUNT 1 STREAMS stream >", name % 3),
            });
        }
        let mut pipeline = redis::pipe();
        for line in &lines {
            pipeline.add_command(Cmd::new().arg(Vec::from_iter(line.split(' '))).clone());
        }
        client.pipeline::<()>(&pipeline).await?;
    }
    Ok(())
}

/// The content of each key with its expiries, by database and name.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct State(pub(super) BTreeMap<(u16, String), Vec<Value>>);

impl State {
    pub(crate) async fn read(addr: &str) -> Result<Self> {
        let mut keys = BTreeMap::new();
        for database in [0, 3, 7] {
            let mut client = client_in(addr, database).await?;
            for key in ask::<Vec<String>>(&mut client, "KEYS *").await? {
                keys.insert((database, key.clone()), content(&mut client, &key).await?);
            }
        }
        Ok(Self(keys))
    }

    /// Returns the keys that one of the two lacks, or has with another content.
    pub(super) fn differences<'a>(&'a self, other: &'a Self) -> Vec<&'a (u16, String)> {
        let all = self.0.keys().chain(other.0.keys().filter(|key| !self.0.contains_key(key)));
        all.filter(|key| self.0.get(key) != other.0.get(key)).collect()
    }
}

async fn content(client: &mut Client, key: &str) -> Result<Vec<Value>> {
    let mut lines = vec![format!("PEXPIRETIME {key}")];
    match &ask::<String>(client, &format!("TYPE {key}")).await?[..] {
        "string" => lines.push(format!("GET {key}")),
        "list" => lines.push(format!("LRANGE {key} 0 -1")),
        "set" => lines.push(format!("SORT {key} ALPHA")),
        "zset" => lines.push(format!("ZRANGE {key} 0 -1 WITHSCORES")),
        "hash" => {
            let mut fields: Vec<String> = ask(client, &format!("HKEYS {key}")).await?;
            fields.sort_unstable();
            lines.push(format!("ECHO {}", fields.join(",")));
            lines.push(format!("HMGET {key} {}", fields.join(" ")));
            lines.push(format!("HPEXPIRETIME {key} FIELDS {} {}", fields.len(), fields.join(" ")));
        }
        "stream" => lines.push(format!("XINFO STREAM {key} FULL COUNT 0")),
        other => bail!("{key} is of type {other}"),
    }
    let mut answers = Vec::new();
    for line in lines {
        answers.push(ask(client, &line).await?);
    }
    Ok(answers)
}

pub(crate) async fn ensure_state(addr: &str, expected: &State) -> Result<()> {
    let found = State::read(addr).await?;
    ensure!(found == *expected, "these keys differ: {:?}", found.differences(expected));
    Ok(())
}

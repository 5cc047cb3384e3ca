//! The sample keys of a playground: a queue, a ranking, sessions that expire, and strings with a history.
//!
//! Only absent keys are written, and every write is conditional: no value of a user is replaced.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use redis::{Cmd, Value};

use super::ask::{CHECK_EVERY, START_MAX, ask_all, connect};
use crate::client::Client;

/// A key with several former values.
pub(super) const WITH_HISTORY: &str = "user:1001";
/// Commands on the samples, for the prompt.
pub(super) const EXAMPLES: [&str; 7] = [
    "ZREVRANGE leaderboard 0 2 WITHSCORES",
    "ZINCRBY leaderboard 500 Ada",
    "LPOP queue:emails",
    "HGETALL session:ada",
    "TTL session:ada",
    "key history user:1001",
    "status",
];
/// Script that runs a command on a key if that is absent. The first argument is its time to live; 0: none.
const CREATE: &str = "if redis.call('EXISTS', KEYS[1]) == 1 then return end \
                      redis.call(ARGV[2], KEYS[1], unpack(ARGV, 3)) \
                      if ARGV[1] ~= '0' then redis.call('EXPIRE', KEYS[1], ARGV[1]) end";
/// Time limit of one attempt to write the samples.
const ATTEMPT_MAX: Duration = Duration::from_secs(15);
const PEOPLE: [&str; 8] = ["Ada", "Alan", "Barbara", "Edsger", "Grace", "Leslie", "Nancy", "Tony"];

/// A string and its past.
struct Sample {
    key: String,
    /// The values, oldest first.
    values: Vec<Vec<u8>>,
}

impl Sample {
    fn new<V: AsRef<[u8]>>(key: &str, values: &[V]) -> Self {
        let values = values.iter().map(|value| value.as_ref().to_vec()).collect();
        Self { key: key.to_owned(), values }
    }

    /// Returns the write of the value at this place, on the condition that the key has the value before it.
    fn write(&self, step: usize) -> Option<Cmd> {
        let mut command = redis::cmd("SET");
        command.arg(&self.key).arg(self.values.get(step)?.as_slice());
        match step.checked_sub(1) {
            None => command.arg("NX"),
            Some(former) => command.arg("IFEQ").arg(self.values.get(former)?.as_slice()),
        };
        Some(command)
    }
}

fn all() -> Vec<Sample> {
    let mut samples = vec![
        Sample::new("welcome", &["Every node serves every key. Kill one, and read this again."]),
        Sample::new("welcome:ja", &["ようこそ"]),
        Sample::new("config:theme", &["light", "solarized", "dark"]),
        Sample::new("stock:teapot", &["12", "11", "9", "8"]),
        Sample::new("image:dot.gif", &[b"GIF89a\x01\0\x01\0\0\0\0,\0\0\0\0\x01\0\x01\0\0\x02\x02D\x01\0;"]),
    ];
    for (name, id) in PEOPLE.into_iter().zip(1001_u32..) {
        let user = |(plan, logins)| format!(r#"{{"name":"{name}","plan":"{plan}","logins":{logins}}}"#);
        samples.push(Sample::new(&format!("user:{id}"), &[("free", 1), ("free", 2), ("pro", 3)].map(user)));
    }
    samples
}

/// Returns the commands that create the collections, each unless its key exists.
fn collections() -> Vec<Cmd> {
    let create = |key: &str, expiry_s: u32, command: &str| -> Cmd {
        redis::cmd("EVAL").arg(CREATE).arg(1).arg(key).arg(expiry_s).arg(command).to_owned()
    };
    let mut ranking: Cmd = create("leaderboard", 0, "ZADD");
    let mut queue: Cmd = create("queue:emails", 0, "RPUSH");
    let mut commands: Vec<Cmd> = Vec::new();
    for (name, number) in PEOPLE.into_iter().zip(1_u32..) {
        let login: String = name.to_lowercase();
        ranking.arg(1000 + number * 370 % 900).arg(name);
        queue.arg(format!(r#"{{"to":"{login}@example.com","template":"welcome"}}"#));
        let mut session: Cmd = create(&format!("session:{login}"), number * 3600, "HSET");
        session.arg("user").arg(format!("user:{}", 1000 + number)).arg("cart_items").arg(number % 3);
        commands.push(session);
    }
    commands.extend([ranking, queue]);
    commands
}

/// Writes the samples whose keys are absent, through the node at `addr`.
pub(super) async fn write(addr: &str) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_MAX;
    // Kept over the attempts: a later one must continue the keys that an earlier one began.
    let mut absent = None;
    loop {
        let attempt = tokio::time::timeout(ATTEMPT_MAX, attempt(addr, &mut absent)).await;
        match attempt.context("the node did not answer").flatten() {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(CHECK_EVERY).await,
            outcome => return outcome.context("cannot write the sample keys; --no-dashboard starts without"),
        }
    }
}

async fn attempt(addr: &str, absent: &mut Option<Vec<Sample>>) -> anyhow::Result<()> {
    let mut client = connect(addr).await?;
    let samples = match absent {
        Some(samples) => samples,
        None => absent.insert(find_absent(&mut client).await?),
    };
    // One pipeline for each step: writes of a key that arrive together become one record of its history.
    for step in 0..samples.iter().map(|sample| sample.values.len()).max().unwrap_or_default() {
        let writes = samples.iter().filter_map(|sample| sample.write(step));
        Value::Array(ask_all(&mut client, writes).await?).extract_error()?;
    }
    Value::Array(ask_all(&mut client, collections().into_iter()).await?).extract_error()?;
    Ok(())
}

async fn find_absent(client: &mut Client) -> anyhow::Result<Vec<Sample>> {
    let samples = all();
    let answers = ask_all(client, samples.iter().map(|sample| Cmd::exists(&sample.key))).await?;
    let exist: Vec<bool> = redis::from_redis_value(Value::Array(answers).extract_error()?)?;
    Ok(samples.into_iter().zip(exist).filter(|(_, exists)| !exists).map(|(sample, _)| sample).collect())
}

//! Reads one key: its place from the ring, its value and its history from the primary.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use caskade_api::{KeyHistory, RingView, Status};
use caskade_client::slots;
use redis::aio::MultiplexedConnection;
use redis::{RedisResult, cmd, pipe};

use super::members::Members;
use super::{elements, words};
use crate::browser::SLOTS;
use crate::details::{KeyCopy, KeyView, VALUE_BYTES_MAX};
use crate::login::Login;

/// Interval at which the history of an unchanged key is read again: the primary searches its files for it.
const HISTORY_PAUSE: Duration = Duration::from_secs(10);
/// The same interval for a key whose value has changed.
const CHANGED_PAUSE: Duration = Duration::from_secs(2);

/// The history that was read last.
pub(super) struct LastHistory {
    key: String,
    /// The value that the key had then.
    value: Vec<u8>,
    read_at: Instant,
    history: Result<Option<KeyHistory>, String>,
}

impl LastHistory {
    /// Returns the reason why it could not be read.
    pub(super) fn error(&self) -> Option<&String> {
        self.history.as_ref().err()
    }
}

/// Reads a key. The value is not read beyond [`VALUE_BYTES_MAX`] bytes.
///
/// # Errors
/// The node that answers, or the primary, rejects a command.
pub(super) async fn read(
    key: &str,
    asked: &MultiplexedConnection,
    (status, ring): (&Status, &RingView),
    (members, last): (&mut Members, &mut Option<LastHistory>),
    login: &Login,
) -> Result<KeyView, String> {
    let slot: RedisResult<u16> = slots::ask(&mut asked.clone(), ("KEYSLOT", key)).await;
    let slot = slot.map_err(|error| words(&error))?;
    let place = usize::from(slot) * ring.partitions.len() / usize::from(SLOTS);
    let partition = ring.partitions.get(place).ok_or("the node named no partitions yet")?;
    let copy = |(at, replica): (usize, &(usize, String))| {
        let node = ring.shares.get(replica.0)?.id.clone();
        let member = status.members.iter().find(|member| member.id == node);
        let addr = member.map(|member| member.client_addr.clone()).unwrap_or_default();
        let role = if at == 0 && replica.1 == "in-sync" {
            "primary"
        } else {
            caskade_client::ring::role_name(partition, replica)
        };
        Some(KeyCopy { node, addr, role: role.to_owned() })
    };
    let copies: Vec<KeyCopy> = partition.replicas.iter().enumerate().filter_map(copy).collect();
    // Nodes that redirect answer only for their own partitions.
    let primary = copies.first().filter(|copy| copy.role == "primary" && !copy.addr.is_empty());
    let mut connection = match primary {
        Some(primary) => members.connection(&primary.addr, login).await?,
        None => asked.clone(),
    };
    let answer = read_value(key, &mut connection).await;
    let (ttl_ms, length, value) = answer.map_err(|error| {
        primary.iter().for_each(|primary| members.forget(&primary.addr));
        // The commands of the pipeline are all refused for one reason.
        let refusal = error.clone().into_server_errors().and_then(|all| Some(all.first()?.1.clone()));
        words(&refusal.map_or(error, Into::into))
    })?;
    let is_fresh = |last: &LastHistory| {
        let pause = if last.value == value { HISTORY_PAUSE } else { CHANGED_PAUSE };
        last.key == key && last.read_at.elapsed() < pause
    };
    if !last.as_ref().is_some_and(is_fresh) {
        let history = read_history(key, &mut connection).await;
        *last =
            Some(LastHistory { key: key.to_owned(), value: value.clone(), read_at: Instant::now(), history });
    }
    let history = last.as_ref().and_then(|last| last.history.clone().ok().flatten());
    let (partition, term) = (partition.partition, partition.term);
    Ok(KeyView { key: key.to_owned(), slot, partition, term, copies, ttl_ms, length, value, history })
}

/// Returns the time to live, the length and the start of a value. That of a collection is a text about it.
async fn read_value(key: &str, connection: &mut MultiplexedConnection) -> RedisResult<(i64, u64, Vec<u8>)> {
    let mut reading = pipe();
    reading.cmd("PTTL").arg(key);
    // A user who may not ask for types may still read strings.
    if let Ok(Some(text)) = elements::read(key, connection).await {
        let (ttl_ms,) = reading.query_async(connection).await?;
        return Ok((ttl_ms, text.len() as u64, text.into_bytes()));
    }
    reading.cmd("STRLEN").arg(key).cmd("GETRANGE").arg(key).arg(0).arg(VALUE_BYTES_MAX - 1);
    reading.query_async(connection).await
}

/// Returns the versions of a key; `None` if the node keeps no history.
async fn read_history(
    key: &str,
    connection: &mut MultiplexedConnection,
) -> Result<Option<KeyHistory>, String> {
    const KEEP: &str = "history_keep_s";
    // A user who may not read the settings may still read the history.
    let kept: RedisResult<BTreeMap<String, String>> =
        cmd("CONFIG").arg("GET").arg(KEEP).query_async(connection).await;
    if kept.is_ok_and(|kept| kept.get(KEEP).is_none_or(|seconds| seconds == "0")) {
        return Ok(None);
    }
    let answer: RedisResult<String> = cmd("CASK.HISTORY").arg("KEY").arg(key).query_async(connection).await;
    let history = serde_json::from_slice(answer.map_err(|error| words(&error))?.as_bytes());
    history.map(Some).map_err(|error| format!("the answer is unreadable: {error}"))
}

//! The cluster that receives the records of a source, or is compared with them.
//!
//! A key that the cluster rejects is counted, and the others are written. All times are those of the cluster.

use std::time::Instant;

use anyhow::{Context as _, anyhow};
use caskade_engine::Record;
use caskade_engine::slots::{is_reserved, slot_of};
use redis::cmd;
use tokio::task::block_in_place;

use super::account::{Account, Counted, LONG_VALUE, NAMED_MAX, Why, name_of};
use super::state::State;
use crate::args::ImportArgs;
use crate::client::{Addr, Client, ClientError};
use crate::compare::{Compared, compare, equalities};
use crate::router::{Batch, Router};
use crate::write::{write, write_accepted};

/// Maximum number of records that are written together.
const STEP: usize = 5000;
/// Bytes of records after which they are written.
pub(super) const STEP_BYTES: u64 = 1 << 20;
/// Largest difference between the expiry of a key here and that of an equal one in the source, which has
/// seconds, or the time left by its own clock.
const EXPIRY_OFF_MS: u64 = 5000;
/// Longest value that a node can be set to accept.
pub(super) const VALUE_BYTES_MAX: usize = 64 << 20;
/// Keys of the cluster that one SCAN asks for.
const SCANNED: usize = 1000;

/// The time of the cluster: one reading, and the time that has passed since.
#[derive(Clone, Debug)]
pub(super) struct Clock {
    /// The reading; an error if the user may not ask for it, which matters only for keys with an expiry.
    read_ms: Result<u64, ClientError>,
    since: Instant,
}

impl Clock {
    /// Returns the time of the cluster, in milliseconds since 1970.
    pub(super) fn now_ms(&self) -> anyhow::Result<u64> {
        let read_ms = self.read_ms.clone().context("a time to live needs the TIME of the cluster")?;
        Ok(read_ms + self.since.elapsed().as_millis() as u64)
    }
}

/// Treatment of the keys that only the cluster has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Surplus {
    /// The search ends with the first keys that the report names.
    Sample,
    Count,
    Delete,
}

/// The cluster, and the results so far.
pub(super) struct Import {
    addr: Addr,
    router: Router,
    replace: bool,
    /// Longest key or value in a request to this cluster.
    bytes_max: usize,
    pub(super) clock: Clock,
    pub(super) account: Account,
    pub(super) state: Option<State>,
    /// Result of the comparison; `None`: the records are written.
    pub(super) compared: Option<Compared>,
    pub(super) written: u64,
    /// Number of keys that existed and stayed, or had expired.
    pub(super) left_out: u64,
    /// Those of them that had expired.
    pub(super) expired: Counted,
}

impl Import {
    pub(super) async fn connect(addr: &Addr, args: &ImportArgs) -> anyhow::Result<Self> {
        let mut client = Client::connect(addr).await?;
        // For a user who may not read settings, the usual limit counts.
        let setting = client.ask::<(String, usize)>(cmd("CONFIG").arg("GET").arg("proto-max-bulk-len")).await;
        let clock = Clock { read_ms: client.time_ms().await, since: Instant::now() };
        Ok(Self {
            addr: addr.clone(),
            router: Router::to_primaries(addr).await?,
            replace: args.replace,
            bytes_max: setting.map_or(VALUE_BYTES_MAX, |(_, bytes)| bytes),
            clock,
            account: Account::new(args),
            state: None,
            compared: args.verify.then(Compared::default),
            written: 0,
            left_out: 0,
            expired: Counted::default(),
        })
    }

    /// Returns whether the cluster can hold a key with a value of this length, and counts the key if not.
    pub(super) fn fits(&mut self, key: &[u8], value_len: usize) -> bool {
        let key_bytes_max = self.bytes_max.min(u16::MAX.into());
        let (why, kind) = if key.len() > key_bytes_max {
            (Why::Key, format!("key over {key_bytes_max} bytes"))
        } else if is_reserved(key) {
            (Why::Key, "name that nodes reserve".to_owned())
        } else if value_len > VALUE_BYTES_MAX {
            (Why::Type, LONG_VALUE.to_owned())
        } else if value_len > self.bytes_max {
            (Why::Key, format!("string over max_value_bytes of the cluster ({})", self.bytes_max))
        } else {
            return true;
        };
        self.account.skip(why, &kind, key);
        false
    }

    /// Writes or compares the records that are selected and new.
    pub(super) async fn add(&mut self, found: Vec<Record>) -> anyhow::Result<()> {
        let (mut records, mut earlier, mut names) = (Vec::new(), Vec::new(), Vec::new());
        let now_ms = self.clock.now_ms().unwrap_or(0);
        for record in found {
            let (name, len) = (name_of(&record.key), record.value.as_deref().map_or(0, <[u8]>::len));
            let is_selected = self.account.selects(&record.key);
            if !(is_selected && self.account.is_new(name) && self.fits(&record.key, len)) {
                continue;
            }
            // A key that has expired is not in the source: a value that the cluster has for it is stale.
            if record.is_present(now_ms) {
                self.account.see(name);
                if self.account.done.remove(&name) {
                    earlier.push(record);
                    continue;
                }
                names.push(name);
            } else {
                self.expired.add(&record.key);
            }
            records.push(record);
        }
        records.extend(self.changed(earlier).await);
        if let Some(compared) = &mut self.compared {
            // A key whose end is that near may be gone on one side already.
            let of_these = compare(&mut self.router, &records, EXPIRY_OFF_MS, now_ms + EXPIRY_OFF_MS).await?;
            *compared = std::mem::take(compared).plus(of_these);
            return Ok(());
        }
        let (written, rejected) = write_accepted(&mut self.router, &records, self.replace).await?;
        self.written += written;
        self.left_out += ((records.len() - rejected.len()) as u64).saturating_sub(written);
        for (record, answer) in rejected {
            self.account.skip(Why::Key, &format!("the cluster answered {answer}"), &record.key);
            let name = name_of(&record.key);
            names.retain(|other| *other != name);
        }
        self.state.as_mut().map_or(Ok(()), |state| block_in_place(|| state.note(&names)))
    }

    /// Returns the records of an earlier run that the cluster does not have as they are, and counts the rest.
    async fn changed(&mut self, mut earlier: Vec<Record>) -> Vec<Record> {
        if earlier.is_empty() {
            return earlier;
        }
        // For a user who may not read the keys, all are written again.
        let found = equalities(&mut self.router, &earlier, EXPIRY_OFF_MS).await.unwrap_or_default();
        let (before, mut found) = (earlier.len(), found.into_iter());
        earlier.retain(|_| found.next().flatten() != Some(true));
        self.account.resumed += (before - earlier.len()) as u64;
        earlier
    }

    /// Adds the records that `next` returns, until that is `None`.
    ///
    /// # Errors
    /// Those of `next`; the records before are written.
    pub(super) async fn add_all(
        &mut self,
        mut next: impl FnMut(&mut Account) -> anyhow::Result<Option<Record>>,
    ) -> anyhow::Result<()> {
        loop {
            let (mut records, mut bytes) = (Vec::new(), 0);
            let more = block_in_place(|| {
                while records.len() < STEP && bytes < STEP_BYTES {
                    let Some(record) = next(&mut self.account)? else { return Ok(false) };
                    bytes += record.stored_bytes();
                    records.push(record);
                }
                anyhow::Ok(true)
            });
            self.add(records).await?;
            if !more.map_err(|error| self.ended(&error))? {
                return Ok(());
            }
        }
    }

    /// Returns the error of a source with its meaning for the cluster. The result is text only: a broken
    /// connection must not count as a closed standard output, whose exit code is 0.
    pub(super) fn ended(&self, error: &anyhow::Error) -> anyhow::Error {
        match self.written {
            0 => anyhow!("{error:#}; nothing was written"),
            written => anyhow!("{error:#}; {written} keys are written; repeat the command for the others"),
        }
    }

    /// Returns the selected keys that the cluster has and the source has not.
    pub(super) async fn surplus(&mut self, treatment: Surplus) -> anyhow::Result<Counted> {
        let mut client = Client::connect(&self.addr).await?;
        let (mut surplus, mut cursor) = (Counted::default(), "0".to_owned());
        loop {
            let (next, mut keys): (String, Vec<Vec<u8>>) =
                client.ask(&scan(&cursor, &self.account.prefix, SCANNED)).await?;
            // SCAN may return a key twice.
            keys.retain(|key| !self.account.has_seen(key) && self.account.see(name_of(key)));
            if treatment == Surplus::Delete {
                let tombstone = |key: &Vec<u8>| Record {
                    key: key.clone().into(),
                    version: 0,
                    expiry_ms: 0,
                    user_flags: 0,
                    value: None,
                };
                write(&mut self.router, &keys.iter().map(tombstone).collect::<Vec<_>>(), true).await?;
            } else {
                keys = self.lasting(keys).await?;
            }
            keys.iter().for_each(|key| surplus.add(key));
            if next == "0" || (treatment == Surplus::Sample && surplus.count > NAMED_MAX as u64) {
                return Ok(surplus);
            }
            cursor = next;
        }
    }

    /// Returns the keys that outlast [`EXPIRY_OFF_MS`]: the others may just have expired in the source.
    async fn lasting(&mut self, keys: Vec<Vec<u8>>) -> anyhow::Result<Vec<Vec<u8>>> {
        let slots = keys.iter().map(|key| Some(slot_of(key))).collect();
        let command = |at: usize| cmd("PTTL").arg(keys.get(at)).to_owned();
        let answers = self.router.ask_all(&Batch { slots, command: &command }).await;
        let mut lasting = Vec::new();
        for (key, answer) in keys.into_iter().zip(answers) {
            let left_ms: i64 = redis::from_redis_value(answer?)?;
            if left_ms == -1 || left_ms > EXPIRY_OFF_MS as i64 {
                lasting.push(key);
            }
        }
        Ok(lasting)
    }
}

/// Returns the SCAN for the keys with a prefix.
pub(super) fn scan(cursor: &str, prefix: &[u8], count: usize) -> redis::Cmd {
    let mut command = cmd("SCAN");
    command.arg(cursor).arg("COUNT").arg(count);
    if !prefix.is_empty() {
        let mut pattern = Vec::new();
        for byte in prefix {
            pattern.extend(b"*?[]\\".contains(byte).then_some(b'\\'));
            pattern.push(*byte);
        }
        pattern.push(b'*');
        command.arg("MATCH").arg(pattern);
    }
    command
}

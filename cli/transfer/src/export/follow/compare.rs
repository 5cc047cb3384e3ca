//! Compares keys of a Redis server with the view: their types, expiries and contents. Writes nothing.
//!
//! A key that has expired in the server is equal. So is a key that the view lacks, if its type is one that no
//! cluster can hold.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_commands::content;
use caskade_engine::Record;
use caskade_engine::spaces::Database;
use caskade_kv::collection::{Collection, Kind, PAGE_BYTES};
use caskade_kv::paged::is_paged;
use redis::{Cmd, FromRedisValue, Value, cmd, from_redis_value};

use super::view::View;
use crate::client::scan::Walk;
use crate::client::{Addr, Client, ClientError};
use crate::clock::in_ms;
use crate::collections;
use crate::collections::digest::Digest;
use crate::collections::fetch;
use crate::collections::names::{EXAMPLES_MAX, Key, NAMED_MAX};
use crate::compare::tolerance::{Tolerance, was_read};
use crate::follow::changes::Changes;
use crate::follow::push::{Change, Names, Origin as _, bytes_with_pages};
use crate::output::{count, note};
use crate::router::Router;

/// Keys that are asked for together.
const ASKED: usize = 1000;
/// Bytes of values after which no further key joins them.
const ASKED_BYTES: u64 = 4 << 20;
/// Size in bytes up to which a collection is read by DUMP, which blocks the server.
const DUMPED_BYTES: u64 = 128 << 10;
/// The replies of TYPE for the keys that a cluster can hold.
const TYPES: [&str; 7] = ["none", "string", "list", "set", "zset", "hash", "stream"];

/// The facts about the server's keys that outlast a comparison.
#[derive(Default)]
pub(super) struct Known {
    pub(super) streams: BTreeSet<Key>,
    /// The first keys whose types no cluster can hold, with these types.
    pub(super) foreign: BTreeMap<Key, String>,
}

impl Known {
    /// Notes the reply of TYPE for a key. Returns whether no cluster can hold that type.
    pub(super) fn is_foreign(&mut self, key: &Key, kind: &str) -> bool {
        if TYPES.contains(&kind) {
            self.foreign.remove(key);
            return false;
        }
        let is_new =
            self.foreign.len() < NAMED_MAX && self.foreign.insert(key.clone(), kind.to_owned()).is_none();
        if is_new && self.foreign.len() <= EXAMPLES_MAX {
            note(&format!("{key} stays in the target, because the cluster cannot hold its type {kind}"));
        }
        true
    }

    /// Returns a line that names the keys of such types.
    pub(super) fn note(&self) -> Option<String> {
        let named = self.foreign.iter().take(EXAMPLES_MAX).map(|(key, kind)| format!("{key} ({kind})"));
        let more = if self.foreign.len() < NAMED_MAX { "" } else { " or more" };
        let keys = count(self.foreign.len() as u64);
        let named = Vec::from_iter(named).join(", ");
        (!named.is_empty()).then(|| {
            format!("the target keeps {keys}{more} keys of types that the cluster cannot hold: {named}")
        })
    }
}

/// The parts of a large value that are compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Whole,
    /// Those whose changes the server may not report: the length, and the consumer groups.
    Outline,
}

/// The comparison of one database.
pub(super) struct Comparison<'a> {
    pub(super) view: &'a View,
    pub(super) known: &'a mut Known,
    /// The receiver of the keys that differ.
    pub(super) changes: &'a mut Changes,
    database: Database,
    client: Client,
    router: Router,
    /// Whether the server has PEXPIRETIME, as Redis 6.2 has not.
    has_times: bool,
}

/// The replies about one key.
struct Found {
    kind: String,
    /// The reply of PEXPIRETIME or PTTL.
    expiry_ms: i64,
    /// The reply to [`question`].
    content: Value,
    /// The server's time before and after them, in milliseconds since 1970.
    times_ms: (u64, u64),
}

/// Returns the type of a collection; `None` for a string.
fn kind_of(record: &Record) -> Option<Kind> {
    Kind::of(record.user_flags).filter(|_| !is_paged(record.user_flags))
}

/// Returns the command for the content of a key, or for its length if it is large.
fn question(name: &[u8], wanted: &Record) -> Cmd {
    let command = match kind_of(wanted) {
        None if is_paged(wanted.user_flags) => "STRLEN",
        // One byte more shows a longer value.
        None => {
            return cmd("GETRANGE")
                .arg(name)
                .arg(0)
                .arg(wanted.value.as_ref().map_or(0, Bytes::len))
                .to_owned();
        }
        Some(_) if bytes_with_pages(wanted) <= DUMPED_BYTES => "DUMP",
        Some(Kind::List) => "LLEN",
        Some(Kind::Set) => "SCARD",
        Some(Kind::SortedSet) => "ZCARD",
        Some(Kind::Hash) => "HLEN",
        Some(Kind::Stream) => "XLEN",
    };
    cmd(command).arg(name).to_owned()
}

impl<'a> Comparison<'a> {
    pub(super) async fn connect(
        server: &Addr,
        database: Database,
        view: &'a View,
        known: &'a mut Known,
        changes: &'a mut Changes,
    ) -> anyhow::Result<Self> {
        let addr = server.in_database(database);
        let mut client = Client::connect(&addr).await?;
        let has_times = was_read(client.ask::<i64>(cmd("PEXPIRETIME").arg("")).await.map(drop))?;
        Ok(Self { view, known, changes, database, client, router: Router::new(&addr), has_times })
    }

    /// Compares all keys of both sides.
    pub(super) async fn all(&mut self) -> anyhow::Result<()> {
        let view = self.view;
        self.keys(view.names(self.database), Depth::Whole).await?;
        let mut walk = Walk::new(ASKED, false);
        while let Some(names) = walk.next(&mut self.client, b"").await? {
            self.keys(Box::new(view.lacking(self.database, names)?.into_iter().map(Ok)), Depth::Whole)
                .await?;
        }
        Ok(())
    }

    pub(super) async fn keys(&mut self, names: Names<'_>, depth: Depth) -> anyhow::Result<()> {
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for name in names {
            let key = Key { database: self.database, name: name? };
            let mut wanted = self.view.record(&key)?;
            if let (Some(record), Depth::Whole) = (&mut wanted, depth) {
                *record = collections::whole(record, self.view.pages())?;
            }
            batch_bytes += wanted.as_ref().map_or(0, bytes_with_pages);
            batch.push((key.name, wanted));
            if batch.len() >= ASKED || batch_bytes >= ASKED_BYTES {
                self.batch(&std::mem::take(&mut batch), depth).await?;
                batch_bytes = 0;
            }
        }
        self.batch(&batch, depth).await
    }

    async fn batch(&mut self, batch: &[Change], depth: Depth) -> anyhow::Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        let mut questions = redis::pipe();
        questions.cmd("TIME");
        for (name, wanted) in batch {
            questions.cmd("TYPE").arg(&name[..]);
            if let Some(wanted) = wanted {
                questions.cmd(if self.has_times { "PEXPIRETIME" } else { "PTTL" }).arg(&name[..]);
                questions.add_command(question(name, wanted));
            }
        }
        let mut answers = self.client.ask_all(questions.cmd("TIME")).await?.into_iter();
        let times_ms = (in_ms(self.read(answers.next())?), in_ms(self.read(answers.next_back())?));
        for (name, wanted) in batch {
            let key = Key { database: self.database, name: name.clone() };
            let kind: String = self.read(answers.next())?;
            let is_foreign = self.known.is_foreign(&key, &kind);
            let is_equal = match wanted {
                None => is_foreign || kind == "none",
                Some(wanted) => {
                    let expiry_ms = self.read(answers.next())?;
                    let found =
                        Found { kind, expiry_ms, content: answers.next().unwrap_or(Value::Nil), times_ms };
                    self.is_equal(name, wanted, &found, depth).await?
                        || self.has_expired(name, wanted, &found).await?
                }
            };
            if !is_equal {
                self.changes.note_repair(key.database, name);
            }
            match wanted.as_ref().and_then(kind_of) {
                Some(Kind::Stream) => self.known.streams.insert(key),
                _ => self.known.streams.remove(&key),
            };
        }
        Ok(())
    }

    async fn is_equal(
        &mut self,
        name: &[u8],
        wanted: &Record,
        found: &Found,
        depth: Depth,
    ) -> anyhow::Result<bool> {
        let (began_ms, ended_ms) = found.times_ms;
        let has_expiry = match u64::try_from(found.expiry_ms) {
            Err(_) => found.expiry_ms == -1 && wanted.expiry_ms == 0,
            Ok(time_ms) if self.has_times => time_ms == wanted.expiry_ms,
            Ok(left_ms) => (began_ms + left_ms..=ended_ms + left_ms + 1).contains(&(wanted.expiry_ms + 1)),
        };
        let Some(kind) = kind_of(wanted) else {
            let value = wanted.value.as_deref().unwrap_or_default();
            let has_text = matches!(&found.content, Value::BulkString(text) if text == value);
            return Ok(found.kind == "string" && has_expiry && (has_text || is_paged(wanted.user_flags)));
        };
        let view = self.view;
        let mut collection = collections::open(wanted, view.pages())?;
        // A hash ends with its last field.
        let fields_expire = kind == Kind::Hash && collection.alarm_ms != 0;
        if fields_expire && found.expiry_ms == -2 {
            return Tolerance::FOLLOW.has_elements(&mut self.router, name, &collection).await;
        }
        if found.kind != kind.name() || !has_expiry {
            return Ok(false);
        }
        match (&found.content, depth) {
            (Value::BulkString(payload), _)
                if Tolerance::FOLLOW.is_dump_of(payload, &collection, ended_ms)? =>
            {
                Ok(true)
            }
            (Value::Int(len), _) if !fields_expire && len.unsigned_abs() != content::len(&collection) => {
                Ok(false)
            }
            (Value::Int(_), Depth::Outline) if kind == Kind::Stream => {
                // The first tree has the entries.
                let mut empty = Collection::new(&wanted.key, kind, view.pages(), PAGE_BYTES);
                std::mem::swap(&mut collection.trees[0], &mut empty.trees[0]);
                let mut groups = Digest::new(kind, 0);
                let take = &mut |element| Tolerance::FOLLOW.note(&mut groups, element);
                let is_read = was_read(fetch::groups(&mut self.router, name, take).await)?;
                Ok(is_read && Tolerance::FOLLOW.is_sum_of(&groups, &collection)?)
            }
            (Value::Int(_), Depth::Outline) => Ok(true),
            // Also after a dump that differs: it may have an encoding that this release does not know.
            _ => Tolerance::FOLLOW.has_elements(&mut self.router, name, &collection).await,
        }
    }

    /// Returns whether a key is absent because of its expiry, which may have come during the comparison.
    async fn has_expired(&mut self, name: &[u8], wanted: &Record, found: &Found) -> anyhow::Result<bool> {
        if wanted.expiry_ms == 0 || found.kind == "none" {
            return Ok((1..=found.times_ms.1).contains(&wanted.expiry_ms));
        }
        let exists: bool = self.client.ask(cmd("EXISTS").arg(name)).await?;
        Ok(!exists && wanted.expiry_ms <= self.client.time_ms().await?)
    }

    fn read<T: FromRedisValue>(&self, answer: Option<Value>) -> Result<T, ClientError> {
        let answer = answer.unwrap_or(Value::Nil).extract_error();
        let answer = answer.map_err(|error| ClientError::of(self.client.addr(), &error))?;
        from_redis_value(answer).map_err(|error| self.client.unreadable(&error))
    }
}

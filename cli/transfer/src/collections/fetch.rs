//! Reads a collection of any size from a node or a Redis server, by the commands of its type.
//!
//! Memory holds one reply. The result is no snapshot: a collection that changes meanwhile may lack elements,
//! or repeat some.

use std::collections::HashMap;

use bytes::Bytes;
use caskade_engine::slots::slot_of;
use caskade_kv::collection::{Element, EntryId, Kind};
use caskade_kv::refusals::Refused;
use redis::{Cmd, FromRedisValue, Value, cmd};

use crate::client::ClientError;
use crate::router::Router;

/// Elements that one command asks for, unless they are too large for one reply.
const ASKED: u64 = 1024;

type Fetched<T = ()> = Result<T, ClientError>;
type Facts = HashMap<String, Value>;

/// Parses the id of a stream's entry, such as `5-1`.
pub(crate) fn parse_id(text: &str) -> Option<EntryId> {
    let (ms, sequence) = text.split_once('-')?;
    ms.parse().ok().zip(sequence.parse().ok())
}

/// Returns the id of a stream's entry as commands have it.
pub(crate) fn id_text((ms, sequence): EntryId) -> String {
    format!("{ms}-{sequence}")
}

/// Returns the id after this one.
fn next_id((ms, sequence): EntryId) -> Option<EntryId> {
    sequence.checked_add(1).map(|sequence| (ms, sequence)).or_else(|| Some((ms.checked_add(1)?, 0)))
}

/// Passes the elements of a key to a function. A server reports the ages of deliveries, which count back from
/// `now_ms`.
pub(crate) async fn elements(
    router: &mut Router,
    (key, kind): (&[u8], Kind),
    now_ms: u64,
    take: &mut dyn FnMut(Element),
) -> Fetched {
    let mut reader = Reader { router, key, asked: ASKED, now_ms, fields_expire: None, take };
    match kind {
        Kind::List => reader.list().await,
        Kind::Stream => reader.stream(Some((0, 0))).await,
        Kind::Set | Kind::SortedSet | Kind::Hash => reader.scan(kind).await,
    }
}

/// Passes all elements of a stream to a function, except its entries.
pub(crate) async fn groups(router: &mut Router, key: &[u8], take: &mut dyn FnMut(Element)) -> Fetched {
    Reader { router, key, asked: ASKED, now_ms: 0, fields_expire: None, take }.stream(None).await
}

struct Reader<'a> {
    router: &'a mut Router,
    key: &'a [u8],
    asked: u64,
    now_ms: u64,
    fields_expire: Option<bool>,
    take: &'a mut dyn FnMut(Element),
}

impl Reader<'_> {
    async fn list(&mut self) -> Fetched {
        let (key, mut first) = (self.key, 0);
        loop {
            let range = |count| cmd("LRANGE").arg(key).arg(first).arg(first + count - 1).to_owned();
            let members: Vec<Vec<u8>> = self.page(range).await?;
            if members.is_empty() {
                return Ok(());
            }
            first += members.len() as u64;
            members.into_iter().for_each(|member| (self.take)(Element::Member(member.into())));
        }
    }

    async fn scan(&mut self, kind: Kind) -> Fetched {
        let name = match kind {
            Kind::Set => "SSCAN",
            Kind::SortedSet => "ZSCAN",
            _ => "HSCAN",
        };
        let (key, mut cursor) = (self.key, "0".to_owned());
        loop {
            let scan = |count| cmd(name).arg(key).arg(&cursor).arg("COUNT").arg(count).to_owned();
            let (next, texts): (String, Vec<Vec<u8>>) = self.page(scan).await?;
            match kind {
                Kind::Set => texts.into_iter().for_each(|member| (self.take)(Element::Member(member.into()))),
                Kind::SortedSet => {
                    for (member, score) in pairs(texts) {
                        let score = self.read(Value::BulkString(score.into()))?;
                        (self.take)(Element::Scored(member, score));
                    }
                }
                _ => self.fields(pairs(texts)).await?,
            }
            if next == "0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    async fn fields(&mut self, fields: Vec<(Bytes, Bytes)>) -> Fetched {
        if fields.is_empty() {
            return Ok(());
        }
        let names: Vec<&[u8]> = fields.iter().map(|(name, _)| &name[..]).collect();
        let question = cmd("HPEXPIRETIME").arg(self.key).arg("FIELDS").arg(names.len()).arg(names).to_owned();
        let times_ms: Vec<i64> = match self.fields_expire().await? {
            true => self.ask(&question).await?,
            false => vec![-1; fields.len()],
        };
        // -2: the field is gone.
        for ((name, value), time_ms) in fields.into_iter().zip(times_ms).filter(|(_, time_ms)| *time_ms != -2)
        {
            (self.take)(Element::Field { name, value, expiry_ms: time_ms.try_into().unwrap_or(0) });
        }
        Ok(())
    }

    /// Returns whether the server has expiring fields, as Redis 7.4 and Valkey 9 do. Asks without arguments:
    /// an older one repeats them in its error, and the client cannot parse an error that is not UTF-8.
    async fn fields_expire(&mut self) -> Fetched<bool> {
        if self.fields_expire.is_none() {
            self.fields_expire = match self.ask::<Value>(&cmd("HPEXPIRETIME")).await {
                Err(ClientError::Refused { answer, .. }) => Some(!Refused::UNKNOWN_COMMAND.is_in(&answer)),
                answer => answer.map(|_| Some(true))?,
            };
        }
        Ok(self.fields_expire == Some(true))
    }

    async fn stream(&mut self, mut from: Option<EntryId>) -> Fetched {
        let key = self.key;
        let mut len = 0;
        while let Some(first) = from.take().map(id_text) {
            let range =
                |count| cmd("XRANGE").arg(key).arg(&first).arg("+").arg("COUNT").arg(count).to_owned();
            for entry in self.page::<Vec<Value>>(range).await? {
                let (id, texts): (Value, Vec<Vec<u8>>) = self.read(entry)?;
                let id = self.id(id)?;
                (from, len) = (next_id(id), len + 1);
                (self.take)(Element::Entry(id, pairs(texts)));
            }
        }
        let mut facts: Facts = self.ask(cmd("XINFO").arg("STREAM").arg(key)).await?;
        let last_id = self.id(fact(&mut facts, "last-generated-id"))?;
        // Redis has these two from version 7 on.
        let max_deleted_id = facts.remove("max-deleted-entry-id").map_or(Ok((0, 0)), |id| self.id(id))?;
        let entries_added = facts.remove("entries-added").map_or(Ok(len), |added| self.read(added))?;
        (self.take)(Element::Stream { last_id, max_deleted_id, entries_added });
        for group in self.ask::<Vec<Value>>(cmd("XINFO").arg("GROUPS").arg(key)).await? {
            let mut facts: Facts = self.read(group)?;
            let name = Bytes::from(self.read::<Vec<u8>>(fact(&mut facts, "name"))?);
            let last_id = self.id(fact(&mut facts, "last-delivered-id"))?;
            let entries_read = self.read(fact(&mut facts, "entries-read"))?;
            (self.take)(Element::Group { name: name.clone(), last_id, entries_read });
            self.group(&name).await?;
        }
        Ok(())
    }

    /// Reads the consumers and the pending entries of a group.
    async fn group(&mut self, group: &Bytes) -> Fetched {
        let (key, now_ms, mut from) = (self.key, self.now_ms, Some((0, 0)));
        for consumer in self.ask::<Vec<Value>>(cmd("XINFO").arg("CONSUMERS").arg(key).arg(&group[..])).await?
        {
            let mut facts: Facts = self.read(consumer)?;
            let name = self.read::<Vec<u8>>(fact(&mut facts, "name"))?.into();
            let idle_ms: i64 = self.read(fact(&mut facts, "idle"))?;
            let inactive_ms = self.read::<Option<i64>>(fact(&mut facts, "inactive"))?.unwrap_or(idle_ms);
            let seen_ms = now_ms.saturating_sub_signed(idle_ms);
            let active_ms = (inactive_ms >= 0).then(|| now_ms.saturating_sub_signed(inactive_ms));
            (self.take)(Element::Consumer { group: group.clone(), name, seen_ms, active_ms });
        }
        while let Some(first) = from.take().map(id_text) {
            let range =
                |count| cmd("XPENDING").arg(key).arg(&group[..]).arg(&first).arg("+").arg(count).to_owned();
            for entry in self.page::<Vec<Value>>(range).await? {
                let (id, consumer, idle_ms, deliveries): (Value, Vec<u8>, i64, u64) = self.read(entry)?;
                // An entry that XNACK has released has no time of delivery.
                let delivered_ms = if idle_ms < 0 { 0 } else { now_ms.saturating_sub_signed(idle_ms) };
                let id = self.id(id)?;
                from = next_id(id);
                let (group, consumer) = (group.clone(), consumer.into());
                (self.take)(Element::Pending { group, id, consumer, delivered_ms, deliveries });
            }
        }
        Ok(())
    }

    /// Sends a command for a number of elements; for fewer if the server refuses.
    async fn page<T: FromRedisValue>(&mut self, command: impl Fn(u64) -> Cmd) -> Fetched<T> {
        loop {
            match self.ask(&command(self.asked)).await {
                Err(ClientError::Refused { .. }) if self.asked > 1 => self.asked /= 4,
                answer => return answer,
            }
        }
    }

    async fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> Fetched<T> {
        let answer = self.router.ask(command, Some(slot_of(self.key))).await?;
        self.read(answer)
    }

    fn read<T: FromRedisValue>(&self, answer: Value) -> Fetched<T> {
        redis::from_redis_value(answer).map_err(|error| self.unreadable(error.to_string()))
    }

    fn id(&self, answer: Value) -> Fetched<EntryId> {
        parse_id(&self.read::<String>(answer)?)
            .ok_or_else(|| self.unreadable("an entry has no id".to_owned()))
    }

    fn unreadable(&self, cause: String) -> ClientError {
        ClientError::Unreadable { addr: self.router.addr().clone(), cause }
    }
}

fn fact(facts: &mut Facts, name: &str) -> Value {
    facts.remove(name).unwrap_or(Value::Nil)
}

fn pairs(texts: Vec<Vec<u8>>) -> Vec<(Bytes, Bytes)> {
    let mut texts = texts.into_iter().map(Bytes::from);
    std::iter::from_fn(|| texts.next().zip(texts.next())).collect()
}

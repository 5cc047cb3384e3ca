//! `key history` and `key restore`: the versions of one key, and its return to one of them.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use caskade_api::KeyVersion;
use caskade_api::sorting::IndexSort;
use caskade_client::units::date_and_time;
use caskade_engine::Record;
use caskade_engine::options::Budget;
use caskade_engine::slots::{partition_of, slot_of};
use caskade_kv::collection::{Kind, name_of};
use caskade_kv::paged;
use serde_json::json;

use super::collections;
use super::outcome::{HOW_TO_KEEP, MOVES_ON, has_expired, known_since};
use crate::args::{Moment, time_with_zone};
use crate::client::{Addr, Client, ClientError};
use crate::collections::names::Key;
use crate::collections::stage::Loaded;
use crate::collections::{len, present, tree_id};
use crate::exit::Exit;
use crate::output::{Output, count, json_bytes, table};
use crate::past::{Copies, Span};
use crate::router::Router;
use crate::write::write;

/// The versions of a key that the copies know.
struct Versions {
    /// By version: the node that has it.
    known: BTreeMap<u64, (Addr, KeyVersion)>,
    /// Time from which on one copy knows every change.
    since_ms: Option<u64>,
}

impl Versions {
    async fn read(copies: &mut Copies, stored: &Bytes) -> anyhow::Result<Self> {
        let mut histories = copies.histories(partition_of(stored), &name_of(stored)).await?;
        // A copy that is not in-sync may have writes that were never acknowledged.
        if histories.iter().any(|(_, history)| history.complete_since_ms.is_some()) {
            histories.retain(|(_, history)| history.complete_since_ms.is_some());
        }
        histories.index_sort_by_key(|(_, history)| history.complete_since_ms);
        let since_ms = histories.first().and_then(|(_, history)| history.complete_since_ms);
        let mut known = BTreeMap::new();
        for (addr, history) in histories {
            for version in history.versions {
                known.entry(version.version).or_insert_with(|| (addr.clone(), version));
            }
        }
        Ok(Self { known, since_ms })
    }

    fn newest(&self) -> Option<&KeyVersion> {
        self.known.values().next_back().map(|(_, version)| version)
    }

    /// Returns whether the present value of the key is from this time or an earlier one.
    fn is_unchanged_since(&self, time_ms: u64) -> bool {
        let is_older =
            |newest: &KeyVersion| !newest.is_deletion && (1..=time_ms).contains(&newest.written_ms);
        self.since_ms.is_some() && self.newest().is_some_and(is_older)
    }
}

/// Waits until every acknowledged transaction on a key is in its history: a read waits for them. A key that
/// is damaged is rejected only after that wait.
async fn wait_for_key(addr: &Addr, key: &[u8]) -> Result<(), ClientError> {
    match Router::connect(addr).await?.ask(redis::cmd("EXISTS").arg(key), Some(slot_of(key))).await {
        Err(error) if error.may_pass() => Err(error),
        _ => Ok(()),
    }
}

/// Returns the stored key of a key in the selected database.
pub async fn stored_key(addr: &Addr, name: &[u8]) -> Result<Bytes, ClientError> {
    let key = Key { database: addr.database().unwrap_or(0), name: Bytes::copy_from_slice(name) };
    Ok(key.stored(&Client::connect(addr).await?.databases().await?))
}

/// Runs `key history`.
pub async fn history(addr: &Addr, key: &OsStr, out: &mut Output) -> anyhow::Result<Exit> {
    // The history of a key that cannot be read is still of use.
    if let Err(error) = wait_for_key(addr, key.as_encoded_bytes()).await {
        let _ = writeln!(io::stderr(), "caskctl: the newest version of the key may be missing: {error}");
    }
    let stored = stored_key(addr, key.as_encoded_bytes()).await?;
    let versions = Versions::read(&mut Copies::find(addr).await?, &stored).await?;
    let newest_first = versions.known.values().rev().map(|(_, version)| version);
    if out.json {
        let json = json!({
            "key": json_bytes(key.as_encoded_bytes()),
            "complete_since_ms": versions.since_ms,
            "versions": newest_first.collect::<Vec<_>>(),
        });
        out.line(&json.to_string())?;
        return Ok(Exit::yes(!versions.known.is_empty()));
    }
    let row = |version: &KeyVersion| {
        let time = match version.written_ms {
            0 => "before the history".to_owned(),
            time_ms => date_and_time(time_ms),
        };
        let what = if version.is_deletion { "deleted".to_owned() } else { count(version.bytes) };
        vec![version.version.to_string(), time, what]
    };
    out.line(&table(&["VERSION", "TIME (UTC)", ">BYTES"], newest_first.map(row)))?;
    out.line(&match versions.since_ms {
        Some(since_ms) => format!("complete since {}", time_with_zone(since_ms)),
        None => format!("not complete: no node keeps a history of this key; {HOW_TO_KEEP}"),
    })?;
    Ok(Exit::yes(!versions.known.is_empty()))
}

/// The state of a key at a time.
enum Then {
    /// It had this record; without a value: it was absent.
    Other(Record),
    /// It was as it is now.
    Same,
    /// No copy knows all changes since then, but only those since this time.
    Unknown(Option<u64>),
}

/// Looks up the state of a stored key at a time. The list of its versions may end before that time.
async fn state_at(copies: &mut Copies, key: &Bytes, time_ms: u64) -> anyhow::Result<Then> {
    let (span, mut next) = (Span { after_ms: time_ms, until_ms: u64::MAX }, Some(0));
    while let Some(from) = next {
        let page = copies.changed(partition_of(key), (span, &name_of(key), from), Duration::ZERO).await?;
        if !page.covers(span) {
            return Ok(Then::Unknown(page.since_ms));
        }
        let is_written = page.later.iter().any(|later| later == key);
        ensure!(!is_written, "a client is writing the key; nothing was changed; repeat the command");
        if let Some(changed) = page.keys.into_iter().find(|changed| changed.then.key == key) {
            return Ok(Then::Other(changed.then));
        }
        next = page.next;
    }
    Ok(Then::Same)
}

/// Runs `key restore`.
pub async fn restore_key(addr: &Addr, key: &OsStr, at: Moment, out: &mut Output) -> anyhow::Result<Exit> {
    let (addr, key) = (&addr.marking_relative(), key.as_encoded_bytes());
    let now_ms = Client::connect(addr).await?.time_ms().await?;
    let (mut copies, stored) = (Copies::find(addr).await?, stored_key(addr, key).await?);
    let time_ms = match at {
        Moment::Version(version) => {
            let versions = Versions::read(&mut copies, &stored).await?;
            let (node, _) = versions.known.get(&version).with_context(|| {
                format!("no node has version {version} of this key; nothing was changed; see `key history`")
            })?;
            let record = copies.record(node, key, version).await?;
            return write_again(addr, &mut copies, &record, (now_ms, ""), out).await;
        }
        time => time.resolve(now_ms)?,
    };
    let databases = Client::connect(addr).await?.databases().await?;
    super::check_unmoved(&databases, Some(addr.database().unwrap_or(0)), time_ms)?;
    // The switch of another database's move counts as a swap, too.
    ensure!(
        databases.swapped_ms <= time_ms
            || databases.moved_after(databases.swapped_ms - 1, |_| true).is_some(),
        "databases were swapped at {}, so the key may have been in another one; nothing was changed; choose \
         a later time, or a version of `caskctl key history`",
        time_with_zone(databases.swapped_ms)
    );
    let missing = "an acknowledged transaction may be missing in the history; nothing was changed; retry";
    wait_for_key(addr, key).await.context(missing)?;
    let versions = Versions::read(&mut copies, &stored).await?;
    let echo = format!("; the state of {}", time_with_zone(time_ms));
    match state_at(&mut copies, &stored, time_ms).await? {
        Then::Other(record) => return write_again(addr, &mut copies, &record, (now_ms, &echo), out).await,
        Then::Unknown(since_ms) if !versions.is_unchanged_since(time_ms) => {
            let text = format!(
                "the key stays as it is: its state of {} is unknown; {}; `caskctl key history` lists \
                 the known versions",
                time_with_zone(time_ms),
                known_since(since_ms)
            );
            let json = json!({
                "restored_version": null, "unknown": 1, "unknown_keys": [json_bytes(key)],
                "complete_since_ms": since_ms,
            });
            out.either(&text, &json)?;
            return Ok(Exit::No);
        }
        Then::Same | Then::Unknown(_) => {}
    }
    let version = versions.newest().filter(|newest| !newest.is_deletion).map(|newest| newest.version);
    let advice = if at.is_relative() { format!("\n{MOVES_ON}") } else { String::new() };
    let text = format!("unchanged: the key is as it was{echo}{advice}");
    out.either(&text, &json!({ "restored_version": version }))?;
    Ok(Exit::yes(!at.is_relative()))
}

/// Writes a former record, and reports that; `echo` ends the text.
async fn write_again(
    addr: &Addr,
    copies: &mut Copies,
    record: &Record,
    (now_ms, echo): (u64, &str),
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let expired = || {
        let time = time_with_zone(caskade_kv::unmarked(record.expiry_ms));
        format!("the time to live of this version ended at {time}; nothing was changed")
    };
    if has_expired(record, now_ms) {
        bail!(expired());
    }
    let (router, name) = (&mut Router::to_primaries(addr).await?, name_of(&record.key));
    if tree_id(record).is_some() {
        let now = present::read(router, &[&name]).await?.pop().flatten();
        match collections::set_back((copies, router), (record, now.as_ref()), &Budget::new(0)).await? {
            Loaded::Written => {}
            Loaded::Left => {
                bail!("a client has written the key, or the version has expired; nothing was changed")
            }
            Loaded::Damaged => {
                let text = "the key stays as it is: no node has all pages of that version; use a backup";
                let json =
                    json!({ "restored_version": null, "unknown": 1, "unknown_keys": [json_bytes(&name)] });
                out.either(text, &json)?;
                return Ok(Exit::No);
            }
        }
    } else if write(router, &[Record { key: name, ..record.clone() }], true).await? == 0
        && record.value.is_some()
    {
        bail!(expired());
    }
    let version = record.version;
    let text = match (&record.value, Kind::of(record.user_flags).zip(len(record))) {
        (_, Some((kind, len))) => {
            format!("restored version {version}: a {} of {} elements", kind.name(), count(len))
        }
        (Some(value), None) => {
            let len = if paged::is_paged(record.user_flags) { paged::len(value) } else { value.len() as u64 };
            format!("restored version {version}: {} bytes", count(len))
        }
        (None, None) => "deleted: the key was absent".to_owned(),
    };
    let restored = record.value.is_some().then_some(record.version);
    out.either(&(text + echo), &json!({ "restored_version": restored }))?;
    Ok(Exit::Done)
}

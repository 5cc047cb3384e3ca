//! `key history`, `key restore` and `restore`: what keys were, and how they become so again.
//!
//! A key is set back by an ordinary write, which the cluster orders and replicates. So nothing comes back
//! unless an operator asks for it, and clients may use the cluster meanwhile.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use caskade_api::KeyVersion;
use caskade_engine::Record;
use caskade_engine::options::Budget;
use caskade_engine::slots::{Partition, all_partitions};
use caskade_tui::units::date_and_time;
use serde_json::json;

use crate::args::{Moment, UndoArgs, time_with_zone};
use crate::client::{Addr, Client};
use crate::exit::Exit;
use crate::output::{Output, count, json_bytes, table};
use crate::partitions::{Role, Source, cost};
use crate::past::{Changed, Copies, Span};
use crate::router::Router;
use crate::task::each_partition;
use crate::write::write;

/// Partitions that are read at one time.
const CONNECTIONS: usize = 4;
/// Maximum number of keys that a plan names.
const EXAMPLES_MAX: usize = 10;
/// The remedy where nodes keep no history.
const HOW_TO_KEEP: &str = "to keep the history from now on: caskctl config set history_keep_s 86400 --all";

/// The versions of a key that any copy knows.
struct Versions {
    /// By version: the node that has it, with the earliest time at which a copy stored it.
    known: BTreeMap<u64, (Addr, KeyVersion)>,
    /// Time from which on one copy knows every change.
    since_ms: Option<u64>,
}

impl Versions {
    async fn read(copies: &mut Copies, key: &[u8]) -> anyhow::Result<Self> {
        let mut versions = Self { known: BTreeMap::new(), since_ms: None };
        for (addr, history) in copies.histories(key).await? {
            versions.since_ms = versions.since_ms.into_iter().chain(history.complete_since_ms).min();
            for version in history.versions {
                let (_, known) =
                    versions.known.entry(version.version).or_insert_with(|| (addr.clone(), version.clone()));
                // A copy that was made later stored it later.
                known.written_ms = known.written_ms.min(version.written_ms);
            }
        }
        Ok(versions)
    }

    /// Returns the version that the key had at a time; `None`: it was absent.
    fn at(&self, time_ms: u64) -> anyhow::Result<Option<u64>> {
        match self.since_ms {
            Some(since_ms) if since_ms <= time_ms => {}
            Some(since_ms) => bail!(
                "all changes of the key are known only since {} (UTC); nothing was changed; choose a version \
                 of `caskctl key history`",
                date_and_time(since_ms)
            ),
            None => bail!("no node keeps a history of this key; nothing was changed; {HOW_TO_KEEP}"),
        }
        let then = self.known.values().rev().find(|(_, version)| version.written_ms <= time_ms);
        Ok(then.filter(|(_, version)| !version.is_deletion).map(|(_, version)| version.version))
    }
}

/// Waits until every acknowledged transaction on a key is in its history: a read waits for them. The history
/// of a key that cannot be read is still of use, so that failure is only a warning.
async fn wait_for_key(addr: &Addr, key: &[u8]) -> anyhow::Result<()> {
    let mut client = Client::connect(addr).await?;
    if let Err(error) = client.ask::<u64>(redis::cmd("EXISTS").arg(key)).await
        && error.may_pass()
    {
        let _ = writeln!(io::stderr(), "caskctl: the newest version of the key may be missing: {error}");
    }
    Ok(())
}

/// Runs `key history`.
pub(crate) async fn history(addr: &Addr, key: &OsStr, out: &mut Output) -> anyhow::Result<Exit> {
    wait_for_key(addr, key.as_encoded_bytes()).await?;
    let versions = Versions::read(&mut Copies::find(addr).await?, key.as_encoded_bytes()).await?;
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
        Some(since_ms) => format!("complete since {} (UTC)", date_and_time(since_ms)),
        None => format!("not complete: no node keeps a history of this key; {HOW_TO_KEEP}"),
    })?;
    Ok(Exit::yes(!versions.known.is_empty()))
}

/// Runs `key restore`.
pub(crate) async fn restore_key(
    addr: &Addr,
    key: &OsStr,
    at: Moment,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let key = key.as_encoded_bytes();
    wait_for_key(addr, key).await?;
    let mut copies = Copies::find(addr).await?;
    let versions = Versions::read(&mut copies, key).await?;
    let now_ms = Client::connect(addr).await?.time_ms().await?;
    let (version, echo) = match at {
        Moment::Version(version) => (Some(version), String::new()),
        time => {
            let time_ms = time.resolve(now_ms)?;
            (versions.at(time_ms)?, format!("; the state of {}", time_with_zone(time_ms)))
        }
    };
    let record = match version {
        Some(version) => {
            let known = versions.known.get(&version);
            let (node, _) = known.with_context(|| {
                format!("no node has version {version} of this key; nothing was changed; see `key history`")
            })?;
            copies.record(node, key, version).await?
        }
        None => Record { key: key.to_vec().into(), version: 0, expiry_ms: 0, user_flags: 0, value: None },
    };
    if has_expired(&record, now_ms) {
        bail!(
            "the time to live of this version ended at {} (UTC); nothing was changed",
            date_and_time(record.expiry_ms)
        );
    }
    write(&mut Router::to_primaries(addr).await?, std::slice::from_ref(&record), true).await?;
    let text = match &record.value {
        Some(value) => format!("restored version {}: {} bytes", record.version, count(value.len() as u64)),
        None => "deleted: the key was absent".to_owned(),
    };
    let restored = record.value.is_some().then_some(record.version);
    out.either(&(text + &echo), &json!({ "restored_version": restored }))?;
    Ok(Exit::Done)
}

fn has_expired(record: &Record, now_ms: u64) -> bool {
    record.value.is_some() && record.expiry_ms != 0 && record.expiry_ms <= now_ms
}

/// Numbers of keys by what a restore does with them.
#[derive(Clone, Debug, Default)]
struct Undone {
    set_back: u64,
    created: u64,
    deleted: u64,
    /// Keys whose time to live has ended since: they stay as they are.
    expired: u64,
    bytes: u64,
    examples: Vec<Vec<u8>>,
    /// The latest time from which on a partition is known; `None`: one is not known at all.
    since_ms: Option<u64>,
}

impl Undone {
    fn add(&mut self, other: Self) {
        self.set_back += other.set_back;
        self.created += other.created;
        self.deleted += other.deleted;
        self.expired += other.expired;
        self.bytes += other.bytes;
        self.examples.extend(other.examples);
        self.examples.truncate(EXAMPLES_MAX);
        self.since_ms = self.since_ms.zip(other.since_ms).map(|(one, other)| one.max(other));
    }

    /// Counts a key, and returns the record to write.
    fn take(&mut self, Changed { then, is_present }: Changed, now_ms: u64) -> Option<Record> {
        if has_expired(&then, now_ms) {
            self.expired += 1;
            return None;
        }
        match (then.value.is_some(), is_present) {
            (true, true) => self.set_back += 1,
            (true, false) => self.created += 1,
            (false, _) => self.deleted += 1,
        }
        self.bytes += then.stored_bytes();
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(then.key.to_vec());
        }
        Some(then)
    }

    fn text(&self, is_done: bool, after_ms: u64) -> String {
        let Self { set_back, created, deleted, expired, bytes, .. } = self;
        let mut text = format!(
            "{} the state of {}: {} keys set back, {} created again, {} deleted; {} bytes",
            if is_done { "restored" } else { "plan to restore" },
            time_with_zone(after_ms),
            count(*set_back),
            count(*created),
            count(*deleted),
            count(*bytes)
        );
        if *expired > 0 {
            text.push_str(&format!(
                "\n{} keys stay as they are: their time to live has ended since",
                count(*expired)
            ));
        }
        if !self.examples.is_empty() {
            let keys = self.examples.iter().map(|key| format!("\"{}\"", key.escape_ascii()));
            text.push_str(&format!("\namong them: {}", keys.collect::<Vec<_>>().join(", ")));
        }
        if !is_done {
            text.push_str("\nnothing was changed; --yes executes the plan");
        }
        text
    }
}

/// A restore of many keys.
struct Undo {
    prefix: Vec<u8>,
    span: Span,
    /// Limit of the bytes written a second; `None`: only counts.
    budget: Option<Budget>,
}

impl Undo {
    /// Sets the keys of all partitions back, or counts them.
    async fn run(self, addr: &Addr) -> anyhow::Result<Undone> {
        let mut workers = Vec::with_capacity(CONNECTIONS);
        let copies = Copies::find(addr).await?;
        for _ in 0..CONNECTIONS {
            workers.push((copies.clone(), Router::to_primaries(addr).await?));
        }
        let (what, undo) = (if self.budget.is_some() { "restore" } else { "plan" }, Arc::new(self));
        let work = move |mut worker: (Copies, Router), partition| {
            let undo = Arc::clone(&undo);
            async move {
                let undone = undo.partition(&mut worker, partition).await?;
                Ok((worker, undone))
            }
        };
        let mut all = Undone { since_ms: Some(0), ..Undone::default() };
        each_partition(addr, what, workers, work).await?.into_iter().for_each(|undone| all.add(undone));
        Ok(all)
    }

    async fn partition(
        &self,
        (copies, router): &mut (Copies, Router),
        partition: Partition,
    ) -> anyhow::Result<Undone> {
        let mut undone = Undone { since_ms: Some(0), ..Undone::default() };
        let mut next = Some(0);
        while let Some(from) = next {
            let page = copies.changed(partition, self.span, &self.prefix, from).await?;
            undone.since_ms = undone.since_ms.zip(page.since_ms).map(|(one, other)| one.max(other));
            let (mut absent, mut present) = (Vec::new(), Vec::new());
            for key in page.keys {
                let records = if key.is_present { &mut present } else { &mut absent };
                records.extend(undone.take(key, self.span.until_ms));
            }
            if let Some(budget) = &self.budget {
                // At once: clients may change the keys meanwhile. One that they have created stays.
                write(router, &present, true).await?;
                write(router, &absent, false).await?;
                tokio::time::sleep(budget.take(cost(&present) + cost(&absent))).await;
            }
            next = page.next;
        }
        Ok(undone)
    }
}

/// Waits until every transaction that is acknowledged now is in the history of its partitions.
async fn wait_for_transactions(addr: &Addr) -> anyhow::Result<()> {
    let mut source = Source::several(addr, 1, 0).await?.pop().context("there is no node to read from")?;
    let mut refusal = None;
    for partition in all_partitions() {
        match source.page(Role::Primary, partition, "$").await {
            Ok(_) => {}
            Err(error) if error.may_pass() => return Err(error.into()),
            // A user may have the right to read the history, and not the changes.
            Err(error) => refusal = Some(error),
        }
    }
    if let Some(error) = refusal {
        let _ = writeln!(io::stderr(), "caskctl: the newest transactions may be missing: {error}");
    }
    Ok(())
}

/// Runs `restore`.
pub(crate) async fn restore(addr: &Addr, args: UndoArgs, out: &mut Output) -> anyhow::Result<Exit> {
    // A share that is applied after `until_ms` would count as a later change, and stay.
    if let Err(error) = wait_for_transactions(addr).await
        && !args.incomplete
    {
        return Err(error.context(
            "acknowledged transactions may be missing in the history; nothing was changed; retry, or restore \
             what is known with --incomplete",
        ));
    }
    let until_ms = Client::connect(addr).await?.time_ms().await?;
    let after_ms = args.at.resolve(until_ms)?;
    let undo = |budget| {
        let prefix = args.prefix.as_encoded_bytes().to_vec();
        Undo { prefix, span: Span { after_ms, until_ms }, budget }.run(addr)
    };
    let mut undone = undo(None).await?;
    if !args.incomplete && undone.since_ms.is_none_or(|since_ms| since_ms > after_ms) {
        let known = match undone.since_ms {
            Some(since_ms) => format!("all changes are known only since {} (UTC)", date_and_time(since_ms)),
            None => format!("no node keeps the history of some keys; {HOW_TO_KEEP}"),
        };
        bail!(
            "{known}; nothing was changed; choose a later time, or restore what is known with --incomplete"
        );
    }
    if args.yes {
        undone = undo(Some(Budget::new(args.rate.bytes_per_s))).await?;
    }
    let json = json!({
        "executed": args.yes, "to_ms": after_ms, "set_back": undone.set_back, "created": undone.created,
        "deleted": undone.deleted, "expired": undone.expired, "bytes": undone.bytes,
        "examples": undone.examples.iter().map(|key| json_bytes(key)).collect::<Vec<_>>(),
    });
    out.either(&undone.text(args.yes, after_ms), &json)?;
    Ok(Exit::Done)
}

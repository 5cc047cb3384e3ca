//! `restore`: sets keys back to what they were at a time. [`key`] has the commands for one key.
//!
//! A key is set back by an ordinary write, which the cluster orders and replicates. So nothing comes back
//! unless an operator asks for it, and clients may use the cluster meanwhile. Invariant: only an answer that
//! is complete since the time leads to a write. In another one a key may seem absent, or seem older.

mod collections;
mod key;
mod outcome;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use caskade_api::databases::{DATABASES_MAX, Databases};
use caskade_api::{advice, escape};
use caskade_client::units::date_and_time;
use caskade_engine::Record;
use caskade_engine::options::Budget;
use caskade_engine::slots::{Partition, all_partitions, slot_of};
use caskade_engine::spaces::Database;
use redis::cmd;

pub use self::key::{history, restore_key, stored_key};
use self::outcome::{MOVES_ON, Undone, has_expired, known_since};
use crate::args::{UndoArgs, time_with_zone};
use crate::client::{Addr, Client, ClientError};
use crate::collections::names::Key;
use crate::collections::stage::Loaded;
use crate::collections::{Routers, present, tree_id};
use crate::exit::Exit;
use crate::output::Output;
use crate::partitions::{Role, Source, bytes, cost};
use crate::past::{Changed, Copies, PATIENCE, Span};
use crate::router::Router;
use crate::task::each_partition;
use crate::write::write;

/// Partitions that are read at one time.
const CONNECTIONS: usize = 4;
/// Maximum number of times that the keys of one page are written, each time with several attempts.
const WRITES_MAX: u32 = 3;

/// A restore of many keys.
struct Undo {
    prefix: Vec<u8>,
    /// The only database to set back.
    database: Option<Database>,
    databases: Databases,
    span: Span,
    /// Whether a plan reads the former pages of collections, to see that they are known.
    checks_pages: bool,
    /// `None`: it only counts.
    execution: Option<Execution>,
}

struct Execution {
    /// Limit of the bytes written a second.
    budget: Budget,
    /// Partitions whose history the plan found too short. For the others it is worth waiting.
    incomplete: BTreeSet<Partition>,
}

impl Undo {
    /// Sets the keys of all partitions back, or counts them.
    async fn run(self, addr: &Addr) -> anyhow::Result<Undone> {
        let mut workers = Vec::with_capacity(CONNECTIONS);
        let copies = Copies::find(addr).await?;
        for _ in 0..CONNECTIONS {
            workers.push((copies.clone(), Routers::new(addr)));
        }
        let (what, undo) = (if self.execution.is_some() { "restore" } else { "plan" }, Arc::new(self));
        let work = move |mut worker: (Copies, Routers), partition| {
            let undo = Arc::clone(&undo);
            async move {
                let undone = undo.partition(&mut worker, partition).await?;
                Ok((worker, undone))
            }
        };
        let mut all = Undone::default();
        each_partition(addr, what, workers, work).await?.into_iter().for_each(|undone| all.add(undone));
        Ok(all)
    }

    async fn partition(
        &self,
        (copies, routers): &mut (Copies, Routers),
        partition: Partition,
    ) -> anyhow::Result<Undone> {
        let is_planned = self.execution.as_ref().is_some_and(|it| !it.incomplete.contains(&partition));
        let patience = if is_planned { PATIENCE } else { Duration::ZERO };
        let (mut undone, mut next) = (Undone::default(), Some(0));
        while let Some(from) = next {
            let page = copies.changed(partition, (self.span, &self.prefix, from), patience).await?;
            next = page.next;
            if page.covers(self.span) {
                page.later
                    .iter()
                    .filter_map(|key| self.key_of(key))
                    .for_each(|key| undone.overtaken.note(&key));
                self.set_back(copies, routers, page.keys, &mut undone).await?;
            } else if is_planned {
                bail!(
                    "the history of partition {partition} has ended meanwhile: {}",
                    known_since(page.since_ms)
                );
            } else {
                undone.incomplete = vec![(partition, page.since_ms)];
                let keys = page.keys.iter().map(|changed| &changed.then.key).chain(&page.later);
                keys.filter_map(|key| self.key_of(key)).for_each(|key| undone.unknown.note(&key));
            }
        }
        Ok(undone)
    }

    /// Returns the key that is stored so, if it is to be set back.
    fn key_of(&self, stored: &Bytes) -> Option<Key> {
        Key::of(&self.databases, stored).filter(|key| self.database.is_none_or(|only| only == key.database))
    }

    /// Writes the former records of these keys, unless this is a plan, and counts them.
    async fn set_back(
        &self,
        copies: &mut Copies,
        routers: &mut Routers,
        keys: Vec<Changed>,
        undone: &mut Undone,
    ) -> anyhow::Result<()> {
        // By database, and by whether the key is present.
        let (mut plain, mut paged) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
        for Changed { then, is_present } in keys {
            let Some(key) = self.key_of(&then.key) else { continue };
            if has_expired(&then, self.span.until_ms) {
                undone.expired += 1;
            } else if key.stored(&self.databases) != then.key || key.database >= DATABASES_MAX {
                undone.lost.note(&key);
            } else if tree_id(&then).is_some() {
                paged.entry(key.database).or_default().push((key, then));
            } else {
                plain.entry((key.database, is_present)).or_default().push(Record { key: key.name, ..then });
            }
        }
        // At once: clients may change the keys meanwhile. One that they have created stays.
        let mut collections = Vec::new();
        for (database, heads) in paged {
            let names = Vec::from_iter(heads.iter().map(|(key, _)| &key.name[..]));
            let now = present::read(routers.of(database).await?, &names).await?;
            collections.extend(heads.into_iter().zip(now));
        }
        for (&(database, is_present), records) in &plain {
            let router = routers.of(database).await?;
            if self.execution.is_some()
                && write_patiently(router, records, is_present).await? != records.len() as u64
            {
                recount(router, (database, records), is_present, undone).await?;
            } else {
                let key = |record: &Record| Key { database, name: record.key.clone() };
                records.iter().for_each(|record| undone.note(&key(record), record, is_present));
            }
        }
        for ((key, head), now) in &collections {
            let router = routers.of(key.database).await?;
            self.set_collection_back((copies, router), key, (head, now.as_ref()), undone).await?;
        }
        if let Some(execution) = &self.execution {
            tokio::time::sleep(execution.budget.take(plain.values().map(|records| cost(records)).sum()))
                .await;
        }
        Ok(())
    }

    /// Does the same for a collection that had pages, given its former head and the present record.
    async fn set_collection_back(
        &self,
        (copies, router): (&mut Copies, &mut Router),
        key: &Key,
        (head, now): (&Record, Option<&Record>),
        undone: &mut Undone,
    ) -> anyhow::Result<()> {
        if collections::is_same(head, now) {
            return Ok(());
        }
        let loaded = match &self.execution {
            Some(it) => collections::set_back((copies, router), (head, now), &it.budget).await?,
            None if self.checks_pages && !collections::is_known(copies, head).await? => Loaded::Damaged,
            None => Loaded::Written,
        };
        match loaded {
            Loaded::Written => undone.note(key, head, now.is_some()),
            Loaded::Left if has_expired(head, router.time_ms(&key.name).await?) => undone.expired += 1,
            Loaded::Left => undone.overtaken.note(key),
            Loaded::Damaged => undone.lost.note(key),
        }
        Ok(())
    }
}

/// Writes records of one partition like [`write()`]. After a failure it waits until a node serves it.
async fn write_patiently(router: &mut Router, records: &[Record], replace: bool) -> anyhow::Result<u64> {
    let (began, mut attempts) = (Instant::now(), 1);
    loop {
        let written = write(router, records, replace).await;
        let repeats = written.is_err() && attempts < WRITES_MAX;
        let Some(Record { key, .. }) = records.first().filter(|_| repeats) else { return written };
        while let Err(error) = router.ask(cmd("EXISTS").arg(&key[..]), Some(slot_of(key))).await
            && error.may_pass()
        {
            if began.elapsed() >= PATIENCE {
                return written;
            }
        }
        attempts += 1;
    }
}

/// Counts records by the values that their keys have after a write that reported another number. The write
/// was repeated, or keys have expired, or clients have written them.
async fn recount(
    router: &mut Router,
    (database, records): (Database, &[Record]),
    is_present: bool,
    undone: &mut Undone,
) -> anyhow::Result<()> {
    let names = Vec::from_iter(records.iter().map(|record| &record.key[..]));
    let values = values(router, &names).await.context("cannot check the keys that were written")?;
    let now_ms = router.time_ms(names.first().copied().unwrap_or_default()).await?;
    for (record, value) in records.iter().zip(values) {
        let key = Key { database, name: record.key.clone() };
        if value == record.value {
            undone.note(&key, record, is_present);
        } else if has_expired(record, now_ms) {
            undone.expired += 1;
        } else {
            undone.overtaken.note(&key);
        }
    }
    Ok(())
}

/// Returns the values of keys; of a collection, its head.
async fn values(router: &mut Router, names: &[&[u8]]) -> anyhow::Result<Vec<Option<Bytes>>> {
    match present::read(router, names).await {
        Err(error) if error.downcast_ref().is_some_and(ClientError::is_not_offered) => {}
        found => return Ok(found?.into_iter().map(|record| record?.value).collect()),
    }
    let answers = router.ask_about(names, &["GET"]).await;
    answers.into_iter().map(|answer| Ok(bytes(answer?).map(Bytes::from))).collect()
}

/// Waits until every transaction that is decided now is in the history of its partitions.
async fn wait_for_transactions(addr: &Addr) -> anyhow::Result<()> {
    let mut source =
        Source::several(addr, 1, &Budget::default()).await?.pop().context("there is no node to read from")?;
    for partition in all_partitions() {
        match source.page(Role::Primary, partition, "$").await {
            Ok(_) => {}
            Err(error) if error.may_pass() => return Err(error.into()),
            // A user may have the right to read the history, and not the changes. A count waits, too.
            Err(_) => return Ok(Client::connect(addr).await?.ask::<u64>(&cmd("DBSIZE")).await.map(drop)?),
        }
    }
    Ok(())
}

/// Waits like [`wait_for_transactions`]. With `--incomplete` it returns the reason of a failure.
async fn settle(addr: &Addr, args: &UndoArgs) -> anyhow::Result<Option<String>> {
    match wait_for_transactions(addr).await {
        Ok(()) => Ok(None),
        Err(error) if args.incomplete => Ok(Some(format!("{error:#}"))),
        Err(error) => Err(error.context(
            "acknowledged transactions may be missing in the history; nothing was changed; retry, or restore \
             what is known with --incomplete",
        )),
    }
}

/// Checks that no move has replaced the keys of a database since a time; `None`: of any database. In the
/// history, all keys of a moved database are new, so a restore would delete them.
fn check_unmoved(databases: &Databases, only: Option<Database>, time_ms: u64) -> anyhow::Result<()> {
    let counts = |number| only.is_none_or(|only| only == number);
    if let Some(moving) = databases.moving().filter(|moving| counts(moving.spare)) {
        bail!(
            "database {} has a copy of database {}, whose placement is changing; nothing was changed; name \
             another database with --db, or wait",
            moving.spare,
            moving.database
        );
    }
    let Some((number, moved_ms)) = databases.moved_after(time_ms, counts) else { return Ok(()) };
    bail!(
        "the history of database {number} begins with a change of placement at {}; nothing was changed; \
         choose a later time, name another database with --db, or restore a backup",
        time_with_zone(moved_ms)
    )
}

/// Returns the command that executes a plan. Its time is absolute, because a time ago moves on while the user
/// reads the plan.
fn command_of(args: &UndoArgs, database: Option<Database>, after_ms: u64) -> String {
    let bytes = args.prefix.as_encoded_bytes();
    let prefix = match escape::line(bytes) {
        text if text.as_bytes() == bytes => advice::quoted(&text),
        _ => format!("$'{}'", bytes.escape_ascii()),
    };
    format!(
        "{}{}restore --prefix={prefix} --at '{}Z'{} --yes",
        crate::advice::caskctl(),
        database.map(|number| format!("--db {number} ")).unwrap_or_default(),
        date_and_time(after_ms),
        if args.incomplete { " --incomplete" } else { "" }
    )
}

/// Runs `restore`.
pub async fn restore(addr: &Addr, args: UndoArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let (addr, budget) = &crate::pace::begin(&addr.marking_relative(), args.rate.pace);
    let after_ms = args.at.resolve(Client::connect(addr).await?.time_ms().await?)?;
    // Under protocol 1 a share that is applied after `until_ms` would count as a later change, and stay.
    let mut unsettled = settle(addr, &args).await?;
    let until_ms = Client::connect(addr).await?.time_ms().await?.max(after_ms);
    let databases = Client::connect(addr).await?.databases().await?;
    check_unmoved(&databases, addr.database(), after_ms)?;
    let undo = |execution| {
        let (prefix, span) = (args.prefix.as_encoded_bytes().to_vec(), Span { after_ms, until_ms });
        let (database, databases) = (addr.database(), databases.clone());
        Undo { prefix, database, databases, span, checks_pages: !args.yes, execution }.run(addr)
    };
    let mut undone = undo(None).await?;
    if !args.incomplete && !undone.incomplete.is_empty() {
        bail!(
            "{}; nothing was changed; choose a later time, or restore the keys whose past is known with \
             --incomplete",
            known_since(undone.since_ms())
        );
    }
    if args.yes {
        // A transaction from before `until_ms` must not be set back in some of its partitions only.
        unsettled = unsettled.or(settle(addr, &args).await?);
        let incomplete = undone.incomplete.iter().map(|(partition, _)| *partition).collect();
        let executed = undo(Some(Execution { budget: budget.clone(), incomplete })).await;
        undone =
            executed.context("the restore has stopped; some keys may be set back; repeat the command")?;
        ensure!(
            Client::connect(addr).await?.databases().await?.epoch == databases.epoch,
            "a client has swapped databases during the restore; keys may be set back in the wrong one; check \
             both"
        );
        crate::durable::sync_cluster(addr).await?;
    }
    undone.swapped_ms = Some(databases.swapped_ms).filter(|swapped_ms| *swapped_ms > after_ms);
    undone.unsettled = unsettled;
    let only = addr.database().map(|number| format!("in database {number} only: ")).unwrap_or_default();
    let mut text = only + &undone.text(args.yes, after_ms);
    let mut json = undone.json(args.yes, after_ms);
    // At an absolute time, no change is the success of a repeated restore.
    let has_missed = args.yes && undone.changes_nothing() && args.at.is_relative();
    if has_missed {
        text.push_str(&format!("\n{MOVES_ON}"));
    } else if !args.yes && !undone.changes_nothing() {
        let command = command_of(&args, addr.database(), after_ms);
        text.push_str(&format!("\nnothing was changed; this command executes the plan:\n{command}"));
        json["command"] = command.into();
    }
    out.either(&text, &json)?;
    // A plan leaves nothing out yet: clients may have stopped when it is executed.
    Ok(Exit::yes(if args.yes { undone.is_whole() && !has_missed } else { undone.is_known() }))
}

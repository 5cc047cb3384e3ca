//! `restore`: sets keys back to what they were at a time. [`key`] has the commands for one key.
//!
//! A key is set back by an ordinary write, which the cluster orders and replicates. So nothing comes back
//! unless an operator asks for it, and clients may use the cluster meanwhile. Invariant: only an answer that
//! is complete since the time leads to a write. In another one a key may seem absent, or seem older.

mod key;
mod outcome;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use caskade_engine::Record;
use caskade_engine::options::Budget;
use caskade_engine::slots::{Partition, all_partitions, slot_of};
use redis::{Value, cmd};

pub(crate) use self::key::{history, restore_key};
use self::outcome::{Undone, has_expired, known_since};
use crate::args::UndoArgs;
use crate::client::{Addr, Client};
use crate::exit::Exit;
use crate::output::Output;
use crate::partitions::{Role, Source, bytes, cost};
use crate::past::{Changed, Copies, PATIENCE, Span};
use crate::router::{Batch, Router};
use crate::task::each_partition;
use crate::write::write;

/// Partitions that are read at one time.
const CONNECTIONS: usize = 4;
/// Maximum number of times that the keys of one page are written, each time with several attempts.
const WRITES_MAX: u32 = 3;

/// A restore of many keys.
struct Undo {
    prefix: Vec<u8>,
    span: Span,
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
            workers.push((copies.clone(), Router::to_primaries(addr).await?));
        }
        let (what, undo) = (if self.execution.is_some() { "restore" } else { "plan" }, Arc::new(self));
        let work = move |mut worker: (Copies, Router), partition| {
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
        (copies, router): &mut (Copies, Router),
        partition: Partition,
    ) -> anyhow::Result<Undone> {
        let is_planned = self.execution.as_ref().is_some_and(|it| !it.incomplete.contains(&partition));
        let patience = if is_planned { PATIENCE } else { Duration::ZERO };
        let (mut undone, mut next) = (Undone::default(), Some(0));
        while let Some(from) = next {
            let page = copies.changed(partition, (self.span, &self.prefix, from), patience).await?;
            next = page.next;
            if page.covers(self.span) {
                page.later.iter().for_each(|key| undone.overtaken.note(key));
                self.set_back(router, page.keys, &mut undone).await?;
            } else if is_planned {
                bail!(
                    "the history of partition {partition} has ended meanwhile: {}",
                    known_since(page.since_ms)
                );
            } else {
                undone.incomplete = vec![(partition, page.since_ms)];
                undone.note_unknown(&page.keys, &page.later);
            }
        }
        Ok(undone)
    }

    /// Writes the former records of these keys, unless this is a plan, and counts them.
    async fn set_back(
        &self,
        router: &mut Router,
        keys: Vec<Changed>,
        undone: &mut Undone,
    ) -> anyhow::Result<()> {
        let (mut present, mut absent) = (Vec::new(), Vec::new());
        for Changed { then, is_present } in keys {
            match (has_expired(&then, self.span.until_ms), is_present) {
                (true, _) => undone.expired += 1,
                (false, true) => present.push(then),
                (false, false) => absent.push(then),
            }
        }
        // At once: clients may change the keys meanwhile. One that they have created stays.
        for (records, is_present) in [(&present, true), (&absent, false)] {
            if self.execution.is_some()
                && write_patiently(router, records, is_present).await? != records.len() as u64
            {
                recount(router, records, is_present, undone).await?;
            } else {
                records.iter().for_each(|record| undone.note(record, is_present));
            }
        }
        if let Some(execution) = &self.execution {
            tokio::time::sleep(execution.budget.take(cost(&present) + cost(&absent))).await;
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
    records: &[Record],
    is_present: bool,
    undone: &mut Undone,
) -> anyhow::Result<()> {
    let slots = records.iter().map(|record| Some(slot_of(&record.key))).collect();
    let command = |at: usize| cmd("GET").arg(records.get(at).map(|record| &record.key[..])).to_owned();
    let answers = router.ask_all(&Batch { slots, command: &command }).await;
    let time = router.ask(&cmd("TIME"), records.first().map(|record| slot_of(&record.key))).await?;
    let (seconds, micros): (u64, u64) = redis::from_redis_value(time)?;
    for (record, answer) in records.iter().zip(answers) {
        let value = match answer.context("cannot check the keys that were written")? {
            Value::Nil => None,
            value => bytes(value),
        };
        if value.as_deref() == record.value.as_deref() {
            undone.note(record, is_present);
        } else if has_expired(record, seconds * 1000 + micros / 1000) {
            undone.expired += 1;
        } else {
            undone.overtaken.note(&record.key);
        }
    }
    Ok(())
}

/// Waits until every transaction that is decided now is in the history of its partitions.
async fn wait_for_transactions(addr: &Addr) -> anyhow::Result<()> {
    let mut source = Source::several(addr, 1, 0).await?.pop().context("there is no node to read from")?;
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

/// Runs `restore`.
pub(crate) async fn restore(addr: &Addr, args: UndoArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let after_ms = args.at.resolve(Client::connect(addr).await?.time_ms().await?)?;
    // Under protocol 1 a share that is applied after `until_ms` would count as a later change, and stay.
    let mut unsettled = settle(addr, &args).await?;
    let until_ms = Client::connect(addr).await?.time_ms().await?.max(after_ms);
    let undo = |execution| {
        let prefix = args.prefix.as_encoded_bytes().to_vec();
        Undo { prefix, span: Span { after_ms, until_ms }, execution }.run(addr)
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
        let executed = undo(Some(Execution { budget: Budget::new(args.rate.bytes_per_s), incomplete })).await;
        undone =
            executed.context("the restore has stopped; some keys may be set back; repeat the command")?;
    }
    undone.unsettled = unsettled;
    out.either(&undone.text(args.yes, after_ms), &undone.json(args.yes, after_ms))?;
    // A plan leaves nothing out yet: clients may have stopped when it is executed.
    Ok(Exit::yes(
        undone.is_whole() || !args.yes && undone.incomplete.is_empty() && undone.unsettled.is_none(),
    ))
}

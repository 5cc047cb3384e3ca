//! Writes all keys of a cluster, or of a stopped node's store, into a file that other programs read.
//!
//! The keys of a cluster are first copied into a store, as they are at one moment; a repeated command
//! continues that copy. Memory holds the index of that store and one page. A file gets its name when it is
//! complete and synced, and replaces no other file. An output that ends early ends within a record.

mod encoder;
mod sink;
mod workplace;

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use caskade_api::{Status, escape};
use caskade_client::target::TargetArgs;
use caskade_engine::replicated::Store;
use caskade_engine::slots::{Partition, all_partitions, is_reserved};
use caskade_engine::{Record, Version};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::block_in_place;

pub(crate) use self::encoder::line;
use self::encoder::{Encoder, torso};
use self::sink::Sink;
use self::workplace::{Job, Workplace};
use crate::args::{ExportArgs, Form};
use crate::client::{Addr, Client};
use crate::command::store::store_in;
use crate::exit::Exit;
use crate::mirror::{self, Mirror};
use crate::output::{bar, count};
use crate::read_only;

/// Bytes of records that are read together from a store.
const PAGE_BYTES: u64 = 4 << 20;

/// The keys of an export, in a store that nothing changes any more.
#[derive(Clone)]
struct Keys {
    store: Store,
    prefix: Arc<[u8]>,
    /// Time up to which keys have expired, in milliseconds since 1970; 0: unknown.
    time_ms: u64,
    /// Whether keys are missing, or older than they were.
    is_damaged: bool,
    /// Whether the store is a node's, of which the readable keys are better than none.
    is_rescue: bool,
}

/// Keeps only name and version of the keys without the prefix: the digests need no more.
impl Mirror for Keys {
    fn highest_version(&self, partition: Partition) -> Version {
        self.store.highest_version(partition)
    }

    fn digest(&self, partition: Partition) -> u64 {
        self.store.digest(partition)
    }

    fn apply(&self, mut records: Vec<Record>) -> anyhow::Result<()> {
        for record in records.iter_mut().filter(|record| !record.key.starts_with(&self.prefix)) {
            record.value = record.value.take().map(|_| Default::default());
        }
        Mirror::apply(&self.store, records).context("cannot keep the keys on this machine")
    }

    fn clear(&self, partition: Partition) -> anyhow::Result<()> {
        self.store.clear(partition)
    }

    fn mark_clean(&self, partition: Partition, up_to: Version) {
        self.store.mark_clean(partition, up_to);
    }
}

/// The progress of an export, as far as it matters after a failure.
#[derive(Default)]
struct Progress {
    workplace: Option<Workplace>,
    /// Whether the output has begun.
    is_writing: bool,
}

/// Exports the records.
pub(crate) async fn run(args: &ExportArgs, target: &TargetArgs) -> anyhow::Result<Exit> {
    let mut progress = Progress::default();
    let outcome = tokio::select! {
        biased;
        error = interruption() => Err(error),
        outcome = export(args, target, &mut progress) => outcome,
    };
    let (encoder, is_damaged) = outcome.map_err(|error| explain(&error, args, &progress))?;
    // If standard error is closed, the exit code still shows the result.
    let say = |text: &str| drop(writeln!(io::stderr(), "{}", escape::line(text)));
    say(&format!("{} keys exported", count(encoder.keys)));
    if let Some(changes) = encoder.changes() {
        say(&format!("caskctl: {changes}"));
    }
    let extension = args.output.as_ref().and_then(|output| output.extension()?.to_str());
    let named = extension.unwrap_or_default().to_ascii_lowercase();
    if args.format == Form::Jsonl && ["csv", "resp", "rdb"].contains(&named.as_str()) {
        say(&format!("caskctl: the file has JSON lines, despite its name; you may want --format {named}"));
    }
    if let Some(workplace) = progress.workplace {
        let path = workplace.path.clone();
        if let Err(error) = block_in_place(|| workplace.remove()) {
            say(&format!("caskctl: the export is complete, but {} stays: {error}", path.display()));
        }
    }
    if is_damaged {
        say("caskctl: the store is damaged: keys are missing in the output, or older than they were; \
             `caskctl store inspect --verify` lists the places");
    }
    Ok(Exit::yes(!is_damaged))
}

/// Returns when a signal asks the program to end, so that it removes its temporary directory.
async fn interruption() -> anyhow::Error {
    match (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) {
        (Ok(mut interrupt), Ok(mut terminate)) => tokio::select! {
            _ = interrupt.recv() => anyhow!("interrupted"),
            _ = terminate.recv() => anyhow!("terminated"),
            _ = hangup() => anyhow!("the terminal was closed"),
        },
        _ => std::future::pending().await,
    }
}

/// Returns at SIGHUP, unless that may be ignored, as under `nohup`: a handler would end the ignoring.
async fn hangup() -> Option<()> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // SIGHUP has the lowest bit.
    let is_heard = ignored.is_some_and(|mask| u128::from_str_radix(mask.trim(), 16).unwrap_or(1) & 1 == 0);
    if is_heard && let Ok(mut hangup) = signal(SignalKind::hangup()) {
        return hangup.recv().await;
    }
    std::future::pending().await
}

/// Returns an error with its meaning for the output. The result is text only: an export into a closed pipe
/// is not done.
fn explain(error: &anyhow::Error, args: &ExportArgs, progress: &Progress) -> anyhow::Error {
    match (&args.output, &progress.workplace) {
        (Some(_), None) => anyhow!("{error:#}"),
        (Some(output), Some(workplace)) => anyhow!(
            "{error:#}; the export has not made {}; repeat the command to continue, or remove {}",
            output.display(),
            workplace.path.display()
        ),
        (None, _) => {
            let mut stdout = io::stdout();
            if !progress.is_writing && !stdout.is_terminal() {
                // An empty output would be that of an empty cluster.
                let _ = stdout.write_all(torso(args.format)).and_then(|()| stdout.flush());
            }
            anyhow!("{error:#}; the output is not complete")
        }
    }
}

/// Returns the encoder with its counts, and whether the store is damaged.
async fn export(
    args: &ExportArgs,
    target: &TargetArgs,
    progress: &mut Progress,
) -> anyhow::Result<(Encoder, bool)> {
    let mut keys = collect(args, target, &mut progress.workplace).await?;
    let beside = progress.workplace.as_ref().filter(|_| args.output.is_some());
    let out = match beside {
        Some(workplace) => workplace.create_output()?,
        // `Stdout` would end its writes at line ends.
        None => File::from(io::stdout().as_fd().try_clone_to_owned()?),
    };
    progress.is_writing = true;
    let (encoder, first) = Encoder::begin(args.format, args.exact);
    let (is_file, (done, written)) = (beside.is_some(), oneshot::channel());
    // The runtime would wait for a thread of its own at the end, also while a pipe blocks it.
    std::thread::spawn(move || {
        let written =
            write(&mut keys, (encoder, first), out, is_file).map(|encoder| (encoder, keys.is_damaged));
        drop(keys);
        drop(done.send(written));
    });
    let (encoder, is_damaged) =
        written.await.context("a thread ended by a panic; this is a bug of caskctl")??;
    block_in_place(|| beside.map_or(Ok(()), Workplace::finish))?;
    Ok((encoder, is_damaged))
}

/// Opens the store to export, or copies the cluster into one.
async fn collect(
    args: &ExportArgs,
    target: &TargetArgs,
    place: &mut Option<Workplace>,
) -> anyhow::Result<Keys> {
    let prefix = args.prefix.as_encoded_bytes();
    let job = |cluster_id| Job { cluster_id, prefix: prefix.to_vec() };
    if let Some(directory) = &args.store {
        let path = store_in(directory);
        if !path.is_dir() {
            bail!("{} is no directory", path.display());
        }
        let (store, recovery) = block_in_place(|| read_only::open(&path))?;
        *place = args.output.as_ref().map(|output| Workplace::beside(output, &job(None))).transpose()?;
        return Ok(Keys {
            store,
            prefix: prefix.into(),
            time_ms: 0,
            is_damaged: recovery.is_damaged(),
            is_rescue: true,
        });
    }
    let addr = Addr::of(target.read()?).await;
    let mut client = Client::connect(&addr).await?;
    let status = client.question(&redis::cmd("CASK.STATUS")).await?;
    let workplace = place.insert(match &args.output {
        Some(output) => Workplace::beside(output, &job(Some(client.read::<Status>(&status)?.cluster_id)))?,
        None => Workplace::temporary()?,
    });
    let store = block_in_place(|| workplace.records())?;
    let keys = Keys { store, prefix: prefix.into(), time_ms: 0, is_damaged: false, is_rescue: false };
    let updated = mirror::update(&addr, "export", &keys, 0).await?;
    Ok(Keys { time_ms: updated.moment_ms.unwrap_or(0), ..keys })
}

/// Encodes all keys. Blocks.
fn write(
    keys: &mut Keys,
    (mut encoder, first): (Encoder, Vec<u8>),
    out: File,
    is_file: bool,
) -> anyhow::Result<Encoder> {
    let failed = "cannot write the output";
    let (is_terminal, mut sink) = (out.is_terminal(), Sink::new(out));
    let mut add = |part: Vec<u8>| match is_terminal {
        true => sink.add(escape::lines(&part).as_bytes()).context(failed),
        false => sink.add(&part).context(failed),
    };
    add(first)?;
    let bar = bar("write", all_partitions().len() as u64);
    for partition in all_partitions() {
        let mut after = Some(0);
        while let Some(from) = after {
            let (page, unreadable) = keys.store.readable_changes(partition, from, PAGE_BYTES);
            keys.is_damaged |= unreadable > 0;
            ensure!(!keys.is_damaged || keys.is_rescue, "the copy of the keys on this machine is damaged");
            after = page.more.then_some(page.up_to);
            for record in page.records.iter().filter(|record| record.is_present(keys.time_ms)) {
                if record.key.starts_with(&keys.prefix) && !is_reserved(&record.key) {
                    add(encoder.encode(record))?;
                }
            }
        }
        bar.inc(1);
    }
    add(encoder.end())?;
    let out = sink.finish().context(failed)?;
    if is_file {
        out.sync_all().context(failed)?;
    }
    bar.finish_and_clear();
    Ok(encoder)
}

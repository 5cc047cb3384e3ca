//! Writes all keys of a cluster, or of a stopped node's store, into a file that other programs read.
//!
//! The keys of a cluster are first copied into a store, as they are at one moment; a repeated command
//! continues that copy. Memory holds the index of that store and one bucket of [`page_spool`]. A file gets
//! its name when it is complete and synced, and replaces no other file. An output that ends early ends within
//! a record.

mod commands;
mod encoder;
pub mod follow;
mod json;
mod keys;
mod page_spool;
mod records;
mod sink;
mod workplace;

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use caskade_api::{advice, escape};
use caskade_client::target::TargetArgs;
use caskade_engine::Record;
use caskade_engine::options::Budget;
use caskade_kv::collection::name_of;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use self::encoder::{Encoder, Survey, torso};
pub(crate) use self::json::line;
use self::keys::Keys;
use self::page_spool::PageSpool;
use self::sink::Sink;
use self::workplace::{Job, Workplace};
use crate::args::{ExportArgs, Form};
use crate::backup::setup::Part;
use crate::client::{Addr, Client, ClientError};
use crate::clock::block_in_place;
use crate::exit::Exit;
use crate::mirror::continuity;
use crate::output::{Output, count};
use crate::store::stopped::{self, Stopped};
use crate::store::store_in;
use crate::{collections, members, mirror};

/// Maximum number of copies of a cluster whose databases are swapped meanwhile.
const COPIES_MAX: u32 = 10;

/// The progress of an export, as far as it matters after a failure.
#[derive(Default)]
struct Progress {
    workplace: Option<Workplace>,
    /// Whether the output has begun.
    is_writing: bool,
    /// The code of each library of functions; `None`: the user may not read them.
    libraries: Option<Vec<Vec<u8>>>,
    /// The [gaps](Stopped::gaps) of a node's store.
    gaps: Vec<String>,
}

/// Exports the records.
pub async fn run(args: &ExportArgs, target: &TargetArgs, out: &mut Output) -> anyhow::Result<Exit> {
    if let Some((path, url)) = args.standby.follow.as_ref().zip(args.standby.to.as_ref()) {
        return follow::run(path, url, &args.standby, target, out).await.map_err(crate::exit::as_text);
    }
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
    encoder.changes().iter().for_each(|change| say(&format!("caskctl: {change}")));
    match progress.libraries.as_ref().map(Vec::len) {
        None if encoder.can_hold_functions() => {
            say("caskctl: the output lacks any library of functions; allow the user +function|list");
        }
        Some(libraries) if libraries > encoder.libraries => say(&format!(
            "caskctl: the output lacks {libraries} libraries of functions; an export of all keys with \
             --format rdb or resp has them, except for Redis 6"
        )),
        _ => {}
    }
    progress.gaps.iter().for_each(|gap| say(&format!("caskctl: {gap}")));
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
        let place = advice::quoted(&args.store.as_deref().unwrap_or(Path::new("DIR")).to_string_lossy());
        say(&format!(
            "caskctl: the store is damaged: keys are missing in the output, or older than they were; \
             `caskctl store inspect --verify {place}` lists the places"
        ));
    }
    Ok(Exit::yes(!is_damaged && progress.gaps.is_empty()))
}

/// Returns when a signal asks the program to end, so that it removes its temporary directory.
pub async fn interruption() -> anyhow::Error {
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
    if crate::platform::hears_hangup()
        && let Ok(mut hangup) = signal(SignalKind::hangup())
    {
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
    let mut keys = collect(args, target, progress).await?;
    let beside = progress.workplace.as_ref().filter(|_| args.output.is_some());
    let out = match beside {
        Some(workplace) => workplace.create_output()?,
        // `Stdout` would end its writes at line ends.
        None => File::from(io::stdout().as_fd().try_clone_to_owned()?),
    };
    progress.is_writing = true;
    let format = (args.format, args.exact, args.redis_6);
    // A part of the keys may be loaded beside another application, whose libraries must stay.
    let is_whole = keys.prefix.is_empty() && keys.only.is_none() && !args.redis_6;
    let libraries = progress.libraries.clone().filter(|_| is_whole).unwrap_or_default();
    let (is_file, (done, written)) = (beside.is_some(), oneshot::channel());
    let scratch: PathBuf = progress.workplace.as_ref().map_or_else(std::env::temp_dir, |it| it.path.clone());
    // The runtime would wait for a thread of its own at the end, also while a pipe blocks it.
    std::thread::spawn(move || {
        let written = write((&mut keys, &libraries), format, (out, is_file), &scratch);
        let written = written.map(|encoder| (encoder, keys.is_damaged));
        drop(keys);
        drop(done.send(written));
    });
    let (encoder, is_damaged) =
        written.await.context("a thread ended by a panic; this is a bug of caskctl")??;
    block_in_place(|| beside.map_or(Ok(()), Workplace::finish))?;
    Ok((encoder, is_damaged))
}

/// Opens the store to export, or copies the cluster into one.
async fn collect(args: &ExportArgs, target: &TargetArgs, progress: &mut Progress) -> anyhow::Result<Keys> {
    let place = &mut progress.workplace;
    let prefix = args.prefix.as_encoded_bytes();
    let job = |cluster_id, correction_epoch| Job { cluster_id, correction_epoch, prefix: prefix.to_vec() };
    if let Some(directory) = &args.store {
        let Stopped { store, is_damaged, databases, correction, libraries, gaps } =
            block_in_place(|| stopped::open(&store_in(directory)))?;
        (progress.libraries, progress.gaps) = (Some(libraries), gaps);
        *place = args.output.as_ref().map(|output| Workplace::beside(output, &job(None, 0))).transpose()?;
        return Ok(Keys {
            store,
            prefix: prefix.into(),
            databases,
            only: target.read().ok().and_then(|target| target.login.database()),
            time_ms: 0,
            correction,
            is_damaged,
            is_rescue: true,
        });
    }
    let addr = Addr::of(target.find().await?).await;
    let mut client = Client::connect(&addr).await?;
    let status = members::status(&mut client).await?;
    // A user who may only read keys can still export them.
    progress.libraries = match Part::Functions.save(&mut client).await {
        Err(ClientError::Refused { .. }) => None,
        libraries => Some(libraries?.into_iter().map(|(_, code)| code).collect()),
    };
    let workplace = place.insert(match &args.output {
        Some(output) => {
            Workplace::beside(output, &job(Some(status.cluster_id.clone()), status.correction_epoch))?
        }
        None => Workplace::temporary()?,
    });
    let store = block_in_place(|| workplace.records())?;
    let (databases, only) = (client.databases().await?, addr.database());
    let mut keys = Keys {
        store,
        prefix: prefix.into(),
        databases,
        only,
        time_ms: 0,
        correction: caskade_kv::Correction::NONE,
        is_damaged: false,
        is_rescue: false,
    };
    for _ in 0..COPIES_MAX {
        let updated = mirror::update(&addr, "export", &keys, &Budget::default()).await?;
        continuity::confirm(&addr, &status).await?;
        keys.time_ms = updated.moment_ms.unwrap_or(0);
        if std::mem::replace(&mut keys.databases, updated.databases) == keys.databases {
            return Ok(keys);
        }
    }
    bail!("clients swap the databases again and again, so that their numbers at the moment are unknown")
}

/// Encodes all keys, and these libraries. `scratch` is the directory for a temporary file. Blocks.
fn write(
    (keys, libraries): (&mut Keys, &[Vec<u8>]),
    (form, is_exact, is_for_redis_6): (Form, bool, bool),
    (out, is_file): (File, bool),
    scratch: &Path,
) -> anyhow::Result<Encoder> {
    let failed = "cannot write the output";
    let (is_terminal, mut sink) = (out.is_terminal(), Sink::new(out));
    let mut add = |part: Vec<u8>| match is_terminal {
        true => sink.add(escape::lines(&part).as_bytes()).context(failed),
        false => sink.add(&part).context(failed),
    };
    // Before the survey, which leaves a part of the cold pages in the page cache.
    let spool = PageSpool::begin(&keys.store, scratch);
    let survey = if form == Form::Jsonl { Survey::default() } else { keys.survey()? };
    let survey = Survey { has_functions: !libraries.is_empty(), ..survey };
    let (mut encoder, first) = Encoder::begin(form, is_exact, survey);
    if is_for_redis_6 {
        encoder.restrict_to_redis_6()?;
    }
    add(first)?;
    libraries.iter().try_for_each(|code| encoder.library(code, &mut add))?;
    let mut lacks_pages = false;
    let is_whole = keys.each_with_pages(spool, |database, stored, pages| {
        // The head of a string that lacks a page is no collection either.
        let record = Record {
            key: name_of(&stored.key),
            ..collections::whole(stored, pages).unwrap_or_else(|_| stored.clone())
        };
        if !caskade_kv::is_head(record.user_flags) {
            return encoder.string(database, &record, &mut add);
        }
        let collection = collections::open(stored, pages);
        // A collection is whole or absent.
        if keys.is_rescue && !collection.as_ref().is_ok_and(|collection| collection.check().is_ok()) {
            lacks_pages = true;
            return Ok(());
        }
        let written = encoder.collection((database, &record), &collection?, keys.time_ms, &mut add);
        written.with_context(|| format!("cannot export {}", escape::quoted(&record.key)))
    })?;
    keys.is_damaged |= lacks_pages || !is_whole;
    add(encoder.end())?;
    let out = sink.finish().context(failed)?;
    if is_file {
        out.sync_all().context(failed)?;
    }
    Ok(encoder)
}

//! Writes the keys of another server, or of a file, into a cluster; or compares both.
//!
//! Exit code 0 means that every part of the source is imported, or is left out with the user's consent. A
//! file is read to its end before the first write. Keys are deleted only with `--delete`, and only after the
//! whole source was seen. The source stays as it is.

mod account;
mod aof;
mod bitop;
mod build;
mod cluster;
mod elements;
mod execute;
mod file;
mod follow;
mod libraries;
mod lines;
mod live;
mod manifest;
mod memcached;
mod other_types;
mod rdb;
mod replay;
mod server;
mod shards;
mod spill;
mod stage;
mod state;
mod surplus;

use std::io::{self, Write as _};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use caskade_api::Status;
use caskade_client::target::TargetArgs;
use serde_json::json;

use self::account::{Counted, NAMED_MAX, shown};
use self::cluster::Import;
use self::stage::Stage;
use self::state::{Job, State};
use self::surplus::{Surplus, Treatment};
use crate::args::ImportArgs;
use crate::client::{Addr, Client};
use crate::clock::block_in_place;
use crate::exit::Exit;
use crate::output::{Output, count};

/// The schemes of the URL of a Redis server.
const SCHEMES: [&str; 4] = ["redis", "rediss", "valkey", "valkeys"];

/// Imports the keys of the source.
pub async fn run(args: &ImportArgs, target: &TargetArgs, out: &mut Output) -> anyhow::Result<Exit> {
    if let Some(path) = &args.follow {
        return follow::run(path, args, target, out).await.map_err(crate::exit::as_text);
    }
    let addr = Addr::of(target.find().await?).await;
    let mut import = Import::connect(&addr, args).await?;
    read(&mut import, &addr, args).await?;
    libraries::import(&addr, args, &mut import.account).await;
    let forbidden = import.account.forbids_deletion().filter(|_| args.delete);
    let treatment = match (args.delete, args.verify) {
        (true, _) if forbidden.is_none() => Treatment::Delete,
        (_, true) => Treatment::Count,
        _ => Treatment::Sample,
    };
    let Surplus { keys: surplus, spared } = match treatment {
        // With a gap, a key that was not seen may be in the source nevertheless.
        _ if import.account.has_gaps() || !(args.replace || args.verify) => Surplus::default(),
        // The import is done without this search, which needs further rights.
        Treatment::Sample => surplus::find(&mut import, treatment).await.unwrap_or_else(|error| {
            import.account.notes.push(format!("keys that only the cluster has are unknown: {error:#}"));
            Surplus::default()
        }),
        _ => surplus::find(&mut import, treatment)
            .await
            .context("cannot find the keys that only the cluster has")?,
    };
    if !args.verify {
        crate::durable::sync_cluster(import.router.addr()).await?;
    }
    import.state.take().map_or(Ok(()), State::finish)?;
    report(&import, (&surplus, treatment), out)?;
    let remedies = import.account.remedies();
    if !remedies.is_empty() {
        let verb = if args.verify { "compared" } else { "imported" };
        let _ = writeln!(io::stderr(), "caskctl: not all keys are {verb}; {}", remedies.join("; "));
    }
    if let Some(reason) = forbidden {
        let _ = writeln!(io::stderr(), "caskctl: no key was deleted, because {reason}");
    }
    for number in &spared {
        let _ = writeln!(
            io::stderr(),
            "caskctl: no key of database {number} was deleted, because the source has none there; \
             --database 0 limits the import to one database"
        );
    }
    let misses = import.account.prefix_misses();
    if misses {
        let prefix = shown(&import.account.prefix);
        let _ = writeln!(io::stderr(), "caskctl: no key of the source begins with {prefix}; check --prefix");
    }
    if import.account.lacks_skippable() {
        return Ok(Exit::Failed);
    }
    let is_equal = import.compared.is_none_or(|compared| compared.is_equal() && surplus.count == 0);
    Ok(Exit::yes(is_equal && remedies.is_empty() && forbidden.is_none() && spared.is_empty() && !misses))
}

/// Passes every key of the source to the import.
async fn read(import: &mut Import, addr: &Addr, args: &ImportArgs) -> anyhow::Result<()> {
    match args.source.split_once("://") {
        Some(("memcached", address)) => {
            ensure!(import.account.database == 0, "memcached has no databases; leave --database out");
            import.account.takes_all = false;
            let address = memcached::address(address)?;
            resume(import, addr, args, format!("memcached://{address}")).await?;
            let opened = block_in_place(|| memcached::reader(address, &import.clock, &mut import.account));
            let reader = opened.map_err(|error| import.ended(&error))?;
            import.add_all(reader).await
        }
        Some((scheme, _)) if SCHEMES.contains(&scheme.trim_end_matches("+sentinel")) => {
            let source = server::of_url(&args.source, &mut import.account).await?;
            resume(import, addr, args, format!("redis://{source}")).await?;
            server::read(import, &source).await
        }
        // A colon may begin a password.
        Some((scheme, _)) if !scheme.contains(':') => bail!(
            "{}:// is no known kind of source; nothing was written; name a file, redis://HOST:PORT, \
             rediss://HOST:PORT, redis+sentinel://HOST:PORT/NAME or memcached://HOST:PORT",
            shown(scheme.as_bytes())
        ),
        _ => {
            refuse_address(&args.source)?;
            let stage = Stage::new(import.spill.clone());
            let loaded =
                block_in_place(|| file::load(&args.source, stage, &import.clock, &mut import.account));
            let (stage, identity) = loaded.map_err(|error| import.ended(&error))?;
            ensure!(
                !(args.delete && import.account.is_lines),
                "--delete needs a source that is known to be complete, and JSON lines have no mark at their \
                 end; nothing was written; import a file of `caskctl export --format rdb`, or leave \
                 --delete out: --verify names the keys that only the cluster has"
            );
            resume(import, addr, args, identity).await?;
            add_staged(import, stage).await
        }
    }
}

/// Passes the keys of a file to the import, database by database.
async fn add_staged(import: &mut Import, mut stage: Stage) -> anyhow::Result<()> {
    for database in stage.sizes().into_keys() {
        let mut places = block_in_place(|| stage.take_places(database)).into_iter();
        if import.enter(database).await? {
            let next = |account: &mut _| {
                let record =
                    |place| stage.read(place).map(|entry| stage.record(database, entry, account)).transpose();
                Ok(places.find_map(record).transpose()?)
            };
            import.add_all(next).await?;
        } else {
            block_in_place(|| {
                places.try_for_each(|place| stage.leave_out(database, place, &mut import.account))
            })?;
        }
    }
    Ok(())
}

/// Fails for a source that is no file and resembles the address of a server. Repeats no password.
fn refuse_address(source: &str) -> anyhow::Result<()> {
    let Some((_, port)) = source.split_once(':').filter(|_| !Path::new(source).exists()) else {
        return Ok(());
    };
    let address = if port.parse::<u16>().is_ok() { source } else { "HOST:PORT" };
    bail!(
        "the source is neither a URL nor a file that exists; nothing was written; a server is named as \
         redis://{address} or memcached://{address}"
    )
}

/// Opens the file of `--state`, if there is that flag.
async fn resume(import: &mut Import, addr: &Addr, args: &ImportArgs, source: String) -> anyhow::Result<()> {
    let Some(path) = &args.state else { return Ok(()) };
    let mut client = Client::connect(addr).await?;
    let status = client.question(&redis::cmd("CASK.STATUS")).await?;
    let job = Job {
        caskade_import_into: client.read::<Status>(&status)?.cluster_id,
        source,
        database: import.account.database,
        prefix: import.account.prefix.clone(),
        replace: args.replace,
    };
    let (state, done) = block_in_place(|| State::open(path, &job)).map_err(|error| import.ended(&error))?;
    (import.state, import.account.done) = (Some(state), done);
    Ok(())
}

fn report(import: &Import, (surplus, treatment): (&Counted, Treatment), out: &mut Output) -> io::Result<()> {
    let Import { written, left_out, expired, account, compared, .. } = import;
    let mut json = json!({ "written": written, "left_out": left_out });
    let mut text = if let Some(compared) = compared {
        compared.add_to(&mut json);
        compared.text()
    } else {
        json["expired"] = expired.count.into();
        json["expired_examples"] = expired.json();
        format!(
            "{} keys imported; {} exist or have expired, and were left out",
            count(*written),
            count(*left_out)
        )
    };
    if compared.is_none() && expired.count > 0 {
        let unit = if account.is_lines { "; expires_ms is in milliseconds since 1970" } else { "" };
        text.push_str(&format!("\n{} of them have expired{unit}{}", count(expired.count), expired.text()));
    }
    if account.resumed > 0 {
        text.push_str(&format!("\n{} keys were written by an earlier run", count(account.resumed)));
    }
    json["only_in_cluster"] = surplus.count.into();
    json["only_in_cluster_examples"] = surplus.json();
    json["deleted"] = if treatment == Treatment::Delete { surplus.count } else { 0 }.into();
    if surplus.count > 0 {
        let is_sample = treatment == Treatment::Sample && surplus.count > NAMED_MAX as u64;
        let number = format!("{}{}", if is_sample { "at least " } else { "" }, count(surplus.count));
        text.push_str(&match treatment {
            Treatment::Delete => format!("\n{number} keys that the source does not have were deleted"),
            _ if account.is_lines => format!("\n{number} keys are only in the cluster"),
            _ => format!("\n{number} keys are only in the cluster; --replace --delete deletes them"),
        });
        text.push_str(&surplus.text());
    }
    account.libraries.add_to(&mut text, &mut json);
    account.add_to(&mut json);
    out.either(&(text + &account.text()), &json)?;
    out.flush()
}

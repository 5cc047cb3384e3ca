//! Writes the keys of a backup into a cluster, and compares them.
//!
//! A key is written by an ordinary write, which the cluster orders and replicates. So the cluster may have
//! any nodes, and clients may use it meanwhile. An interrupted restore can be repeated.

use std::collections::HashMap;
use std::ffi::OsString;
use std::sync::Arc;
use std::time::Instant;

use caskade_api::glob;
use caskade_client::units;
use caskade_engine::options::Budget;
use caskade_engine::slots::{Partition, is_reserved};
use caskade_engine::{ContentSum, Record};
use serde_json::json;
use tokio::task::block_in_place;

use super::description::Description;
use super::setup;
use crate::args::RestoreArgs;
use crate::client::{Addr, Client};
use crate::compare::{self, Compared};
use crate::exit::Exit;
use crate::output::{Output, count};
use crate::partitions::{Role, Source, cost};
use crate::router::Router;
use crate::task::each_partition;
use crate::write::write;

/// Connections that write or compare partitions concurrently.
const CONNECTIONS: usize = 8;
/// Maximum number of comparisons of a page in which a key expires meanwhile, and so seems to be absent.
const COMPARISONS_MAX: u32 = 5;
/// Bytes of records that are sent together.
pub(super) const BATCH_BYTES: u64 = 256 << 10;

/// The pages of a partition. Each call of `next` may block.
pub(super) type Pages<'a> = Box<dyn Iterator<Item = anyhow::Result<Vec<Record>>> + Send + 'a>;

/// The records of a backup. Several threads read different partitions at one time.
pub(super) trait Records: Send + Sync {
    /// Returns the live records of a partition, each key once, in pages of about [`BATCH_BYTES`]. May block.
    /// A restore calls it up to three times for each partition.
    fn pages(&self, partition: Partition) -> Pages<'_>;
}

/// A backup that was checked, and is ready to be restored.
pub(super) struct Opened<'a> {
    pub(super) number: u32,
    pub(super) description: &'a Description,
    pub(super) records: Arc<dyn Records>,
    /// Number of the backup's keys that `records` lacks.
    pub(super) missing: u64,
    /// Lines about damage that the restore cannot make up for. With any of them its answer is no.
    pub(super) notes: Vec<String>,
}

/// The records to restore.
#[derive(Clone)]
struct Wanted {
    records: Arc<dyn Records>,
    prefix: Arc<[u8]>,
    pattern: Arc<[u8]>,
    /// Text before the new names of the keys.
    under: Arc<[u8]>,
    /// Pace of the writes, and of the questions about single keys.
    budget: Budget,
}

impl Wanted {
    /// Returns whether all keys are wanted, under their own names.
    fn is_whole_backup(&self) -> bool {
        self.prefix.is_empty() && *self.pattern == *b"*" && self.under.is_empty()
    }

    /// Returns the pages of a partition, for [`Wanted::next`] or [`Wanted::paced`].
    fn pages(&self, partition: Partition) -> Pages<'_> {
        block_in_place(|| self.records.pages(partition))
    }

    /// Returns the next records like [`Wanted::next`], when they may be sent.
    async fn paced(&self, pages: &mut Pages<'_>) -> anyhow::Result<Option<Vec<Record>>> {
        let Some(records) = self.next(pages)? else { return Ok(None) };
        let pause = self.budget.take(cost(&records));
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        Ok(Some(records))
    }

    /// Returns the wanted records of the next page, under their new names; `None` after the last page.
    fn next(&self, pages: &mut Pages<'_>) -> anyhow::Result<Option<Vec<Record>>> {
        let Some(mut records) = block_in_place(|| pages.next()).transpose()? else { return Ok(None) };
        let is_wanted = |key: &[u8]| {
            key.starts_with(&self.prefix) && glob::matches(&self.pattern, key, false) && !is_reserved(key)
        };
        records.retain(|record| record.value.is_some() && is_wanted(&record.key));
        if !self.under.is_empty() {
            for record in &mut records {
                record.key = [&self.under[..], &record.key[..]].concat().into();
            }
        }
        Ok(Some(records))
    }

    /// Calls `visit` with every record of a partition.
    fn each(&self, partition: Partition, mut visit: impl FnMut(&Record)) -> anyhow::Result<()> {
        let mut pages = self.pages(partition);
        while let Some(records) = self.next(&mut pages)? {
            records.iter().for_each(&mut visit);
        }
        Ok(())
    }

    /// Returns the sum of the records of a partition, and the number of those that have expired.
    fn sum(&self, partition: Partition, now_ms: u64) -> anyhow::Result<(ContentSum, u64)> {
        let (mut sum, mut records) = (ContentSum::default(), 0);
        self.each(partition, |record| {
            sum.add(record, now_ms);
            records += 1;
        })?;
        Ok((sum, records - sum.keys))
    }
}

/// Result of writing.
#[derive(Clone, Copy, Debug, Default)]
struct Written {
    keys: u64,
    /// Keys that existed and stayed, or have expired since the backup.
    left_out: u64,
}

/// Writes a backup into the cluster, compares the two, and prints the result.
pub(super) async fn run(
    addr: &Addr,
    backup: Opened<'_>,
    args: &RestoreArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let Opened { number, description, records, missing, notes } = backup;
    let mut setup = setup::Restore::plan(addr, &description.setup, args).await?;
    let bytes = |text: &OsString| Arc::from(text.as_encoded_bytes());
    let (prefix, pattern, under) = (bytes(&args.prefix), bytes(&args.pattern), bytes(&args.under));
    let budget = Budget::new(args.rate.bytes_per_s);
    let wanted = Wanted { records, prefix, pattern, under, budget };
    let mut written = Written::default();
    if !args.dry_run {
        written = write_all(addr, &wanted, args).await?;
    }
    let compared = compare_all(addr, wanted).await?;
    setup.run(addr).await?;
    let mut json = json!({
        "number": number,
        "written": written.keys,
        "left_out": written.left_out,
        "missing": missing,
        "moment_ms": description.moment_ms,
        "notes": notes,
    });
    compared.add_to(&mut json);
    if args.dry_run {
        json["would_write"] = (compared.absent + replaced(args, &compared)).into();
    }
    let mut text = text(number, args, written, &compared);
    setup.add_to(&mut text, &mut json);
    if let Some(moment_ms) = description.moment_ms {
        text.push_str(&format!("\nthe backup has the state of {} UTC", units::date_and_time(moment_ms)));
    }
    if missing > 0 {
        text.push_str(&format!(
            "\n{} keys of the backup are damaged or in doubt, and were left out",
            count(missing)
        ));
    }
    notes.iter().for_each(|note| text.push_str(&format!("\n{note}")));
    out.either(&text, &json)?;
    out.flush()?;
    Ok(Exit::yes(
        (args.dry_run || compared.is_equal() && setup.is_equal()) && missing == 0 && notes.is_empty(),
    ))
}

async fn routers(addr: &Addr) -> anyhow::Result<Vec<Router>> {
    let mut routers = Vec::with_capacity(CONNECTIONS);
    for _ in 0..CONNECTIONS {
        routers.push(Router::to_primaries(addr).await?);
    }
    Ok(routers)
}

async fn write_all(addr: &Addr, wanted: &Wanted, args: &RestoreArgs) -> anyhow::Result<Written> {
    let (wanted, replace) = (wanted.clone(), args.replace);
    let write = move |mut router: Router, partition| {
        let wanted = wanted.clone();
        async move {
            let (mut written, mut pages) = (Written::default(), wanted.pages(partition));
            while let Some(records) = wanted.paced(&mut pages).await? {
                let keys = write(&mut router, &records, replace).await?;
                written.keys += keys;
                written.left_out += (records.len() as u64).saturating_sub(keys);
            }
            Ok((router, written))
        }
    };
    let written = each_partition(addr, "restore", routers(addr).await?, write).await?;
    Ok(written.iter().fold(Written::default(), |sums, written| Written {
        keys: sums.keys + written.keys,
        left_out: sums.left_out + written.left_out,
    }))
}

/// Compares all wanted records with those of the cluster.
async fn compare_all(addr: &Addr, wanted: Wanted) -> anyhow::Result<Compared> {
    let bytes_per_s = wanted.budget.bytes_per_s();
    let compared = if wanted.is_whole_backup() {
        let compare = move |mut source: Source, partition| {
            let wanted = wanted.clone();
            async move {
                let compared = compare(&mut source, &wanted, partition).await?;
                Ok((source, compared))
            }
        };
        each_partition(addr, "compare", Source::several(addr, CONNECTIONS, bytes_per_s).await?, compare)
            .await?
    } else {
        let asked = Instant::now();
        let clock = (asked, Client::connect(addr).await?.time_ms().await?);
        let compare = move |mut router: Router, partition| {
            let wanted = wanted.clone();
            async move {
                let compared = compare_keys(&mut router, &wanted, partition, clock).await?;
                Ok((router, compared))
            }
        };
        each_partition(addr, "compare", routers(addr).await?, compare).await?
    };
    Ok(compared.into_iter().fold(Compared::default(), Compared::plus))
}

/// Compares the wanted records of a partition with those of the cluster.
async fn compare(source: &mut Source, wanted: &Wanted, partition: Partition) -> anyhow::Result<Compared> {
    let now_ms = source.time_ms(partition).await?;
    let (sum, expired) = wanted.sum(partition, now_ms)?;
    if source.sum(partition).await? == sum {
        return Ok(Compared { equal: sum.keys, expired, ..Compared::default() });
    }
    let mut there = HashMap::new();
    let mut after = 0;
    loop {
        let page = source.page(Role::Primary, partition, after).await?;
        for record in page.records {
            match record.value {
                Some(_) => drop(there.insert(record.key.clone(), (content(&record), record.expiry_ms))),
                None => drop(there.remove(&record.key)),
            }
        }
        after = page.up_to;
        if page.digest.is_some() {
            break;
        }
    }
    // A key that has expired during the reading may be gone already.
    let (now_ms, mut compared) = (source.time_ms(partition).await?, Compared::default());
    wanted.each(partition, |record| {
        let there = there.get(&record.key).filter(|(_, expiry_ms)| *expiry_ms == 0 || *expiry_ms > now_ms);
        let is_equal = there.map(|(there, _)| *there == content(record));
        compared.add(record, is_equal, now_ms);
    })?;
    Ok(compared)
}

/// Compares the wanted records of a partition key by key, without reading the other keys of the cluster.
/// The last argument is an instant, and a cluster time that was read after it.
async fn compare_keys(
    router: &mut Router,
    wanted: &Wanted,
    partition: Partition,
    (asked, time_ms): (Instant, u64),
) -> anyhow::Result<Compared> {
    let now_ms = || time_ms + asked.elapsed().as_millis() as u64;
    let (mut compared, mut pages) = (Compared::default(), wanted.pages(partition));
    while let Some(records) = wanted.paced(&mut pages).await? {
        for attempt in 1..=COMPARISONS_MAX {
            let before_ms = now_ms();
            let page = compare::compare(router, &records, 0, before_ms).await?;
            let expires = |record: &Record| (before_ms + 1..=now_ms()).contains(&record.expiry_ms);
            if page.is_equal() || attempt == COMPARISONS_MAX || !records.iter().any(expires) {
                compared = compared.plus(page);
                break;
            }
        }
    }
    Ok(compared)
}

/// Returns the sum of one record, expired or not.
fn content(record: &Record) -> ContentSum {
    let mut sum = ContentSum::default();
    sum.add(record, 0);
    sum
}

/// Returns the number of existing keys that a restore overwrites.
fn replaced(args: &RestoreArgs, compared: &Compared) -> u64 {
    if args.replace { compared.different + compared.equal } else { 0 }
}

fn text(number: u32, args: &RestoreArgs, written: Written, compared: &Compared) -> String {
    let mut text = if args.dry_run {
        let (absent, replaced) = (count(compared.absent), count(replaced(args, compared)));
        format!("backup {number}: a restore would write {absent} absent keys, and overwrite {replaced}")
    } else {
        format!(
            "backup {number}: wrote {} keys; {} exist or have expired, and were left out",
            count(written.keys),
            count(written.left_out)
        )
    };
    text.push('\n');
    text.push_str(&compared.text());
    let is_selection = !args.prefix.is_empty() || args.pattern != "*";
    if is_selection && compared.equal + compared.different + compared.absent + compared.expired == 0 {
        text.push_str("\nno key of the backup fits --prefix and --match, so none is restored");
    }
    if compared.different > 0 && !args.replace {
        text.push_str("\n--replace overwrites keys that exist");
    }
    text
}

//! `CASK.CHANGES partition FROM version [COUNT n] [BLOCK ms] [SUM] [TYPES|PAGES]`: the records of a partition
//! that are newer than a version. `$` stands for the newest version.
//!
//! The reply has the version up to which these are all new records, the digest of the partition at that
//! version (null: there are newer records), the horizon (see [`caskade_api::feed`]), and the records in the
//! order of their versions: key, value (null: the key was removed), version, expiry in milliseconds since
//! 1970 (0: none), flags. A reader repeats the command with the returned version. Expiries, also those of a
//! hash's fields, are in Unix time.
//!
//! To a client that has sent READONLY and does not block, a node replies from its own copy, if that is
//! in-sync. The digest is then that of the copy.
//!
//! With SUM, the reply has three numbers in place of the records: how many live keys these are, the sum of
//! the hashes of their contents (hexadecimal), and the bytes of all these records. So a reader that has the
//! same keys compares without receiving them.
//!
//! With TYPES, a reader states that it knows collections and databases. It receives their records as they are
//! stored: heads, pages, anchors, and keys with the prefix of their database. Any other reader is rejected
//! where there are such records. A string in pages is one plain record, except with PAGES, which includes
//! TYPES.
//!
//! `CASK.CHANGES AHEAD (partition version)...` is for a reader of many partitions. The node reads their next
//! changes from its own copies into memory, in few disk requests. For each partition the reply has the COUNT
//! to request next, its newest version, and the number of its records. It is null if the node's data fit into
//! its page cache.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use caskade_base::id::Partition;
use caskade_commands::content::UnixTimes;
use caskade_data::{ChangesQuery, NewRecords};
use caskade_engine::cold::Portion;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::tree_of;
use caskade_engine::{ContentSum, Record};
use caskade_kv::collection::{add_content, needs_types};

use super::context::{Context, Handled, later};
use super::errors::{integer, syntax_error, timeout};
use crate::bugs::FrontEndBug;
use crate::resp::encoder::Encoder;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;

/// Longest wait for a change, in milliseconds. BLOCK 0 waits this long, too. The reply then has no records.
const BLOCK_MS_MAX: u64 = 60_000;

/// The reply to a reader that would misread a record, or leave it out.
pub(super) const NEEDS_TYPES: &str = "ERR the cluster has collections or several databases, which this \
                                      reader does not know; nothing was returned; use a newer caskctl, or \
                                      the option TYPES";

/// The changes that a reader wants to receive.
#[derive(Clone, Copy, Default)]
struct Reader {
    wants_sums: bool,
    knows_types: bool,
    knows_pages: bool,
}

fn parse(args: Args<'_>) -> Result<(ChangesQuery, Reader), Refusal> {
    let partition = partition(args.get(1))?;
    let after = match args.get(3) {
        _ if !args.get(2).eq_ignore_ascii_case(b"from") => return Err(syntax_error()),
        b"$" => None,
        text => Some(version(text)?),
    };
    let mut query = ChangesQuery { partition, after, count: NonZeroU32::MAX, wait_ms: 0 };
    let (mut options, mut reader) = (args.from(4), Reader::default());
    while let Some(option) = options.next() {
        let mut value = || options.next().ok_or_else(syntax_error);
        match &option.to_ascii_lowercase()[..] {
            b"sum" => reader.wants_sums = true,
            b"types" => reader.knows_types = true,
            b"pages" => (reader.knows_types, reader.knows_pages) = (true, true),
            b"count" => {
                let count = integer(value()?)?.clamp(0, u32::MAX.into()) as u32;
                query.count = NonZeroU32::new(count).ok_or("ERR COUNT must be > 0")?;
            }
            b"block" => {
                let wait_ms = timeout(value()?)?.as_millis() as u64;
                query.wait_ms = if wait_ms == 0 { BLOCK_MS_MAX } else { wait_ms.min(BLOCK_MS_MAX) };
            }
            _ => return Err(syntax_error()),
        }
    }
    Ok((query, reader))
}

/// `CASK.CHANGES partition FROM version [COUNT n] [BLOCK ms] [SUM] [TYPES|PAGES]`
pub(super) fn changes(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if args.get(1).eq_ignore_ascii_case(b"ahead") {
        return ahead(context, args);
    }
    let (mut query, Reader { wants_sums, knows_types, knows_pages }) = parse(args)?;
    if !knows_types {
        check_strings_only(context, query.partition)?;
    }
    if context.within.is_some() {
        // As in Redis, no command blocks within a transaction.
        query.wait_ms = 0;
    }
    let readonly = context.client.readonly && query.wait_ms == 0;
    let (plane, mut room) = (context.server.plane.clone(), context.room());
    // A sum leaves out the keys that have expired, so it needs plain times.
    let marks_relative = context.client.marks_relative && !wants_sums;
    let found = async move {
        let of_copy = if readonly { plane.walker().changes_of_copy(query).await? } else { None };
        let mut found = match of_copy {
            Some(found) => found,
            None => plane.changes(query).await?,
        };
        if !knows_pages {
            super::whole::of_feed(&plane, &mut found).await?;
        }
        // They may be those of a string. A collection shows by its head.
        found.records.retain(|record| knows_types || tree_of(&record.key).is_none());
        if !knows_types && found.records.iter().any(needs_types) {
            return Err(NEEDS_TYPES.into());
        }
        let correction = plane.correction();
        to_unix_time(&mut found.records, UnixTimes::new(correction, marks_relative));
        Ok::<_, Refusal>((found, correction.to_unix_ms(plane.cluster_ms())))
    };
    if wants_sums {
        let found = async move { found.await.map(|(found, now_ms)| (sum(&found, now_ms), found)) };
        return later(context, found, |(sum, found), to| {
            write_begin(&found, to);
            to.array(3);
            to.integer(positive(sum.keys));
            to.bulk(format!("{:016x}", sum.hash).as_bytes());
            to.integer(positive(found.records.iter().map(Record::stored_bytes).sum()));
        });
    }
    let found = async move {
        let (found, _) = found.await?;
        room.take(found.records.iter().map(|record| record.stored_bytes() as usize).sum())?;
        Ok(found)
    };
    later(context, found, write)
}

/// `CASK.CHANGES AHEAD (partition version)...`
fn ahead(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if !args.len().is_multiple_of(2) || args.len() / 2 - 1 > all_partitions().len() {
        return Err("ERR CASK.CHANGES AHEAD takes up to 1024 pairs of a partition and a version".into());
    }
    let pair = |at: usize| Ok((partition(args.get(at))?, version(args.get(at + 1))?));
    let asked = (2..args.len()).step_by(2).map(pair).collect::<Result<Vec<_>, Refusal>>()?;
    if BTreeSet::from_iter(asked.iter().map(|(partition, _)| partition)).len() < asked.len() {
        return Err("ERR CASK.CHANGES AHEAD takes each partition once".into());
    }
    let plane = context.server.plane.clone();
    later(context, async move { Ok(plane.walker().next_round(asked).await) }, |portions, to| {
        let Some(portions) = portions else { return to.null() };
        to.array(portions.len());
        for Portion { changes, newest, records } in portions {
            to.array(3);
            [changes, newest, records].into_iter().for_each(|number| to.integer(positive(number)));
        }
    })
}

fn version(text: &[u8]) -> Result<u64, Refusal> {
    let refusal = "ERR a version is 0 or a positive integer, as CASK.CHANGES returns it, or $ after FROM";
    u64::try_from(integer(text)?).map_err(|_| refusal.into())
}

/// Rejects a reader that knows only strings of database 0, if this node's copy of a partition shows more.
pub(super) fn check_strings_only(context: &Context<'_>, partition: Partition) -> Result<(), Refusal> {
    // After a swap, the plain keys are those of another database.
    let is_swapped = context.server.directory.present().namespace(0).stored != 0;
    if is_swapped || context.server.plane.look_back().has_types(partition) {
        return Err(NEEDS_TYPES.into());
    }
    Ok(())
}

/// Parses the number of a partition.
pub(super) fn partition(text: &[u8]) -> Result<Partition, Refusal> {
    let number = u16::try_from(integer(text)?).ok().filter(|number| all_partitions().contains(number));
    number.ok_or_else(|| format!("ERR a partition is a number below {}", all_partitions().end).into())
}

fn sum(found: &NewRecords, now_ms: u64) -> ContentSum {
    let mut sum = ContentSum::default();
    found.records.iter().for_each(|record| add_content(&mut sum, record, now_ms));
    sum
}

fn write(found: NewRecords, to: &mut Encoder<'_>) {
    write_begin(&found, to);
    to.array(found.records.len());
    found.records.iter().for_each(|record| write_record(record, to));
}

/// Gives records the times that programs outside the cluster know.
pub(super) fn to_unix_time<'r>(records: impl IntoIterator<Item = &'r mut Record>, times: UnixTimes) {
    records.into_iter().for_each(|record| *record = times.of_record(record));
}

/// Returns the conversion of expiries that the connection has chosen.
pub(super) fn unix_times(context: &Context<'_>) -> UnixTimes {
    let marks_relative = context.client.marks_relative && !FrontEndBug::CopiesAreAbsolute.is_planted();
    UnixTimes::new(context.server.plane.correction(), marks_relative)
}

/// `CASK.EXPIRIES PLAIN|MARKED`
pub(super) fn expiries(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    context.client.marks_relative = match &args.get(1).to_ascii_lowercase()[..] {
        b"plain" => false,
        b"marked" => true,
        _ => return Err(syntax_error()),
    };
    context.ok()
}

/// Writes a record: key, value, version, expiry, flags.
pub(super) fn write_record(record: &Record, to: &mut Encoder<'_>) {
    to.array(5);
    to.bulk(&record.key);
    to.value_or_null(record.value.as_deref());
    to.integer(positive(record.version));
    to.integer(positive(record.expiry_ms));
    to.integer(positive(record.user_flags));
}

/// Writes the version, the digest and the horizon.
fn write_begin(found: &NewRecords, to: &mut Encoder<'_>) {
    to.array(4);
    to.integer(positive(found.up_to));
    let digest = found.digest.map(|digest| format!("{digest:016x}"));
    to.value_or_null(digest.as_deref().map(str::as_bytes));
    to.integer(positive(found.horizon));
}

fn positive(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

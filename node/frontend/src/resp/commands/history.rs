//! `CASK.HISTORY`: what keys were, from the history of the asked node alone.
//!
//! - `CASK.HISTORY KEY key` returns the versions of a key as JSON.
//! - `CASK.HISTORY GET key version` returns one of them (null: the node does not have it), like CASK.CHANGES:
//!   key, value (null: the key was removed), version, expiry in milliseconds since 1970 (0: none), flags.
//! - `CASK.HISTORY CHANGED partition after until prefix from` returns keys of a partition whose value, expiry
//!   or flags have changed since the time `after`. The reply has the next `from` (null: this is the last
//!   page), the time from which on it is complete (null: it is not), and the keys: the record as above
//!   (version 0: the key was absent), and whether the key is present now. Keys that have changed after
//!   `until` are left out. With a last argument `LATER`, a fourth element names those of them that have
//!   changed before `until`, too.
//! - `CASK.HISTORY PAGES partition id version number checksum [number checksum ...]` returns the first of
//!   these pages of a collection, whose head has this tree id (hexadecimal) and version; null for an unknown
//!   one.
//!
//! KEY and GET take a key of the connection's database. CHANGED returns the stored keys of all databases, and
//! never a page. GET and CHANGED return a head, or a key of another database than 0, only to a reader that
//! ends its command with `TYPES`.

use std::sync::Arc;

use bytes::Bytes;
use caskade_data::LookBack;
use caskade_engine::past::{ChangedKey, ChangedKeys, ChangedPage};
use caskade_engine::slots::is_reserved;
use caskade_engine::spaces::TreeId;
use caskade_engine::{HEAD, Record};
use caskade_kv::refusals::Refused;

use super::changes::{NEEDS_TYPES, check_strings_only, partition, to_unix_time, unix_times, write_record};
use super::context::{Context, Handled, later};
use super::{databases, whole};
use crate::resp::encoder::Encoder;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;

const USAGE: &str = "KEY key, GET key version [TYPES], CHANGED partition after until \
                     prefix from [LATER] [TYPES], or PAGES partition id version (number checksum)...";
/// Upper bound of the pages in one question.
const PAGES_MAX: usize = 4096;

/// `CASK.HISTORY KEY ... | GET ... | CHANGED ... | PAGES ...`
pub(super) fn history(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let look_back = Arc::clone(context.server.plane.look_back());
    match (&args.get(1).to_ascii_lowercase()[..], args.len()) {
        (b"key", 3) => {
            let (key, correction) = (stored_key(context, args.get(2))?, context.server.plane.correction());
            let found = async move {
                let mut found = look_back.versions(key).await.map_err(Refusal::from)?;
                let times_ms = found.versions.iter_mut().map(|version| &mut version.written_ms);
                times_ms.chain(&mut found.complete_since_ms).for_each(|ms| *ms = correction.to_unix_ms(*ms));
                serde_json::to_string(&found).map_err(|error| format!("ERR {error}").into())
            };
            later(context, found, |json, to| to.bulk(json.as_bytes()))
        }
        (b"get", 4..) => get(context, look_back, args),
        (b"changed", 7..) => changed(context, look_back, args),
        (b"pages", len @ 7..) if len % 2 == 1 => pages(context, look_back, args),
        _ => Err(Refused::HISTORY_USAGE.with(USAGE).into()),
    }
}

/// Returns the stored key of a key in the connection's database.
fn stored_key(context: &Context<'_>, name: &[u8]) -> Result<Bytes, Refusal> {
    Ok(databases::present(context)?.stored_key(name)?)
}

/// Returns for each of these options whether it is among the arguments from this index on.
fn options<const N: usize>(args: Args<'_>, from: usize, names: [&str; N]) -> Result<[bool; N], Refusal> {
    let given = names.map(|name| args.from(from).any(|option| option.eq_ignore_ascii_case(name.as_bytes())));
    let count = given.iter().filter(|is_given| **is_given).count();
    if from + count == args.len() { Ok(given) } else { Err(Refused::HISTORY_USAGE.with(USAGE).into()) }
}

fn is_head(record: &Record) -> bool {
    record.user_flags & HEAD != 0
}

fn get(context: &Context<'_>, look_back: Arc<LookBack>, args: Args<'_>) -> Handled {
    let [knows_types] = options(args, 4, ["types"])?;
    let (key, version, mut room) = (stored_key(context, args.get(2))?, number(args.get(3))?, context.room());
    let times = unix_times(context);
    let found = async move {
        let mut found = Arc::clone(&look_back).record(key, version).await?;
        if let Some(record) = &mut found {
            whole::of_former(&look_back, record).await?;
        }
        to_unix_time(&mut found, times);
        if !knows_types && found.as_ref().is_some_and(|record| is_head(record) || is_reserved(&record.key)) {
            return Err(NEEDS_TYPES.into());
        }
        room.take(found.as_ref().map_or(0, |record| record.stored_bytes() as usize))?;
        Ok(found)
    };
    later(context, found, |found, to| match found {
        Some(record) => write_record(&record, to),
        None => to.null(),
    })
}

fn changed(context: &Context<'_>, look_back: Arc<LookBack>, args: Args<'_>) -> Handled {
    let [names_later, knows_types] = options(args, 7, ["later", "types"])?;
    let (partition, mut room) = (partition(args.get(2))?, context.room());
    if !knows_types {
        check_strings_only(context, partition)?;
    }
    let (correction, times) = (context.server.plane.correction(), unix_times(context));
    let question = ChangedKeys {
        after_ms: correction.to_cluster_ms(number(args.get(3))?),
        until_ms: correction.to_cluster_ms(number(args.get(4))?),
        prefix: Bytes::copy_from_slice(args.get(5)),
        from: number(args.get(6))?,
    };
    let found = async move {
        let (since_ms, mut page, mut later) =
            Arc::clone(&look_back).changed_and_later(partition, question).await?;
        whole::of_history(&look_back, &mut page, &mut later).await?;
        let needs_types = |key: &ChangedKey| is_reserved(&key.key) || key.then.as_ref().is_some_and(is_head);
        if !knows_types && page.keys.iter().any(needs_types) {
            return Err(NEEDS_TYPES.into());
        }
        let bytes = |key: &ChangedKey| {
            key.key.len() + key.then.as_ref().map_or(0, |record| record.stored_bytes() as usize)
        };
        room.take(page.keys.iter().map(bytes).chain(later.iter().map(Bytes::len)).sum())?;
        to_unix_time(page.keys.iter_mut().filter_map(|key| key.then.as_mut()), times);
        Ok((since_ms.map(|ms| correction.to_unix_ms(ms)), page, names_later.then_some(later)))
    };
    later(context, found, write_changed)
}

fn pages(context: &Context<'_>, look_back: Arc<LookBack>, args: Args<'_>) -> Handled {
    if args.len() > 5 + 2 * PAGES_MAX {
        return Err(format!("ERR a question names at most {PAGES_MAX} pages").into());
    }
    let id = std::str::from_utf8(args.get(3)).ok().and_then(|text| TreeId::from_str_radix(text, 16).ok());
    let tree = (partition(args.get(2))?, id.ok_or("ERR a tree id has up to 32 hexadecimal digits")?);
    let page = |at| Ok((number(args.get(at))?, number(args.get(at + 1))?));
    let pages = (5..args.len()).step_by(2).map(page).collect::<Result<_, Refusal>>()?;
    let (version, mut room) = (number(args.get(4))?, context.room());
    let found = async move {
        let found = look_back.pages(tree, version, pages).await?;
        room.take(found.iter().flatten().map(Bytes::len).sum())?;
        Ok(found)
    };
    later(context, found, |found, to| {
        to.array(found.len());
        found.iter().for_each(|page| to.value_or_null(page.as_deref()));
    })
}

/// Parses a version, a time or a position: the whole range of 64 bits.
fn number(text: &[u8]) -> Result<u64, Refusal> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| "ERR versions, times and positions are integers from 0 on".into())
}

fn write_changed(
    (since_ms, page, later): (Option<u64>, ChangedPage, Option<Vec<Bytes>>),
    to: &mut Encoder<'_>,
) {
    to.array(3 + usize::from(later.is_some()));
    // Positions have 64 bits, more than an integer of RESP.
    to.value_or_null(page.next.map(|next| next.to_string()).as_deref().map(str::as_bytes));
    to.value_or_null(since_ms.map(|since_ms| since_ms.to_string()).as_deref().map(str::as_bytes));
    to.array(page.keys.len());
    for changed in page.keys {
        let absent = Record { key: changed.key, version: 0, expiry_ms: 0, user_flags: 0, value: None };
        to.array(2);
        write_record(&changed.then.unwrap_or(absent), to);
        to.integer(changed.is_present.into());
    }
    if let Some(later) = later {
        to.array(later.len());
        later.iter().for_each(|key| to.bulk(key));
    }
}

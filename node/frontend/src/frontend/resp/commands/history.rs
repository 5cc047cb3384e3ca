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

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::past::{ChangedKeys, ChangedPage};

use super::changes::{partition, write_record};
use super::context::{Context, Handled, later};
use crate::frontend::resp::encoder::Encoder;
use crate::frontend::resp::parser::Args;
use crate::frontend::resp::reply::Refusal;

const USAGE: &str = "ERR CASK.HISTORY takes KEY key, GET key version, or CHANGED partition after until \
                     prefix from [LATER]";

/// `CASK.HISTORY KEY key | GET key version | CHANGED partition after until prefix from [LATER]`
pub(super) fn history(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let Some(look_back) = context.server.keyspace.look_back().cloned() else {
        return Err("ERR this node keeps no history".into());
    };
    let (what, mut room) = (args.get(1).to_ascii_lowercase(), context.room());
    match (&what[..], args.len()) {
        (b"key", 3) => {
            let key = Bytes::copy_from_slice(args.get(2));
            let found = async move {
                let found = look_back.versions(key).await.map_err(Refusal::from)?;
                serde_json::to_string(&found).map_err(|error| format!("ERR {error}").into())
            };
            later(context, found, |json, to| to.bulk(json.as_bytes()))
        }
        (b"get", 4) => {
            let (key, version) = (Bytes::copy_from_slice(args.get(2)), number(args.get(3))?);
            let found = async move {
                let found = look_back.record(key, version).await.map_err(Refusal::from)?;
                room.take(found.as_ref().map_or(0, |record| record.stored_bytes() as usize))?;
                Ok(found)
            };
            later(context, found, |found, to| match found {
                Some(record) => write_record(&record, to),
                None => to.null(),
            })
        }
        (b"changed", 7 | 8) if args.len() == 7 || args.get(7).eq_ignore_ascii_case(b"later") => {
            let names_later = args.len() == 8;
            let partition = partition(args.get(2))?;
            let question = ChangedKeys {
                after_ms: number(args.get(3))?,
                until_ms: number(args.get(4))?,
                prefix: Bytes::copy_from_slice(args.get(5)),
                from: number(args.get(6))?,
            };
            let found = async move {
                let found = look_back.changed_and_later(partition, question).await.map_err(Refusal::from)?;
                let bytes = |key: &caskade_engine::past::ChangedKey| {
                    key.key.len() + key.then.as_ref().map_or(0, |record| record.stored_bytes() as usize)
                };
                room.take(found.1.keys.iter().map(bytes).chain(found.2.iter().map(Bytes::len)).sum())?;
                Ok((found.0, found.1, names_later.then_some(found.2)))
            };
            later(context, found, write_changed)
        }
        _ => Err(USAGE.into()),
    }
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

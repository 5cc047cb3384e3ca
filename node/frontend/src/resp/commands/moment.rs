//! `CASK.MOMENT`: the state of the whole cluster at one moment. All commands about a moment go to the node
//! that took it.
//!
//! - `CASK.MOMENT TAKE` returns the id of a new moment, its time in milliseconds since 1970, the
//!   digest of each partition, and the *completions*: records of committed transactions, which the digests do
//!   not count and which replace those of their keys.
//! - `CASK.MOMENT READ id partition version` returns the version after which the next page begins (null: this
//!   is the last one), and the records at the moment that are newer than `version`, as CASK.CHANGES does.
//! - `CASK.MOMENT END id` frees the moment, and returns whether it was open.

use std::sync::Arc;

use caskade_data::{Moment, MomentPage};
use caskade_engine::Record;

use super::changes::{partition, to_unix_time, unix_times, write_record};
use super::context::{Context, Handled, later};
use super::errors::integer;
use crate::resp::encoder::Encoder;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;

const USAGE: &str = "ERR CASK.MOMENT takes TAKE, READ id partition version, or END id";

/// `CASK.MOMENT TAKE | READ id partition version | END id`
pub(super) fn moment(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let moments = Arc::clone(context.server.plane.moments());
    let (what, mut room) = (args.get(1).to_ascii_lowercase(), context.room());
    let (correction, times) = (context.server.plane.correction(), unix_times(context));
    match (&what[..], args.len()) {
        (b"take", 2) => {
            let id = context.server.random() >> 1;
            let moment = async move {
                let mut moment = moments.take(id).await?;
                moment.time_ms = correction.to_unix_ms(moment.time_ms);
                to_unix_time(&mut moment.completions, times);
                Ok(moment)
            };
            later(context, moment, write_moment)
        }
        (b"read", 5) => {
            let (id, partition, after) =
                (number(args.get(2))?, partition(args.get(3))?, number(args.get(4))?);
            let page = async move {
                let mut page = moments.read(id, partition, after).await?;
                to_unix_time(&mut page.records, times);
                room.take(page.records.iter().map(|record| record.stored_bytes() as usize).sum())?;
                Ok(page)
            };
            later(context, page, write_page)
        }
        (b"end", 3) => {
            let id = number(args.get(2))?;
            later(context, async move { Ok(moments.end(id)) }, |was_open, to| to.integer(was_open.into()))
        }
        _ => Err(USAGE.into()),
    }
}

fn number(text: &[u8]) -> Result<u64, Refusal> {
    u64::try_from(integer(text)?).map_err(|_| "ERR ids and versions are integers from 0 on".into())
}

fn write_moment(moment: Moment, to: &mut Encoder<'_>) {
    to.array(4);
    to.integer(moment.id.cast_signed());
    to.integer(moment.time_ms.cast_signed());
    to.array(moment.digests.len());
    moment.digests.iter().for_each(|digest| to.bulk(format!("{digest:016x}").as_bytes()));
    write_records(&moment.completions, to);
}

fn write_page(page: MomentPage, to: &mut Encoder<'_>) {
    to.array(2);
    match page.next {
        Some(next) => to.integer(next.cast_signed()),
        None => to.null(),
    }
    write_records(&page.records, to);
}

fn write_records(records: &[Record], to: &mut Encoder<'_>) {
    to.array(records.len());
    records.iter().for_each(|record| write_record(record, to));
}

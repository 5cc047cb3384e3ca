//! `lru_crawler metadump all` and `stats cachedump`: a line for each key, by which tools copy one server to
//! another and libraries list its keys. Memory holds one page of them.

use std::io::Write as _;

use bytes::Bytes;
use caskade_base::databases::{Numbering, name_of};
use caskade_base::exchange::Ticket;
use caskade_data::{Listing, Plane};
use caskade_kv::{Action, Failure, Meta, Operation, Outcome, is_head};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::words::is_key;
use crate::databases::continuity::Mark;

/// Keys of one page.
const PAGE_KEYS: usize = 500;

/// The rest of a listing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Walk {
    cursor: u64,
    /// Of `stats cachedump`: the keys that it may still list.
    items_left: Option<u64>,
}

impl Walk {
    /// Creates the listing of `stats cachedump`, of at most `limit` keys; 0: of all.
    pub(super) fn of_items(limit: u64) -> Self {
        Self { cursor: 0, items_left: Some(if limit == 0 { u64::MAX } else { limit }) }
    }
}

/// Returns the lines of the next page, and the rest of the listing; `None`: this page is the last.
///
/// # Errors
/// A part of the keys cannot be read now.
pub(super) async fn page(
    plane: &Plane,
    numbering: &Numbering,
    Walk { cursor, mut items_left }: Walk,
) -> Result<(Vec<u8>, Option<Walk>), Failure> {
    let mark = Mark::of(numbering, 0);
    let listing = Listing { namespace: numbering.namespace(0), type_flags: Some(0) };
    let page = plane.walker().scan_of(listing, mark.place(cursor), PAGE_KEYS).await?;
    let inspect = |key: &Bytes| plane.submit(Operation { key: key.clone(), action: Action::Inspect });
    let tickets: Vec<Ticket> = page.keys.iter().map(inspect).collect();
    let mut lines = Vec::new();
    for (key, ticket) in page.keys.iter().zip(tickets) {
        // A key that was removed meanwhile is left out, and so is one that is no string.
        if let Outcome::Meta(Some(meta)) = ticket.wait().await?
            && !is_head(meta.user_flags)
        {
            let version = meta.version + numbering.databases.version_offset(0);
            let expiry_ms = plane.correction().to_unix_ms(meta.expiry_ms);
            let meta = Meta { version, expiry_ms, ..meta };
            match (&mut items_left, name_of(key)) {
                (None, name) => add_line(&mut lines, name, &meta),
                // This form has no escapes, so it leaves out the keys that no command line can name.
                (Some(left @ 1..), name) if !name.is_empty() && is_key(name) => {
                    *left -= 1;
                    add_item(&mut lines, name, &meta);
                }
                (Some(_), _) => {}
            }
        }
    }
    let next = if page.next == 0 { mark.after_end(plane, 0, mark.place(cursor)) } else { page.next };
    let rest = Walk { cursor: mark.cursor(next), items_left };
    Ok((lines, (rest.cursor != 0 && items_left != Some(0)).then_some(rest)))
}

/// The bytes of a key that memcached writes with `%`.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Adds a key in memcached's form. Its last access is unknown.
fn add_line(lines: &mut Vec<u8>, key: &[u8], meta: &Meta) {
    let expiry = if meta.expiry_ms == 0 { -1 } else { meta.expiry_ms.div_ceil(1000) as i64 };
    let size = key.len() as u64 + u64::from(meta.value_len);
    let key = percent_encode(key, ENCODED);
    // Writing to a vector does not fail.
    let _ = writeln!(lines, "key={key} exp={expiry} la=0 cas={} fetch=no cls=1 size={size}", meta.version);
}

/// Adds a key in the form of `stats cachedump`.
fn add_item(lines: &mut Vec<u8>, key: &[u8], meta: &Meta) {
    let figures = format!(" [{} b; {} s]\r\n", meta.value_len, meta.expiry_ms.div_ceil(1000));
    lines.extend([b"ITEM ", key, figures.as_bytes()].concat());
}

//! `lru_crawler metadump all`: a line for each key, by which tools copy one server to another. Memory holds
//! one page of them.

use std::fmt::Write as _;

use bytes::Bytes;
use caskade_base::databases::{Numbering, name_of};
use caskade_base::exchange::Ticket;
use caskade_data::{Listing, Plane};
use caskade_kv::{Action, Failure, Meta, Operation, Outcome, is_head};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use crate::databases::continuity::Mark;

/// Keys of one page.
const PAGE_KEYS: usize = 500;

/// Returns the lines of the keys from a cursor on, and the cursor of the next page; `None`: this is the last.
///
/// # Errors
/// A part of the keys cannot be read now.
pub(super) async fn page(
    plane: &Plane,
    numbering: &Numbering,
    cursor: u64,
) -> Result<(Vec<u8>, Option<u64>), Failure> {
    let mark = Mark::of(numbering, 0);
    let listing = Listing { namespace: numbering.namespace(0), type_flags: Some(0) };
    let page = plane.walker().scan_of(listing, mark.place(cursor), PAGE_KEYS).await?;
    let inspect = |key: &Bytes| plane.submit(Operation { key: key.clone(), action: Action::Inspect });
    let tickets: Vec<Ticket> = page.keys.iter().map(inspect).collect();
    let mut lines = String::new();
    for (key, ticket) in page.keys.iter().zip(tickets) {
        // A key that was removed meanwhile is left out, and so is one that is no string.
        if let Outcome::Meta(Some(meta)) = ticket.wait().await?
            && !is_head(meta.user_flags)
        {
            let version = meta.version + numbering.databases.version_offset(0);
            let expiry_ms = plane.correction().to_unix_ms(meta.expiry_ms);
            add_line(&mut lines, name_of(key), &Meta { version, expiry_ms, ..meta });
        }
    }
    let next = if page.next == 0 { mark.after_end(plane, 0, mark.place(cursor)) } else { page.next };
    Ok((lines.into_bytes(), Some(mark.cursor(next)).filter(|next| *next != 0)))
}

/// The bytes of a key that memcached writes with `%`.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Adds a key in memcached's form. Its last access is unknown.
fn add_line(lines: &mut String, key: &[u8], meta: &Meta) {
    lines.push_str("key=");
    lines.extend(percent_encode(key, ENCODED));
    let expiry = if meta.expiry_ms == 0 { -1 } else { meta.expiry_ms.div_ceil(1000) as i64 };
    let size = key.len() as u64 + u64::from(meta.value_len);
    // Writing to a string does not fail.
    let _ = writeln!(lines, " exp={expiry} la=0 cas={} fetch=no cls=1 size={size}", meta.version);
}

//! The arguments and the reply that HSCAN, SSCAN and ZSCAN share.

use bytes::Bytes;
use caskade_api::glob;
use caskade_kv::collection::{Item, Tree};
use caskade_kv::{ELEMENTS_MAX, Reply, Stop};

use crate::arguments::{integer, is, syntax_error};

/// Parses a cursor. Redis does so before it looks at the key, and reads the options afterwards.
///
/// # Errors
/// The text is no unsigned number of 64 bits.
pub fn cursor(text: &[u8]) -> Result<u64, Stop> {
    let digits = std::str::from_utf8(text).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    digits.and_then(|digits| digits.parse().ok()).ok_or_else(|| "ERR invalid cursor".into())
}

/// The options after the cursor.
#[derive(Debug)]
pub struct Options<'a> {
    pattern: Option<&'a Bytes>,
    count: u64,
    /// Whether the reply has the values, too.
    pub with_values: bool,
}

impl<'a> Options<'a> {
    /// Reads the options. `is_hash`: NOVALUES is allowed.
    ///
    /// # Errors
    /// Redis's errors.
    pub fn read(mut words: &'a [Bytes], is_hash: bool) -> Result<Self, Stop> {
        let mut options = Self { pattern: None, count: 10, with_values: true };
        loop {
            words = match words {
                [] => return Ok(options),
                [word, count, rest @ ..] if is(word, "count") => {
                    let count = u64::try_from(integer(count)?).ok().filter(|count| *count > 0);
                    options.count = count.ok_or_else(syntax_error)?.min(ELEMENTS_MAX / 32);
                    rest
                }
                [word, pattern, rest @ ..] if is(word, "match") => {
                    options.pattern = Some(pattern).filter(|pattern| **pattern != "*");
                    rest
                }
                [word, rest @ ..] if is(word, "novalues") && is_hash => {
                    options.with_values = false;
                    rest
                }
                [word, ..] if is(word, "novalues") => {
                    return Err("ERR NOVALUES option can only be used in HSCAN".into());
                }
                _ => return Err(syntax_error()),
            };
        }
    }

    /// Returns whether a name fits the pattern.
    pub fn selects(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, name, false))
    }

    /// Returns the next cursor of a map, and the items of one page that fit the pattern.
    ///
    /// # Errors
    /// A page cannot be read.
    pub fn page(&self, map: &Tree<'_>, cursor: u64) -> Result<(u64, Vec<Item>), Stop> {
        let (next, mut items) = map.map_scan(cursor, self.count)?;
        items.retain(|item| self.selects(&item.key));
        Ok((next, items))
    }
}

/// Returns the reply with a cursor and the texts of a page.
pub fn reply(next: u64, texts: impl IntoIterator<Item = Bytes>) -> Reply {
    let texts = texts.into_iter().map(Reply::Bulk).collect();
    Reply::Array(vec![Reply::Bulk(next.to_string().into()), Reply::Array(texts)])
}

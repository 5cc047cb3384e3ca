//! Reads the lines of JSON that `caskctl export` writes, also as editors and shells of Windows save them.
//!
//! Rejects every line that is not exactly a record, so that no other JSON is stored as something else, and a
//! collection of which a line is missing.

use std::io::{BufRead, Read as _};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use caskade_engine::USER_FLAGS_MAX;
use caskade_kv::collection::Kind;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::account::{Account, Counted, shown};
use super::build::{Builder, Built};
use super::elements::{bytes, element, whole_number};
use super::spill::Spill;
use super::stage::{Content, Entry, Stage};
use crate::output::count;

/// Longest line of a file in bytes: a value of 64 MiB in which JSON needs six bytes for each.
const LINE_BYTES_MAX: usize = 400 << 20;

/// Decoder of a unit of UTF-16.
type Unit = fn([u8; 2]) -> u16;

/// Reads all lines of a file that begins with `head`. Of several lines with one key, the last counts.
pub(super) fn load(
    mut lines: impl BufRead,
    head: &[u8],
    stage: &mut Stage,
    account: &mut Account,
) -> anyhow::Result<()> {
    let utf_16: Option<Unit> = match head {
        [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => Some(u16::from_be_bytes),
        _ => None,
    };
    account.is_lines = true;
    let (mut repeated, spill) = (Counted::default(), Arc::clone(&stage.spill));
    let mut records = Records { spill: &spill, open: None };
    for number in 1_u64.. {
        let wrong = || format!("line {number} is not a record of `caskctl export`");
        let Some(line) = next_line(&mut lines, utf_16).with_context(wrong)? else { break };
        // Files that were joined have a byte order mark each. A line may end with CR alone, or with Ctrl-Z.
        let is_space = |letter: char| letter.is_whitespace() || ['\u{feff}', '\x1a'].contains(&letter);
        let mut rest = line.trim_matches(is_space);
        while !rest.is_empty() {
            let (line, len) = first_line(rest).with_context(wrong)?;
            if let Some((database, entry)) = records.add(line).with_context(wrong)?
                && stage.put(database, &entry)?
            {
                repeated.add(&entry.key);
            }
            rest = rest.get(len..).unwrap_or_default().trim_start_matches(is_space);
        }
    }
    ensure!(records.open.is_none(), "the file is cut: the last line announces more of its collection");
    if repeated.count > 0 {
        let (lines, keys) = (count(repeated.count), repeated.text());
        account.notes.push(format!("{lines} lines repeat a key; the last line of a key counts{keys}"));
    }
    Ok(())
}

fn next_line(from: &mut impl BufRead, utf_16: Option<Unit>) -> anyhow::Result<Option<String>> {
    let too_long = || format!("it has more than {} MiB", LINE_BYTES_MAX >> 20);
    let Some(decode) = utf_16 else {
        let mut line = Vec::new();
        from.take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut line)?;
        ensure!(line.len() <= LINE_BYTES_MAX, too_long());
        let line = String::from_utf8(line).map_err(|_| anyhow!("it is not UTF-8; save the file as UTF-8"))?;
        return Ok(Some(line).filter(|line| !line.is_empty()));
    };
    let (mut units, mut unit) = (Vec::new(), [0; 2]);
    while units.last() != Some(&b'\n'.into()) && !from.fill_buf()?.is_empty() {
        from.read_exact(&mut unit).context("the file ends within a letter of UTF-16")?;
        units.push(decode(unit));
        ensure!(units.len() <= LINE_BYTES_MAX, too_long());
    }
    Ok(Some(String::from_utf16(&units)?).filter(|line| !line.is_empty()))
}

/// One line of a file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    key: Value,
    value: Value,
    #[serde(default, deserialize_with = "number_or_null")]
    expires_ms: u64,
    #[serde(default, deserialize_with = "number_or_null")]
    flags: u64,
    #[serde(default, deserialize_with = "number_or_null")]
    database: u64,
    /// Type of a collection, whose `value` is an array of elements.
    r#type: Option<String>,
    /// Number of the lines of this collection before this one.
    #[serde(default, deserialize_with = "number_or_null")]
    part: u64,
    /// Whether the collection continues in the next line.
    #[serde(default)]
    more: bool,
}

fn number_or_null<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let json = Value::deserialize(from)?;
    let number = if json.is_null() { Some(0) } else { json.as_u64().or_else(|| whole_number(&json)) };
    number.ok_or_else(|| D::Error::custom("expected a whole number from 0 on"))
}

/// Database, key, type and expiry of a collection, and the number of one of its lines.
type Place = (u64, Vec<u8>, Kind, u64, u64);

/// Joins lines to records.
struct Records<'s> {
    spill: &'s Spill,
    /// The collection that continues, and what its next line must have.
    open: Option<(Place, Builder<'s>)>,
}

impl Records<'_> {
    /// Returns the record that a line ends, if any, and its database.
    fn add(&mut self, line: Line) -> anyhow::Result<Option<(u64, Entry)>> {
        let Line { value, expires_ms: expiry_ms, flags: user_flags, database, part, more, .. } = line;
        let key = bytes(line.key).context("key")?;
        let missing = "a line of a collection is missing; its lines must stay together, and in their order";
        let Some(name) = line.r#type.map(|name| name.to_ascii_lowercase()).filter(|name| name != "string")
        else {
            ensure!(self.open.is_none() && part == 0 && !more, missing);
            let content = Content::String(bytes(value).context("value")?);
            return Ok(Some((database, Entry { key, content, expiry_ms, user_flags })));
        };
        let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name);
        let kind = kind.context("type must be string, list, set, zset, hash or stream")?;
        ensure!(user_flags == 0, "only a string has flags");
        let Value::Array(elements) = value else {
            bail!("the value of a {name} is an array of its elements")
        };
        let first = || ((database, key.clone(), kind, expiry_ms, 0), Builder::new(kind, self.spill));
        let (expected, mut builder) = self.open.take().unwrap_or_else(first);
        ensure!(expected == (database, key.clone(), kind, expiry_ms, part), missing);
        for (number, json) in (1..).zip(elements) {
            builder.add(element(kind, json).with_context(|| format!("element {number}"))?);
        }
        if more {
            self.open = Some(((database, key, kind, expiry_ms, part + 1), builder));
            return Ok(None);
        }
        let content = match builder.finish()? {
            Built::Head(head) => Content::Collection(kind, head.into()),
            Built::Empty => bail!("a {name} needs an element"),
            Built::Unfit(what) => bail!("it is a {what}"),
        };
        Ok(Some((database, Entry { key, content, expiry_ms, user_flags })))
    }
}

/// Returns the object at the begin of a text, and its length.
fn first_line(text: &str) -> anyhow::Result<(Line, usize)> {
    // serde would take the elements of an array for the fields.
    ensure!(text.starts_with('{'), "it is no object of JSON");
    let mut records = serde_json::Deserializer::from_str(text).into_iter::<Line>();
    let line = match records.next().context("it is empty")? {
        Ok(line) => line,
        Err(error) if error.is_eof() => {
            bail!("it is cut, or the record has several lines (`jq -c .` joins them)")
        }
        Err(error) => bail!("{}", shown(error.to_string().replace(" at line 1 ", " at ").as_bytes())),
    };
    ensure!(line.flags <= USER_FLAGS_MAX, "flags has more than 38 bits");
    ensure!(i64::try_from(line.expires_ms).is_ok(), "expires_ms has more than 63 bits");
    Ok((line, records.byte_offset()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_entry(text: &str) -> anyhow::Result<Entry> {
        let spill = Spill::default();
        Ok(Records { spill: &spill, open: None }.add(first_line(text)?.0)?.context("it continues")?.1)
    }

    #[test]
    fn lines_are_read_and_wrong_ones_are_errors() {
        let found = first_entry(r#"{"key":"a","value":{"hex":"00fF"},"expires_ms":7}"#).unwrap();
        assert_eq!(
            (found.key, found.content, found.expiry_ms),
            (b"a".into(), Content::String(vec![0, 255]), 7)
        );
        for value in [r#"{"hex":"0"}"#, r#"{"hex":"zz"}"#, r#"{"hex":"+f"}"#, r#"["ff"]"#, "null", "1"] {
            assert!(first_entry(&format!(r#"{{"key":"a","value":{value}}}"#)).is_err(), "{value}");
        }
        for line in [r#"{"key":"a"}"#, r#"{"key":"a","value":"b","ttl":1}"#, r#"["a","b"]"#] {
            assert!(first_entry(line).is_err(), "{line}");
        }
    }

    #[test]
    fn other_spellings_with_one_meaning_are_read() {
        let expiry = |text: &str| {
            first_entry(&format!(r#"{{"key":"a","type":"STRING","value":"b","expires_ms":{text}}}"#))
        };
        for text in ["4102444800000.0", r#""4102444800000""#, "4.1024448e12"] {
            assert_eq!(expiry(text).unwrap().expiry_ms, 4_102_444_800_000);
        }
        assert_eq!(expiry("null").unwrap().expiry_ms, 0);
        for text in ["1.5", "-1", "1e17", r#""soon""#, "true"] {
            assert!(expiry(text).is_err(), "{text}");
        }
        let hash = r#"{"key":"a","type":"Hash","value":[{"field":"f","value":"v","expires_ms":null}]}"#;
        assert!(matches!(first_entry(hash).unwrap().content, Content::Collection(Kind::Hash, _)));
    }
}

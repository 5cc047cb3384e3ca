//! Reads the lines of JSON that `caskctl export` writes.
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
// docs/limits.md#import: JSON: length of a line | error; nothing is written
const LINE_BYTES_MAX: usize = 400 << 20;

/// Reads all lines of a file. Of several lines with one key, the last counts.
pub(super) fn load(mut lines: impl BufRead, stage: &mut Stage, account: &mut Account) -> anyhow::Result<()> {
    account.is_lines = true;
    let (mut repeated, spill) = (Counted::default(), Arc::clone(&stage.spill));
    let mut records = Records { spill: &spill, open: None };
    for number in 1_u64.. {
        let wrong = || format!("line {number} is not a record of `caskctl export`");
        let Some(text) = next_line(&mut lines).with_context(wrong)? else { break };
        if text.trim().is_empty() {
            continue;
        }
        let line = parse(text.trim()).with_context(wrong)?;
        if let Some((database, entry)) = records.add(line).with_context(wrong)?
            && stage.put(database, &entry)?
        {
            repeated.add(&entry.key);
        }
    }
    ensure!(records.open.is_none(), "the file is cut: the last line announces more of its collection");
    if repeated.count > 0 {
        let (lines, keys) = (count(repeated.count), repeated.text());
        account.notes.push(format!("{lines} lines repeat a key; the last line of a key counts{keys}"));
    }
    Ok(())
}

fn next_line(from: &mut impl BufRead) -> anyhow::Result<Option<String>> {
    let mut line = Vec::new();
    from.take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut line)?;
    ensure!(line.len() <= LINE_BYTES_MAX, "it has more than {} MiB", LINE_BYTES_MAX >> 20);
    let line = String::from_utf8(line).map_err(|_| anyhow!("it is not UTF-8; save the file as UTF-8"))?;
    Ok(Some(line).filter(|line| !line.is_empty()))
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

fn parse(text: &str) -> anyhow::Result<Line> {
    // serde would take the elements of an array for the fields.
    ensure!(text.starts_with('{'), "it is no object of JSON");
    let line: Line = match serde_json::from_str(text) {
        Ok(line) => line,
        Err(error) if error.is_eof() => {
            bail!("it is cut, or the record has several lines (`jq -c .` joins them)")
        }
        Err(error) => bail!("{}", shown(error.to_string().replace(" at line 1 ", " at ").as_bytes())),
    };
    ensure!(line.flags <= USER_FLAGS_MAX, "flags has more than 38 bits");
    ensure!(i64::try_from(line.expires_ms).is_ok(), "expires_ms has more than 63 bits");
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_entry(text: &str) -> anyhow::Result<Entry> {
        let spill = Spill::default();
        Ok(Records { spill: &spill, open: None }.add(parse(text)?)?.context("it continues")?.1)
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

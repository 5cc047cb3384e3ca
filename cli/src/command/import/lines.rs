//! Reads the lines of JSON that `caskctl export` writes, also as editors and shells of Windows save them.
//!
//! Rejects every line that is not exactly a record, so that no other JSON is stored as something else.

use std::io::{BufRead, Read as _};

use anyhow::{Context as _, anyhow, bail, ensure};
use caskade_engine::USER_FLAGS_MAX;
use serde::Deserialize;
use serde_json::Value;

use super::account::{Account, Counted, shown};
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
    let mut repeated = Counted::default();
    for number in 1_u64.. {
        let wrong = || format!("line {number} is not a record of `caskctl export`");
        let Some(line) = next_line(&mut lines, utf_16).with_context(wrong)? else { break };
        // Files that were joined have a byte order mark each. A line may end with CR alone, or with Ctrl-Z.
        let is_space = |letter: char| letter.is_whitespace() || ['\u{feff}', '\x1a'].contains(&letter);
        let mut rest = line.trim_matches(is_space);
        while !rest.is_empty() {
            let (entry, len) = first_entry(rest).with_context(wrong)?;
            if stage.put(0, &entry)? {
                repeated.add(&entry.key);
            }
            rest = rest.get(len..).unwrap_or_default().trim_start_matches(is_space);
        }
    }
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
    #[serde(default)]
    expires_ms: u64,
    #[serde(default)]
    flags: u64,
}

/// Returns the record at the begin of a text, and its length.
fn first_entry(text: &str) -> anyhow::Result<(Entry, usize)> {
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
    let (key, value) = (bytes(line.key).context("key")?, bytes(line.value).context("value")?);
    let entry =
        Entry { key, content: Content::String(value), expiry_ms: line.expires_ms, user_flags: line.flags };
    Ok((entry, records.byte_offset()))
}

/// Returns a key or value: a text, or an object whose only field has hexadecimal digits.
fn bytes(json: Value) -> anyhow::Result<Vec<u8>> {
    let hex = match json {
        Value::String(text) => return Ok(text.into_bytes()),
        Value::Object(ref fields) if fields.len() == 1 => fields.get("hex").and_then(Value::as_str),
        _ => None,
    };
    let hex = hex.context(
        "it is neither a string nor {\"hex\":\"00ff\"}; to store JSON, write it as a string (`tojson` of jq)",
    )?;
    hex::decode(hex).ok().context("hex does not have two hexadecimal digits for each byte")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_and_wrong_ones_are_errors() {
        let (found, _) = first_entry(r#"{"key":"a","value":{"hex":"00fF"},"expires_ms":7}"#).unwrap();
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
}

//! Reads the lines of JSON that `caskctl export` writes.

use std::io::{self, BufRead};

use anyhow::{Context as _, ensure};
use caskade_engine::Record;
use serde::Deserialize;

use super::entry::{Skipped, record};

/// Longest line of a file in bytes: a value of 64 MiB in hexadecimal digits.
const LINE_BYTES_MAX: u64 = 160 << 20;

/// Returns a function that returns the record of the next line.
pub(super) fn reader(mut lines: impl BufRead) -> impl FnMut(&mut Skipped) -> anyhow::Result<Option<Record>> {
    let (mut line, mut number) = (Vec::new(), 0);
    move |_| {
        loop {
            line.clear();
            number += 1;
            if io::Read::take(&mut lines, LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
                return Ok(None);
            }
            if !line.trim_ascii().is_empty() {
                let read: Line = serde_json::from_slice(&line)
                    .with_context(|| format!("line {number} is not a record of `caskctl export`"))?;
                return read.record().map(Some).with_context(|| format!("line {number}"));
            }
        }
    }
}

/// One line of a file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    key: Text,
    value: Text,
    #[serde(default)]
    expires_ms: u64,
    #[serde(default)]
    flags: u64,
}

/// A key or value: as text, or in hexadecimal digits if it is not UTF-8.
#[derive(Deserialize)]
#[serde(untagged)]
enum Text {
    Utf8(String),
    Hex { hex: String },
}

impl Text {
    fn bytes(self) -> anyhow::Result<Vec<u8>> {
        let hex = match self {
            Self::Utf8(text) => return Ok(text.into_bytes()),
            Self::Hex { hex } => hex,
        };
        ensure!(
            hex.len().is_multiple_of(2) && hex.is_ascii(),
            "{hex} does not have two digits for each byte"
        );
        let digits = hex.as_bytes().chunks(2).map(|digits| String::from_utf8_lossy(digits).into_owned());
        let bytes = digits.map(|digits| u8::from_str_radix(&digits, 16));
        bytes.collect::<Result<_, _>>().with_context(|| format!("{hex} is not hexadecimal"))
    }
}

impl Line {
    fn record(self) -> anyhow::Result<Record> {
        Ok(record(self.key.bytes()?, self.value.bytes()?, self.expires_ms, self.flags))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_and_wrong_ones_are_errors() {
        let read = |text: &str| serde_json::from_str::<Line>(text).map(Line::record);
        let found = read(r#"{"key":"a","value":{"hex":"00ff"},"expires_ms":7}"#).unwrap().unwrap();
        assert_eq!(found, record(b"a".to_vec(), vec![0, 255], 7, 0));
        assert!(read(r#"{"key":"a","value":{"hex":"0"}}"#).unwrap().is_err());
        assert!(read(r#"{"key":"a","value":{"hex":"zz"}}"#).unwrap().is_err());
        assert!(read(r#"{"key":"a"}"#).is_err() && read(r#"{"key":"a","value":"b","ttl":1}"#).is_err());
    }
}

//! The ids of a stream's entries, and their forms in arguments and replies.

use std::ops::RangeInclusive;

use caskade_kv::collection::EntryId;
use caskade_kv::{Reply, Stop};

/// Longest text of an id that Redis reads, bytes.
const TEXT_BYTES: usize = 127;

/// Milliseconds in the upper half, and the sequence number in the lower one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id(u128);

fn invalid() -> Stop {
    "ERR Invalid stream ID specified as stream command argument".into()
}

/// Reads a part of an id. As in Redis, it may have leading blanks, zeros and a plus sign.
fn part(text: &[u8]) -> Result<u64, Stop> {
    std::str::from_utf8(text.trim_ascii_start()).ok().and_then(|text| text.parse().ok()).ok_or_else(invalid)
}

impl Id {
    pub(super) const ZERO: Self = Self(0);
    pub(super) const LAST: Self = Self(u128::MAX);

    pub(super) fn new(ms: u64, sequence: u64) -> Self {
        Self(u128::from(ms) << u64::BITS | u128::from(sequence))
    }

    pub(super) fn of((ms, sequence): EntryId) -> Self {
        Self::new(ms, sequence)
    }

    pub(super) fn parts(self) -> EntryId {
        ((self.0 >> u64::BITS) as u64, self.0 as u64)
    }

    pub(super) fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// Returns bytes that sort as the ids do.
    pub(super) fn key(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// Returns the id at the end of a key.
    pub(super) fn in_key(key: &[u8]) -> Result<Self, Stop> {
        key.last_chunk().map(|bytes| Self(u128::from_be_bytes(*bytes))).ok_or(Stop::Damaged)
    }

    pub(super) fn reply(self) -> Reply {
        let (ms, sequence) = self.parts();
        Reply::Bulk(format!("{ms}-{sequence}").into())
    }

    /// Parses `ms-sequence`, or `ms` with this sequence number.
    fn with_sequence(text: &[u8], sequence: u64) -> Result<Self, Stop> {
        match text.iter().position(|byte| *byte == b'-') {
            _ if text.len() > TEXT_BYTES => Err(invalid()),
            Some(dash) => Ok(Self::new(part(&text[..dash])?, part(&text[dash + 1..])?)),
            None => Ok(Self::new(part(text)?, sequence)),
        }
    }

    /// Parses `ms-sequence` or `ms`.
    pub(super) fn parse(text: &[u8]) -> Result<Self, Stop> {
        Self::with_sequence(text, 0)
    }

    /// Parses `ms`, the text of `ms-*` without its end.
    pub(super) fn parse_ms(text: &[u8]) -> Result<u64, Stop> {
        part(text)
    }

    /// Parses an id, `-` or `+`. `sequence`: that of an id without one.
    pub(super) fn parse_or_end(text: &[u8], sequence: u64) -> Result<Self, Stop> {
        match text {
            b"-" => Ok(Self::ZERO),
            b"+" => Ok(Self::LAST),
            _ => Self::with_sequence(text, sequence),
        }
    }

    /// Parses the start of an interval, which `(` excludes.
    pub(super) fn parse_start(text: &[u8]) -> Result<Self, Stop> {
        match text {
            [b'(', id @ ..] => Self::parse(id)?.next().ok_or("ERR invalid start ID for the interval".into()),
            _ => Self::parse_or_end(text, 0),
        }
    }

    /// Parses both ends of an interval.
    pub(super) fn parse_interval(start: &[u8], end: &[u8]) -> Result<RangeInclusive<Self>, Stop> {
        let start = Self::parse_start(start)?;
        let [b'(', excluded @ ..] = end else { return Ok(start..=Self::parse_or_end(end, u64::MAX)?) };
        let end = Self::with_sequence(excluded, u64::MAX)?.0.checked_sub(1);
        Ok(start..=Self(end.ok_or("ERR invalid end ID for the interval")?))
    }
}

//! Thresholds of Redis, most of them for the encodings of collections. Clients and test suites set them, so a
//! node keeps their values. Only the first three of the table have an effect.

use std::sync::atomic::{AtomicI64, Ordering};

use caskade_api::read_size;
use caskade_kv::parse_integer;

/// Names of a parameter (the present one first), its lowest value and its default.
const TABLE: [(&[&str], i64, i64); 14] = [
    (&["stream-node-max-entries"], 0, 100),
    (&["tracking-table-max-keys"], 0, 1_000_000),
    (&["busy-reply-threshold", "lua-time-limit"], 0, 5000),
    (&["stream-node-max-bytes"], 0, 4096),
    (&["hash-max-listpack-entries", "hash-max-ziplist-entries"], 0, 512),
    (&["hash-max-listpack-value", "hash-max-ziplist-value"], 0, 64),
    (&["hll-sparse-max-bytes"], 0, 3000),
    (&["list-compress-depth"], 0, 0),
    (&["list-max-listpack-size", "list-max-ziplist-size"], i32::MIN as i64, -2),
    (&["set-max-intset-entries"], 0, 512),
    (&["set-max-listpack-entries"], 0, 128),
    (&["set-max-listpack-value"], 0, 64),
    (&["zset-max-listpack-entries", "zset-max-ziplist-entries"], 0, 128),
    (&["zset-max-listpack-value", "zset-max-ziplist-value"], 0, 64),
];

/// One of the parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Threshold(usize);

impl Threshold {
    pub(super) fn named(name: &[u8]) -> Option<Self> {
        let has_name = |names: &[&str]| names.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()));
        TABLE.iter().position(|(names, ..)| has_name(names)).map(Self)
    }

    pub(super) fn all() -> impl Iterator<Item = Self> {
        (0..TABLE.len()).map(Self)
    }

    /// Returns its present name.
    pub(super) fn name(self) -> &'static str {
        TABLE[self.0].0[0]
    }

    /// Parses a value.
    ///
    /// # Errors
    /// Redis's reason why the text is not allowed.
    pub(super) fn read(self, text: &[u8]) -> Result<i64, String> {
        let size = || i64::try_from(read_size(std::str::from_utf8(text).ok()?)?).ok();
        let value = parse_integer(text).or_else(size).ok_or("argument couldn't be parsed into an integer")?;
        match TABLE[self.0].1 {
            least if value < least => {
                Err(format!("argument must be between {least} and {} inclusive", i64::MAX))
            }
            _ => Ok(value),
        }
    }
}

/// The present values.
#[derive(Debug)]
pub(super) struct Thresholds([AtomicI64; TABLE.len()]);

impl Default for Thresholds {
    fn default() -> Self {
        Self(TABLE.map(|(.., default)| AtomicI64::new(default)))
    }
}

impl Thresholds {
    pub(super) fn set(&self, threshold: Threshold, value: i64) {
        self.0[threshold.0].store(value, Ordering::Relaxed);
    }

    pub(super) fn get(&self, threshold: Threshold) -> i64 {
        self.0[threshold.0].load(Ordering::Relaxed)
    }

    /// Returns each name with its value.
    pub(super) fn all(&self) -> impl Iterator<Item = (String, String)> {
        TABLE.iter().zip(&self.0).flat_map(|((names, ..), value)| {
            names.iter().map(|name| ((*name).to_owned(), value.load(Ordering::Relaxed).to_string()))
        })
    }

    pub(super) fn tracked_keys_max(&self) -> Option<usize> {
        usize::try_from(self.0[1].load(Ordering::Relaxed)).ok().filter(|keys| *keys > 0)
    }

    #[inline]
    pub(super) fn busy_after_ms(&self) -> u64 {
        self.0[2].load(Ordering::Relaxed).cast_unsigned()
    }

    pub(super) fn stream_node_entries(&self) -> u32 {
        u32::try_from(self.0[0].load(Ordering::Relaxed)).unwrap_or(u32::MAX)
    }
}

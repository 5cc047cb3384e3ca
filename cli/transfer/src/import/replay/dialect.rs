//! The server that has written the commands, where servers give the same words different effects.
//!
//! The dump before the commands names it. Without a dump, the commands have the effects that a node gives
//! them.

use std::io::{self, Read};

use caskade_api::rdb::RdbReader;

/// Marks a field at the start of a dump.
const FIELD: u8 = 0xfa;

/// A server, with the major and minor number of its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    Redis(u32, u32),
    Valkey,
}

impl Dialect {
    /// The server whose replies a node gives.
    pub(super) const NODE: Self = Self::Redis(8, 8);

    /// Returns the server that has written a dump; `None` if its first fields name none.
    pub(super) fn of_dump(dump: impl Read) -> io::Result<Option<Self>> {
        let mut dump = RdbReader::open(dump)?;
        let input = dump.input();
        while input.byte()? == FIELD {
            let name = input.string()?.unwrap_or_default();
            let value = input.string()?.unwrap_or_default();
            match &name[..] {
                b"valkey-ver" => return Ok(Some(Self::Valkey)),
                b"redis-ver" => return Ok(Self::redis(&String::from_utf8_lossy(&value))),
                _ => {}
            }
        }
        Ok(None)
    }

    fn redis(version: &str) -> Option<Self> {
        let mut numbers = version.split('.').map(|number| number.parse().ok());
        Some(Self::Redis(numbers.next()??, numbers.next()??))
    }

    fn is_redis_from(self, version: (u32, u32)) -> bool {
        matches!(self, Self::Redis(major, minor) if (major, minor) >= version)
    }

    /// Returns whether XCLAIM takes over a pending entry that the stream has lost. Later servers drop it.
    pub(super) fn claims_deleted_entries(self) -> bool {
        matches!(self, Self::Redis(..7, _))
    }

    /// Returns whether an expiry in seconds counts by the lowest 64 bits of its milliseconds.
    pub(super) fn lets_seconds_overflow(self) -> bool {
        matches!(self, Self::Redis(..7, _))
    }

    /// Returns whether XGROUP lowers ENTRIESREAD to the number of the entries that were added.
    pub(super) fn caps_entries_read(self) -> bool {
        self.is_redis_from((8, 4))
    }

    /// Returns whether a negative offset in a range of a sorted set selects nothing. Otherwise the result
    /// depends on how the server has encoded the set, which no command shows.
    pub(super) fn ignores_negative_offsets(self) -> bool {
        matches!(self, Self::Redis(..7, _) | Self::Redis(7, ..4)) || self.is_redis_from((8, 8))
    }
}

//! Reads a dump of Redis or Valkey (RDB).

use std::io::{self, Read};

use anyhow::anyhow;
use caskade_api::rdb::{RdbReader, RdbValue};

use super::account::{Account, LONG_VALUE, Why};
use super::stage::{Content, Entry, Stage};

/// Reads a dump to its checksum. Returns the number of its libraries of functions.
pub(super) fn load(file: impl Read, stage: &mut Stage, account: &mut Account) -> anyhow::Result<u64> {
    let mut file = RdbReader::open(file).map_err(explain)?;
    while let Some(entry) = file.next_entry().map_err(explain)? {
        let content = match entry.value {
            RdbValue::String(value) => Content::String(value),
            RdbValue::Other(LONG_VALUE) => Content::Unknown(LONG_VALUE),
            RdbValue::Other(kind) => Content::Other { kind, may_be_gone: false },
        };
        let found = Entry { key: entry.key, content, expiry_ms: entry.expiry_ms, user_flags: 0 };
        stage.put(entry.database, &found)?;
    }
    let extras = file.extras();
    account.is_shard |= extras.has_slots;
    let counts = [
        (Why::NoKey, "data of a module", extras.module_parts),
        (Why::Key, "key over 64 MiB", extras.long_keys),
    ];
    for (why, kind, count) in counts.into_iter().filter(|(_, _, count)| *count > 0) {
        account.kind(why, kind).count += count;
    }
    Ok(extras.libraries)
}

fn explain(error: io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::Unsupported => anyhow!("{error}; import the running server instead"),
        io::ErrorKind::InvalidData => anyhow!("the file is damaged: {error}; copy or save it again"),
        _ => error.into(),
    }
}

//! Reads a dump of Redis or Valkey (RDB).

use std::io::{self, Read};

use anyhow::anyhow;
use caskade_api::rdb::{RdbKey, RdbReader, RdbValue};

use super::account::{Account, LONG_VALUE, Why};
use super::build::{self, Decoded};
use super::stage::{Content, Entry, Stage};

/// Reads a dump to its checksum. Its libraries of functions are added to the account.
pub(super) fn load(file: impl Read, stage: &mut Stage, account: &mut Account) -> anyhow::Result<()> {
    let mut file = RdbReader::open(file).map_err(explain)?;
    while let Some(RdbKey { database, key, expiry_ms, encoding, .. }) =
        file.next_key_after_libraries(&mut |code| account.libraries.add(code)).map_err(explain)?
    {
        let content = match build::decode(encoding, file.input(), &stage.spill)?.map_err(explain)? {
            Some(Decoded { kind, built, had_producers }) => {
                if had_producers {
                    stage.note_producers(database, &key);
                }
                // Redis leaves out an empty collection, too.
                let Some(content) = Content::of(kind, built) else { continue };
                content
            }
            None => match file.value(encoding).map_err(explain)? {
                RdbValue::String(value) => Content::String(value),
                RdbValue::Other(LONG_VALUE) => Content::Unknown(LONG_VALUE),
                RdbValue::Other(kind) => Content::Other { kind, may_be_gone: false },
            },
        };
        stage.put(database, &Entry { key, content, expiry_ms, user_flags: 0 })?;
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
    Ok(())
}

/// Returns the database of the commands that follow a replica's dump.
pub(super) fn stream_database(file: impl Read) -> io::Result<u64> {
    Ok(field(file, "repl-stream-db")?.and_then(|number| number.parse().ok()).unwrap_or(0))
}

/// Returns one of the fields with which a dump begins.
pub(super) fn field(file: impl Read, name: &str) -> io::Result<Option<String>> {
    const FIELD: u8 = 0xfa;
    let mut file = RdbReader::open(file)?;
    let input = file.input();
    while input.byte()? == FIELD {
        if let (Some(found), Some(value)) = (input.string()?, input.string()?)
            && found == name.as_bytes()
        {
            return Ok(Some(String::from_utf8_lossy(&value).into_owned()));
        }
    }
    Ok(None)
}

fn explain(error: io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::Unsupported => anyhow!("{error}; import the running server instead"),
        io::ErrorKind::InvalidData => anyhow!("the file is damaged: {error}; copy or save it again"),
        _ => error.into(),
    }
}

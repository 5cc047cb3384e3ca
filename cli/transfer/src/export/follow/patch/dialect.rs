//! The commands that a Redis server accepts, as its answers show. Its version would not tell for Valkey and
//! for hosted services.
//!
//! Rejects a snapshot that the server cannot hold, so that no refusal follows the deletion of a key.

use anyhow::ensure;
use caskade_api::escape;
use caskade_engine::Record;
use caskade_engine::spaces::Database;
use caskade_kv::collection::Kind;
use caskade_kv::refusals::Refused;
use redis::{Cmd, cmd};

use crate::backup::setup::Saved;
use crate::client::wire::Wire;
use crate::client::{Addr, ClientError};
use crate::export::follow::copy::LocalCopy;

/// A form of XSETID that Redis 6.2 lacks. It changes nothing, because its id is invalid.
const WITH_COUNTER: [&str; 5] = ["XSETID", "caskade-probe", "invalid", "ENTRIESADDED", "0"];

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Dialect {
    /// Whether the server has the commands of Redis 6.2.
    is_from_6_2: bool,
    /// Whether streams have the counts of their added and read entries, and a highest deleted id.
    pub(crate) has_counters: bool,
    has_functions: bool,
    /// Whether fields of hashes can expire.
    pub(crate) fields_expire: bool,
}

/// Returns the error by which a server answers a command; an empty text if it accepts the command.
async fn refusal(wire: &mut Wire, command: &Cmd) -> Result<String, ClientError> {
    match wire.ask(command).await {
        Err(ClientError::Refused { answer, .. }) => Ok(answer),
        answer => answer.map(|_| String::new()),
    }
}

/// Returns whether a server has a command. It then only misses the arguments.
async fn has(wire: &mut Wire, name: &str) -> Result<bool, ClientError> {
    Ok(!Refused::UNKNOWN_COMMAND.is_in(&refusal(wire, &cmd(name)).await?))
}

async fn has_counters(wire: &mut Wire) -> Result<bool, ClientError> {
    // GETKEYS checks the number of arguments too, and does not wait while the server pauses its writers.
    if refusal(wire, cmd("COMMAND").arg("GETKEYS").arg(&WITH_COUNTER)).await?.is_empty() {
        return Ok(true);
    }
    Ok(!Refused::ARITY.is_in(&refusal(wire, Cmd::new().arg(&WITH_COUNTER)).await?))
}

impl Dialect {
    /// Asks a server. Changes no key.
    pub(crate) async fn of(wire: &mut Wire) -> Result<Self, ClientError> {
        Ok(Self {
            // It came together with SET's PXAT and XGROUP CREATECONSUMER.
            is_from_6_2: has(wire, "GETEX").await?,
            has_counters: has_counters(wire).await?,
            has_functions: has(wire, "FUNCTION").await?,
            fields_expire: has(wire, "HPEXPIREAT").await?,
        })
    }

    /// Checks that the server can hold the keys of one database of the source, or of all.
    pub(in crate::export::follow) fn check(
        self,
        addr: &Addr,
        copy: &LocalCopy,
        database: Option<Database>,
    ) -> anyhow::Result<()> {
        ensure!(
            self.fields_expire || !copy.has_expiring_fields(database, u64::MAX)?,
            "the source has hashes whose fields expire, which {addr} cannot hold; it is not updated; use \
             Redis 7.4 or Valkey 9"
        );
        Ok(())
    }

    /// Checks that a server older than Redis 6.2 has the commands for a key.
    pub(super) fn check_key(self, name: &[u8], record: &Record) -> anyhow::Result<()> {
        let needs_6_2 = match Kind::of(record.user_flags) {
            None => record.expiry_ms != 0,
            Some(kind) => kind == Kind::Stream,
        };
        ensure!(
            self.is_from_6_2 || !needs_6_2,
            "{} is a stream or a string that expires, for which the target lacks the commands; the key was \
             not changed there, and the target is not updated; use Redis 6.2 or later",
            escape::quoted(name)
        );
        Ok(())
    }

    /// Checks that the server can hold the source's libraries of functions, if they are known.
    pub(crate) fn check_functions(self, addr: &Addr, libraries: Option<&Saved>) -> anyhow::Result<()> {
        ensure!(
            self.has_functions || libraries.is_none_or(Vec::is_empty),
            "the source has functions, which {addr} cannot hold; it is not updated; use Redis 7.0 or later, \
             or remove them from the source by FUNCTION DELETE"
        );
        Ok(())
    }
}

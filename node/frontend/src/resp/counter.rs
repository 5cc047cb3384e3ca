//! Finds the ends of commands for a node that executes none yet, so that each command gets one reply.
//!
//! Rejects what the parser rejects of a client that has not logged in.

use bytes::BytesMut;
use caskade_commands::spec::flags;

use super::commands::TABLE;
use super::parser::{Args, Batch, Bounds, Parser};
use crate::limits::ClientLimits;

/// The next input of a client of a node that starts.
pub(crate) enum Early {
    Incomplete,
    /// A client may not send this before its log-in.
    Rejected,
    Info,
    /// A command that Redis serves while it loads, such as AUTH or SUBSCRIBE, with its words.
    Handshake(Vec<Vec<u8>>),
    /// A command that may write. The rest of its pipeline must not run without it.
    Write,
    /// A command whose error leaves the connection usable.
    Other,
}

impl Early {
    /// Returns the first command of `input`, and the number of bytes that end with it.
    pub(crate) fn first_of(input: &[u8]) -> (Self, usize) {
        let mut parser = Parser::new(Bounds::of(&ClientLimits::default()));
        parser.trust(false);
        let mut rest = BytesMut::from(input);
        let mut batch = Batch::default();
        let parsed = parser.parse(&mut rest, &mut batch);
        let first = batch.current().map_or(parsed.map_or(Self::Rejected, |()| Self::Incomplete), Self::of);
        (first, input.len() - rest.len())
    }

    fn of(args: Args<'_>) -> Self {
        let Some(command) = TABLE.find(args) else { return Self::Other };
        match TABLE.name_of(command, args) {
            "info" => Self::Info,
            // Clients ignore its error, and then learn the cause from their first command.
            "client|setinfo" => Self::Other,
            _ if command.has(flags::LOADING) && command.group != "caskade"
                || ["client", "config", "cask.order", "cask.expiries"].contains(&command.name) =>
            {
                Self::Handshake(args.from(0).map(<[u8]>::to_vec).collect())
            }
            _ if command.has(flags::WRITE) || command.group == "scripting" => Self::Write,
            _ => Self::Other,
        }
    }
}

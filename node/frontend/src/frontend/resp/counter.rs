//! Finds the ends of commands for a node that executes none yet, so that each command gets one reply.
//!
//! Rejects what the parser rejects of a client that has not logged in.

use bytes::BytesMut;
use caskade_commands::flags;

use super::commands::TABLE;
use super::encoder::{Encoder, Protocol};
use super::parser::{Batch, Bounds, Parser};
use crate::frontend::limits::ClientLimits;

/// The position within the input of one connection.
pub(in crate::frontend) struct CommandCounter(Parser);

impl Default for CommandCounter {
    fn default() -> Self {
        let mut parser = Parser::new(Bounds::of(&ClientLimits::default()));
        parser.trust(false);
        Self(parser)
    }
}

/// The next input of a client of a node that starts.
pub(in crate::frontend) enum Early {
    Incomplete,
    /// A client may not send this before its log-in.
    Rejected,
    Info,
    /// A command that Redis serves while it loads, such as AUTH or SUBSCRIBE, with its encoding.
    Handshake(Vec<u8>),
    /// A command that may write. The rest of its pipeline must not run without it.
    Write,
    /// A command whose error leaves the connection usable.
    Other,
}

impl CommandCounter {
    /// Removes the next command from `input`.
    pub(in crate::frontend) fn take(&mut self, input: &mut BytesMut) -> Early {
        let mut batch = Batch::default();
        let parsed = self.0.parse(input, &mut batch);
        let Some(args) = batch.current() else {
            return parsed.map_or(Early::Rejected, |()| Early::Incomplete);
        };
        let Some(command) = TABLE.find(args) else { return Early::Other };
        match TABLE.name_of(command, args) {
            "info" => Early::Info,
            // Clients ignore its error, and then learn the cause from their first command.
            "client|setinfo" => Early::Other,
            _ if command.has(flags::LOADING) && command.group != "caskade"
                || ["client", "config", "cask.order"].contains(&command.name) =>
            {
                let mut encoded = Vec::new();
                let mut to = Encoder::new(&mut encoded, Protocol::Resp2);
                to.array(args.len());
                args.from(0).for_each(|word| to.bulk(word));
                Early::Handshake(encoded)
            }
            _ if command.has(flags::WRITE) || command.group == "scripting" => Early::Write,
            _ => Early::Other,
        }
    }
}

//! Finds the ends of commands for a node that executes none yet, so that each command gets one reply.
//!
//! Rejects what the parser rejects of a client that has not logged in.

use bytes::BytesMut;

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

impl CommandCounter {
    /// Removes the next complete commands from `input`, and returns their number; `None` if it is rejected.
    pub(in crate::frontend) fn take(&mut self, input: &mut BytesMut) -> Option<usize> {
        let mut batch = Batch::default();
        let parsed = self.0.parse(input, &mut batch);
        let commands = batch.upcoming(usize::MAX).count();
        (parsed.is_ok() || commands > 0).then_some(commands)
    }
}

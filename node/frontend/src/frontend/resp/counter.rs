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
    /// Removes the next complete commands from `input`, and returns for each whether it is INFO. Returns
    /// `None` if the input is rejected.
    pub(in crate::frontend) fn take(&mut self, input: &mut BytesMut) -> Option<Vec<bool>> {
        let mut batch = Batch::default();
        let parsed = self.0.parse(input, &mut batch);
        let commands =
            Vec::from_iter(batch.upcoming(usize::MAX).map(|args| args.get(0).eq_ignore_ascii_case(b"INFO")));
        (parsed.is_ok() || !commands.is_empty()).then_some(commands)
    }
}

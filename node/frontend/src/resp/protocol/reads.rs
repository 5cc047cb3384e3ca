//! Chooses the reads of a connection that are answered without an operation.

use super::{Command, Pipeline, Resp, commands, context};

/// Commands that take the ordinary path after a read that was tried at once in vain.
const ORDINARY_READS: u8 = 32;

impl Resp {
    /// Answers the current command, and the GETs behind a GET, if that is possible at once. Returns whether
    /// it was.
    pub(super) fn answer_reads(&mut self, command: &'static Command, pipeline: &mut Pipeline) -> bool {
        let mut context = context(&self.server, &mut self.client, &mut pipeline.output, &mut pipeline.tally);
        let count = match self.batch.current() {
            _ if command.name == "get" => {
                commands::answer_gets(command, &mut context, &self.batch, pipeline.full_bytes)
            }
            Some(args) if command.is_pure_read && self.ordinary_reads == 0 => {
                let is_answered = commands::answer_read(command, &mut context, args);
                self.ordinary_reads = if is_answered == Some(false) { ORDINARY_READS } else { 0 };
                usize::from(is_answered == Some(true))
            }
            _ => {
                self.ordinary_reads = self.ordinary_reads.saturating_sub(1);
                0
            }
        };
        let began = pipeline.clock;
        if count == 0 {
            return false;
        }
        self.note_reads(command, count, began, pipeline);
        (self.client.last_command, self.has_yielded) = (command.name, false);
        pipeline.answered += count as u64;
        true
    }
}

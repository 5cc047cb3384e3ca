//! Counts the commands of a connection, for the statistics and the slow log.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{Command, Counted, Fate, Pipeline, Resp, TABLE};
use crate::resp::now_ms;
use crate::resp::parser::Args;
use crate::stats::{Ended, Tally, slowlog};

impl Resp {
    /// Counts a command that was read at `since` and completes now.
    pub(super) fn note(&self, pipeline: &mut Pipeline, asked: Option<Counted>, since: Instant, ended: Ended) {
        let took = pipeline.read_clock().saturating_duration_since(since);
        if let Some(asked) = asked {
            pipeline.calls.count(asked.name, took, ended);
            if self.server.slowlog.wants(took) {
                self.log_slow(&asked, took);
            }
        }
    }

    /// Counts the commands that an EXEC has run. Returns their errors, which are none of the EXEC.
    pub(super) fn note_queued(&self, pipeline: &mut Pipeline) -> u64 {
        let mut errors = 0;
        for (command, failed) in self.client.executed.lock().drain(..) {
            errors += u64::from(failed);
            pipeline.calls.count_queued(command, if failed { Ended::Failed } else { Ended::Done });
        }
        errors
    }

    /// Counts the reads from the current command on that were answered together, and advances behind them.
    pub(super) fn note_reads(
        &mut self,
        command: &Command,
        count: usize,
        began: Instant,
        pipeline: &mut Pipeline,
    ) {
        let took = pipeline.read_clock().saturating_duration_since(began) / count as u32;
        let is_slow = self.server.slowlog.wants(took);
        for _ in 0..count {
            pipeline.calls.count(command.name, took, Ended::Done);
            if is_slow {
                let args = self.batch.current();
                let key = args.and_then(|args| Some(args.bytes(command.keys.of(args).next()?)));
                let arguments = args.map_or(0, |args| args.len() - 1);
                self.log_slow(&Counted { name: command.name, arguments, key }, took);
            }
            self.batch.advance();
        }
    }

    #[cold]
    fn log_slow(&self, command: &Counted, took: Duration) {
        let entry = slowlog::Entry {
            id: 0,
            at_s: now_ms() / 1000,
            took_us: u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
            command: command.name,
            arguments: command.arguments,
            peer: self.client.peer.to_string(),
            client: self.client.name.clone(),
        };
        self.server.slowlog.add_with_key(entry, command.key.as_deref());
    }
}

/// Returns the result of a command before which `errors` errors were counted.
pub(super) fn ended(pipeline: &Pipeline, errors: u64) -> Ended {
    if pipeline.tally.errors > errors { Ended::Failed } else { Ended::Done }
}

/// Counts a command that was run. Returns what is noted at its end; `None` for a queued command, which
/// EXEC counts.
pub(super) fn asked(
    tally: &mut Tally,
    fate: Fate,
    command: Option<&'static Command>,
    args: Args<'_>,
    key: Option<Bytes>,
) -> Option<Counted> {
    tally.commands += u64::from(fate == Fate::Run);
    // As in Redis, a command with an unknown subcommand is not counted.
    let is_counted = |command: &&Command| fate != Fate::Queued && TABLE.is_whole(command, args);
    let command = command.filter(is_counted)?;
    // A rejected command may have any argument in the place of its key.
    let key = key.filter(|_| fate == Fate::Run);
    Some(Counted { name: TABLE.name_of(command, args), arguments: args.len().saturating_sub(1), key })
}

//! Counts the commands of a connection, for the statistics and the slow log.

use std::time::{Duration, Instant};

use super::{Args, Command, Fate, Pipeline, Resp, TABLE};
use crate::frontend::resp::now_ms;
use crate::frontend::slowlog;
use crate::frontend::stats::{Ended, Tally};

impl Resp {
    /// Counts a command that was read at `since` and completes now.
    pub(super) fn note(
        &self,
        pipeline: &mut Pipeline,
        asked: Option<(&'static str, usize)>,
        since: Instant,
        ended: Ended,
    ) {
        let took = pipeline.read_clock().saturating_duration_since(since);
        if let Some(asked) = asked {
            self.count(pipeline, asked, took, ended);
        }
    }

    /// Counts a command, and adds it to the slow log if it was slow.
    pub(super) fn count(
        &self,
        pipeline: &mut Pipeline,
        asked: (&'static str, usize),
        took: Duration,
        ended: Ended,
    ) {
        let (command, arguments) = asked;
        pipeline.calls.count(command, took, ended);
        if !self.server.slowlog.wants(took) {
            return;
        }
        self.server.slowlog.add(slowlog::Entry {
            id: 0,
            at_s: now_ms() / 1000,
            took_us: u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
            command,
            arguments,
            peer: self.client.peer.to_string(),
            client: self.client.name.clone(),
        });
    }
}

/// Returns the result of a command before which `errors` errors were counted.
pub(super) fn ended(pipeline: &Pipeline, errors: u64) -> Ended {
    if pipeline.tally.errors > errors { Ended::Failed } else { Ended::Done }
}

/// Counts a command that was run. Returns the name under which its calls are counted, and its number of
/// arguments; `None` for a queued command, which EXEC counts.
pub(super) fn asked(
    tally: &mut Tally,
    fate: Fate,
    command: Option<&'static Command>,
    args: Args<'_>,
) -> Option<(&'static str, usize)> {
    tally.commands += u64::from(fate == Fate::Run);
    // As in Redis, a command with an unknown subcommand is not counted.
    let is_counted = |command: &&Command| fate != Fate::Queued && TABLE.is_whole(command, args);
    let command = command.filter(is_counted)?;
    Some((TABLE.name_of(command, args), args.len().saturating_sub(1)))
}

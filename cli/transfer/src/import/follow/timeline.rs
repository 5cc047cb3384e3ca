//! The times at which a primary executed its commands. Before Redis 7.0 it sends times to live, which count
//! from then.
//!
//! A task reads the primary's offset and clock, however far the link and the cluster are behind. Invariant: a
//! command was executed after each reading of a lower offset, and before each other one. All times are those
//! of the primary.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use redis::{Cmd, FromRedisValue, Value};
use tokio::time::sleep;

use super::source::{History, Source};
use crate::client::info::Info;
use crate::client::{Client, ClientError};
use crate::clock::in_ms;

/// Pause between two readings, and so the usual time by which a key expires late.
const READ_EVERY: Duration = Duration::from_millis(100);
/// Pause after a failed connection to the primary.
const CONNECT_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of marks of one shard: more than a day of commands that are not applied.
// docs/limits.md#following-and-standby: Followed Redis 6.2: clock readings whose commands are not applied yet
// | the source is asked for the PTTL of later keys
const MARKS_MAX: usize = 1_000_000;

/// The answers of a primary, with the times and the offset that enclose them.
pub(super) struct Reading {
    pub(super) before_ms: u64,
    pub(super) answers: Vec<Value>,
    /// The section on replication, after the answers.
    pub(super) info: Info,
    pub(super) offset: u64,
    pub(super) after_ms: u64,
}

impl Reading {
    /// Asks the questions in one pipeline. Fails if one is refused, or if the server is no primary.
    pub(super) async fn take(client: &mut Client, questions: Vec<Cmd>) -> anyhow::Result<Self> {
        let mut pipeline = redis::pipe();
        pipeline.cmd("TIME");
        for question in questions {
            pipeline.add_command(question);
        }
        pipeline.cmd("INFO").arg("replication").cmd("TIME");
        let answers = client.ask_all(&pipeline).await?.into_iter().map(Value::extract_error);
        let mut answers: VecDeque<Value> =
            answers.collect::<Result<_, _>>().map_err(|error| ClientError::of(client.addr(), &error))?;
        let before_ms = in_ms(parse(answers.pop_front())?);
        let after_ms = in_ms(parse(answers.pop_back())?);
        let info = Info::parse(&parse::<String>(answers.pop_back())?);
        ensure!(info.text("role") == "master", "{} is no longer a primary", client.addr());
        let offset = info.number("master_repl_offset").context("the INFO of the source has no offset")?;
        Ok(Self { before_ms, answers: answers.into(), info, offset, after_ms })
    }
}

fn parse<T: FromRedisValue>(answer: Option<Value>) -> anyhow::Result<T> {
    Ok(redis::from_redis_value(answer.context("an answer of the source is missing")?)?)
}

/// An offset, and times between which the primary stood at it.
struct Mark {
    offset: u64,
    reached_ms: u64,
    stayed_ms: u64,
}

/// The readings of one history.
#[derive(Default)]
struct Marks {
    /// The replication id, and the `run_id` of the primary.
    id: String,
    process: String,
    /// In the order of their offsets.
    marks: VecDeque<Mark>,
    /// A time of this machine, and one that the primary had not passed then. Unlike an `Instant`, this clock
    /// advances while the machine sleeps.
    clocks: Option<(SystemTime, u64)>,
}

impl Marks {
    fn add(&mut self, process: &str, asked: SystemTime, reading: &Reading) {
        let id = reading.info.text("master_replid");
        // A primary takes a new id for its first replica, and keeps its offset. After a failover, the last
        // offsets may name other commands.
        let is_renamed = process == self.process && reading.info.number("second_repl_offset").is_none();
        if (id != self.id && !is_renamed) || self.marks.back().is_some_and(|it| it.offset > reading.offset) {
            self.marks.clear();
        }
        id.clone_into(&mut self.id);
        process.clone_into(&mut self.process);
        self.clocks = Some((asked, reading.after_ms + 1));
        if let Some(last) = self.marks.back_mut().filter(|last| last.offset == reading.offset) {
            last.stayed_ms = reading.before_ms;
            return;
        }
        self.marks.truncate(MARKS_MAX - 1);
        self.marks.push_back(Mark {
            offset: reading.offset,
            reached_ms: reading.after_ms,
            stayed_ms: reading.before_ms,
        });
    }

    fn executed_ms(&self, history: &History, end: u64) -> Option<RangeInclusive<u64>> {
        if history.id != self.id && history.primary.as_ref() != Some(&self.process) {
            return None;
        }
        let later = self.marks.partition_point(|mark| mark.offset < end);
        let earliest_ms = later.checked_sub(1).and_then(|at| self.marks.get(at)).map_or(0, |it| it.stayed_ms);
        let now_ms = || {
            let (asked, then_ms) = self.clocks?;
            Some(then_ms + asked.elapsed().ok()?.as_millis() as u64 + 1)
        };
        Some(earliest_ms..=self.marks.get(later).map(|mark| mark.reached_ms).or_else(now_ms)?)
    }
}

/// The marks of one shard, which its task extends.
#[derive(Clone, Default)]
pub(super) struct Timeline(Arc<Mutex<Marks>>);

/// A connection to a primary, and its `run_id`.
type Primary = (Client, String);

impl Timeline {
    /// Takes the first reading, which must precede the dump, and starts the task. A failed reading only
    /// widens the times, and the link reports a source that is down.
    pub(super) async fn start(source: &Arc<Source>, shard: usize) -> Self {
        let timeline = Self::default();
        let mut outcome = timeline.extend(source, shard, None).await;
        let shared = timeline.clone();
        let source = Arc::clone(source);
        tokio::spawn(async move {
            while !matches!(outcome, Ok(None)) {
                sleep(READ_EVERY).await;
                let was_connected = outcome.is_ok();
                outcome = shared.extend(&source, shard, outcome.ok().flatten()).await;
                if outcome.is_err() && !was_connected {
                    sleep(CONNECT_EVERY).await;
                }
            }
        });
        timeline
    }

    /// Adds a reading. Returns the connection for the next one; `None` if the primary needs no readings.
    async fn extend(
        &self,
        source: &Source,
        shard: usize,
        primary: Option<Primary>,
    ) -> anyhow::Result<Option<Primary>> {
        let (mut client, process) = match primary {
            Some(primary) => primary,
            None => {
                let (client, info) = source.primary(shard).await?;
                let major =
                    info.text("redis_version").split('.').next().and_then(|it| it.parse::<u32>().ok());
                if major >= Some(7) {
                    return Ok(None);
                }
                (client, info.text("run_id").to_owned())
            }
        };
        let asked = SystemTime::now();
        let reading = Reading::take(&mut client, Vec::new()).await?;
        self.0.lock().add(&process, asked, &reading);
        Ok(Some((client, process)))
    }

    /// Returns the times between which the command that ends at an offset was executed, if any is known.
    pub(super) fn executed_ms(&self, history: &History, end: u64) -> Option<RangeInclusive<u64>> {
        self.0.lock().executed_ms(history, end)
    }

    /// Drops the marks that only concern the commands up to an offset.
    pub(super) fn release(&self, offset: u64) {
        let marks = &mut self.0.lock().marks;
        while marks.get(1).is_some_and(|next| next.offset <= offset) {
            marks.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_enclose_each_command_until_a_failover() {
        let mut marks = Marks::default();
        let read = |marks: &mut Marks, process: &str, fields: &str, offset: u64, before_ms: u64| {
            let info = Info::parse(&fields.replace(' ', "\r\n"));
            let reading = Reading { before_ms, answers: Vec::new(), info, offset, after_ms: before_ms + 1 };
            marks.add(process, SystemTime::now(), &reading);
        };
        let history = |id: &str| History { id: id.to_owned(), offset: 0, primary: None, written: None };
        read(&mut marks, "one", "master_replid:unused second_repl_offset:-1", 0, 100);
        for (offset, time_ms) in [(50, 200), (50, 300), (90, 400)] {
            read(&mut marks, "one", "master_replid:a second_repl_offset:-1", offset, time_ms);
        }
        assert_eq!(marks.executed_ms(&history("a"), 50), Some(100..=201));
        assert_eq!(marks.executed_ms(&history("a"), 51), Some(300..=401));
        assert_eq!(marks.executed_ms(&history("b"), 51), None);
        read(&mut marks, "other", "master_replid:b second_repl_offset:61", 95, 500);
        assert_eq!(marks.executed_ms(&history("b"), 70), Some(0..=501));
    }
}

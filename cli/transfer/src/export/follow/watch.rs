//! Learns which keys of a Redis server other clients have changed, so that no check needs to read all keys.
//!
//! The writing connection has `CLIENT TRACKING ON BCAST NOLOOP`, and a second one receives the names, which
//! come without their databases. Redis 6.2 to 8 and Valkey do not report these changes:
//! - SWAPDB, and changes of consumer groups. `INFO commandstats` counts their commands.
//! - The elements that a blocked client takes from a key that was just written, and a write that this program
//!   follows with one of the same key at once. So the caller reads its own collections back.
//!
//! A flush, a lost connection and a reset of the counters are gaps, after which any key may differ.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use redis::cmd;
use tokio::sync::{mpsc, oneshot};

use crate::client::wire::Wire;
use crate::client::{Addr, ClientError};

const CHANNEL: &str = "__redis__:invalidate";
/// The commands that change any key.
const OF_DATABASES: [&str; 5] = ["swapdb", "flushdb", "flushall", "replicaof", "slaveof"];
/// The commands that change a stream, and are not reported unless they change its entries.
const OF_GROUPS: [&str; 9] =
    ["xack", "xackdel", "xautoclaim", "xclaim", "xdelex", "xgroup", "xnack", "xreadgroup", "xsetid"];
/// Bytes of memory for the names that no check has taken yet.
// docs/limits.md#following-and-standby: Push to Redis: memory for the names of the keys that other clients
// change there in one round | all keys are compared
const REPORTED_BYTES_MAX: usize = 64 << 20;
/// Bytes that a name takes besides its own.
const NAME_OVERHEAD_BYTES: usize = 80;
/// Time after which a read begins again, because the wire would take a longer silence for a loss.
const IDLE: Duration = Duration::from_secs(10);

/// The number of calls of each command, by its name in lower case.
type Calls = BTreeMap<String, u64>;
type Answer = oneshot::Sender<BTreeSet<Bytes>>;

/// The possible changes by other clients since the last reading.
pub(super) struct Seen {
    pub(super) names: BTreeSet<Bytes>,
    /// Whether the consumer groups of any stream may have changed.
    pub(super) has_groups: bool,
}

pub(super) struct Watch {
    questions: mpsc::Sender<Answer>,
    /// The server's counters at the last reading.
    counted: Calls,
    /// The commands of this program since then.
    own: Calls,
}

impl Watch {
    /// Begins to watch for writes that do not come from `writer`. `server` has a login that may subscribe.
    pub(super) async fn start(server: &Addr, writer: &mut Wire) -> Result<Self, ClientError> {
        let mut listener = Wire::connect(server).await?;
        let id = listener.ask(cmd("CLIENT").arg("ID")).await?;
        listener.ask(cmd("SUBSCRIBE").arg(CHANNEL)).await?;
        writer.ask(cmd("CLIENT").arg(&["TRACKING", "ON", "REDIRECT", &id, "BCAST", "NOLOOP"])).await?;
        let counted = calls(writer).await?;
        // These calls also show a later reset of the counters.
        if !counted.contains_key("subscribe") {
            return Err(writer.unreadable("INFO does not count the calls of commands"));
        }
        let (questions, asked) = mpsc::channel(1);
        tokio::spawn(listen(listener, asked));
        Ok(Self { questions, counted, own: Calls::new() })
    }

    /// Notes commands that this program has sent.
    pub(super) fn count(&mut self, calls: Calls) {
        for (name, count) in calls {
            *self.own.entry(name).or_default() += count;
        }
    }

    /// Returns the changes since the last reading; `None` after a gap, which ends the watch.
    pub(super) async fn read(&mut self, writer: &mut Wire) -> Result<Option<Seen>, ClientError> {
        // First, because the server sends its reports of earlier commands no later than this reply.
        let now = calls(writer).await?;
        let before = std::mem::replace(&mut self.counted, now);
        let own = std::mem::take(&mut self.own);
        let was_called = |name: &&str| total(&self.counted, name) != total(&before, name) + total(&own, name);
        let was_reset = before.iter().any(|(name, count)| self.counted.get(name).unwrap_or(&0) < count);
        let (answer, answered) = oneshot::channel();
        if was_reset || OF_DATABASES.iter().any(was_called) || self.questions.send(answer).await.is_err() {
            return Ok(None);
        }
        Ok(answered.await.ok().map(|names| Seen { names, has_groups: OF_GROUPS.iter().any(was_called) }))
    }
}

async fn calls(wire: &mut Wire) -> Result<Calls, ClientError> {
    let text = wire.ask(cmd("INFO").arg("commandstats")).await?;
    let counter = |line: &str| {
        let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        Some((name.to_owned(), rest.split(',').next()?.parse().ok()?))
    };
    Ok(text.lines().filter_map(counter).collect())
}

/// Returns the calls of a command with those of its subcommands.
fn total(calls: &Calls, command: &str) -> u64 {
    calls.iter().filter(|(name, _)| name.split('|').next() == Some(command)).map(|(_, count)| count).sum()
}

/// Collects the names, and answers each question with all that the server had reported. Ends at a gap.
async fn listen(mut wire: Wire, mut asked: mpsc::Receiver<Answer>) -> Option<()> {
    let mut reports = Reports::default();
    let mut answer = None;
    loop {
        tokio::select! {
            question = asked.recv() => {
                answer = Some(question?);
                wire.send(&cmd("PING").get_packed_command()).await.ok()?;
            }
            bytes = wire.bytes(u64::MAX) => {
                if reports.add(&bytes.ok()?)? {
                    answer.take()?.send(reports.take()).ok()?;
                }
            }
            () = tokio::time::sleep(IDLE), if answer.is_none() => {}
        }
    }
}

/// A parser of the messages `["message", CHANNEL, [NAME, ...]]` and `["pong", ""]`.
#[derive(Default)]
struct Reports {
    unread: BytesMut,
    /// Whether the last text was the channel.
    is_at_names: bool,
    /// Number of the names of the present message that have not arrived.
    names_left: u64,
    names: BTreeSet<Bytes>,
    names_bytes: usize,
}

impl Reports {
    /// Reads further bytes. Returns whether they have the reply to PING; `None`: they show a gap.
    fn add(&mut self, bytes: &[u8]) -> Option<bool> {
        self.unread.extend_from_slice(bytes);
        let mut has_pong = false;
        while let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
            let (kind, number) = str::from_utf8(self.unread.get(..end)?).ok()?.split_at_checked(1)?;
            // A flush is reported as null, whose length is -1.
            let number: usize = number.trim_end().parse().ok()?;
            let mut next = end + 1;
            match (kind, self.is_at_names) {
                ("*", true) => (self.names_left, self.is_at_names) = (number as u64, false),
                ("*", false) => {}
                ("$", false) if number <= REPORTED_BYTES_MAX => {
                    let Some(text) = self.unread.get(next..next + number + 2) else { break };
                    let text = text.get(..number)?;
                    next += number + 2;
                    if self.names_left == 0 {
                        self.is_at_names = text == CHANNEL.as_bytes();
                        has_pong |= text == b"pong";
                    } else {
                        self.names_left -= 1;
                        if self.names.insert(Bytes::copy_from_slice(text)) {
                            self.names_bytes += number + NAME_OVERHEAD_BYTES;
                        }
                    }
                }
                _ => return None,
            }
            self.unread.advance(next);
        }
        (self.names_bytes <= REPORTED_BYTES_MAX).then_some(has_pong)
    }

    fn take(&mut self) -> BTreeSet<Bytes> {
        self.names_bytes = 0;
        std::mem::take(&mut self.names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: &str = "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";

    #[test]
    fn names_arrive_in_any_parts_and_a_flush_is_a_gap() {
        let mut reports = Reports::default();
        for byte in format!("{MESSAGE}*2\r\n$4\r\npong\r\n$2\r\n\r\n\r\n").bytes() {
            assert_eq!(reports.add(&[byte]), Some(false));
        }
        assert_eq!(reports.add(b"*2\r\n$4\r\npong\r\n$0\r\n\r\n"), Some(true));
        assert!(reports.take().iter().eq(["\r\n", "pong"]));
        assert_eq!(reports.add(format!("{MESSAGE}$-1\r\n").as_bytes()), None);
    }
}

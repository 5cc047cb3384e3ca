//! The commands of this node's clients, recorded while monitors ask for them.
//!
//! A read starts the recording or prolongs it, so it also ends if the monitor's node dies. The node keeps
//! nothing about a reader: the reader's cursor names its place, so a repeated read does no harm.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::ring::{Ring, bytes_of};
use crate::message::{MonitorCursor, MonitorLine, MonitorPage};

/// Time after the last read at which a recording ends.
const UNREAD_MAX: Duration = Duration::from_secs(10);
/// Bytes of lines after which a page ends. Pages share their link with the requests of clients.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// The recording of a node, if one runs.
#[derive(Debug)]
pub(super) struct Recorder {
    /// Whether `recording` is set. Every command reads it.
    is_on: AtomicBool,
    recording: Mutex<Option<Recording>>,
    /// Wall clock at the start of the process: the recordings of two processes must differ.
    started_ms: u64,
    /// Number of the recordings since then.
    count: AtomicU64,
}

#[derive(Debug)]
struct Recording {
    number: u64,
    ring: Ring,
    read_at: Instant,
}

impl Recorder {
    pub(super) fn new(started_ms: u64) -> Self {
        Self { is_on: AtomicBool::new(false), recording: Mutex::new(None), started_ms, count: 0.into() }
    }

    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Appends lines, or ends a recording that no monitor reads.
    pub(super) fn record(&self, at_us: u64, lines: impl IntoIterator<Item = Bytes>) {
        let (now, mut guard) = (Instant::now(), self.recording.lock());
        let Some(recording) = &mut *guard else { return };
        if now.saturating_duration_since(recording.read_at) > UNREAD_MAX {
            self.is_on.store(false, Ordering::Relaxed);
            *guard = None;
            return;
        }
        for text in lines {
            recording.ring.push(MonitorLine { at_us, text });
        }
    }

    /// Returns the lines after a cursor. Without a cursor of the running recording, returns no line and the
    /// cursor of its end.
    pub(super) fn read(&self, from: Option<MonitorCursor>) -> MonitorPage {
        let (read_at, mut guard) = (Instant::now(), self.recording.lock());
        let recording = guard.get_or_insert_with(|| Recording {
            number: self.count.fetch_add(1, Ordering::Relaxed),
            ring: Ring::default(),
            read_at,
        });
        recording.read_at = read_at;
        self.is_on.store(true, Ordering::Relaxed);
        let (id, (first, end)) = ((self.started_ms, recording.number), recording.ring.bounds());
        let wanted = from.filter(|from| from.recording == id).map_or(end, |from| from.line.min(end));
        let (begin, mut bytes) = (wanted.max(first), 0);
        let fits = |line: &&MonitorLine| {
            let has_room = bytes < PAGE_BYTES_MAX;
            bytes += bytes_of(line);
            has_room
        };
        let lines: Vec<MonitorLine> = recording.ring.from(begin).take_while(fits).cloned().collect();
        let next = MonitorCursor { recording: id, line: begin + lines.len() as u64 };
        MonitorPage { lines, dropped: begin - wanted, next }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn recording_lasts_from_a_read_until_nobody_reads() {
        let recorder = Recorder::new(1);
        recorder.record(1, ["before".into()]);
        assert!(!recorder.is_on());
        let begun = recorder.read(None);
        recorder.record(2, ["shown".into()]);
        for _repeated in 0..2 {
            let page = recorder.read(Some(begun.next));
            assert_eq!(page.lines, [MonitorLine { at_us: 2, text: "shown".into() }]);
        }
        assert!(recorder.read(None).lines.is_empty(), "a second monitor sees no earlier command");
        assert_ne!(Recorder::new(2).read(None).next.recording, begun.next.recording);
        tokio::time::advance(2 * UNREAD_MAX).await;
        recorder.record(3, ["after".into()]);
        assert!(!recorder.is_on() && recorder.recording.lock().is_none());
        assert_ne!(recorder.read(Some(begun.next)).next.recording, begun.next.recording);
    }

    #[tokio::test(start_paused = true)]
    async fn every_line_of_a_flood_is_returned_in_order_or_counted() {
        const LINES: u64 = 20_000;
        let (recorder, text) = (Recorder::new(1), Bytes::from(vec![b'x'; 1000]));
        let mut cursor = recorder.read(None).next;
        (0..LINES).for_each(|number| recorder.record(number, [text.clone()]));
        let (mut dropped, mut numbers) = (0, Vec::new());
        while cursor.line < LINES {
            let page = recorder.read(Some(cursor));
            assert!((1..=PAGE_BYTES_MAX / text.len()).contains(&page.lines.len()));
            numbers.extend(page.lines.iter().map(|line| line.at_us));
            (dropped, cursor) = (dropped + page.dropped, page.next);
        }
        assert!(dropped > LINES / 2, "{dropped}");
        assert_eq!(numbers, (dropped..LINES).collect::<Vec<_>>());
    }
}

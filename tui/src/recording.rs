//! Recordings: the answers of a cluster in a file, one round a line as JSON, and their replay.
//!
//! A round names events and ring only if they changed. Every [`WHOLE_EVERY`] rounds one has them all, so that
//! a replay can begin there. Keys and their values are never recorded.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::path::Path;

use anyhow::{Context, ensure};
use caskade_api::{Event, RingView, saved};
use caskade_client::key_names;
use serde::{Deserialize, Serialize};

use crate::model::{HISTORY_MAX, Snapshot};
use crate::private;
use crate::update::Round;

/// Number of rounds after which one has all events and the ring.
const WHOLE_EVERY: usize = 60;

/// One line of a recording.
#[derive(Serialize, Deserialize)]
struct Line {
    /// Milliseconds since the recording began.
    at_ms: u64,
    /// Whether the round has all events and the ring.
    is_whole: bool,
    /// Whether the events are those of the round before, and left out.
    same_events: bool,
    round: Round,
}

/// The beginning of a line, for finding a moment without reading its round.
#[derive(Deserialize)]
struct Head {
    at_ms: u64,
    is_whole: bool,
}

/// Writes a recording.
pub struct Recorder {
    file: BufWriter<File>,
    rounds: usize,
    events: Vec<Event>,
    ring: Option<RingView>,
}

impl Recorder {
    /// Creates the file.
    ///
    /// # Errors
    /// The file exists already, or cannot be created.
    pub fn create(path: &Path) -> anyhow::Result<Self> {
        let file = private::create_new(path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self { file: BufWriter::new(file), rounds: 0, events: Vec::new(), ring: None })
    }

    /// Appends a round.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&mut self, at_ms: u64, round: &Round) -> anyhow::Result<()> {
        let mut round = round.clone();
        let is_whole = self.rounds.is_multiple_of(WHOLE_EVERY) && round.answer.is_some();
        let mut same_events = false;
        if let Some(answer) = &mut round.answer {
            answer.details.load = None;
            remove_keys(answer);
            self.ring = answer.ring.take().or(self.ring.take());
            answer.ring = self.ring.clone().filter(|_| is_whole);
            same_events = !is_whole && answer.events == self.events;
            if same_events {
                answer.events.clear();
            } else {
                self.events.clone_from(&answer.events);
            }
        }
        // Until a node answers, no round is whole.
        self.rounds += usize::from(self.rounds > 0 || is_whole);
        serde_json::to_writer(&mut self.file, &Line { at_ms, is_whole, same_events, round })?;
        self.file.write_all(b"\n").and_then(|()| self.file.flush()).context("cannot write the recording")
    }
}

fn remove_keys(answer: &mut Snapshot) {
    answer.details.key = None;
    let events = answer.events.iter_mut().map(|event| &mut event.message);
    let alerts = answer.details.alerts.iter_mut().map(|alert| &mut alert.cause);
    events.chain(alerts).for_each(key_names::remove_from_message);
    answer.status.rolled_back.iter_mut().for_each(|it| it.keys.fill(key_names::LEFT_OUT.to_owned()));
    for slow in answer.details.slow.iter_mut().flatten() {
        slow.command.truncate(slow.command.find(' ').unwrap_or(slow.command.len()));
    }
}

/// The text of a recording. A decoder cannot seek, so an earlier line is reached from the beginning.
struct Text {
    file: File,
    reader: BufReader<saved::Reader<File>>,
    /// Bytes of the text that were read.
    position: u64,
}

impl Text {
    fn of(mut file: File) -> io::Result<Self> {
        file.rewind()?;
        Ok(Self { reader: BufReader::new(saved::reader(file.try_clone()?)), file, position: 0 })
    }

    /// Returns the line that begins at `start`, with its end.
    fn line_at(&mut self, start: u64) -> io::Result<Vec<u8>> {
        if start < self.position {
            *self = Self::of(self.file.try_clone()?)?;
        }
        let gap = start - self.position;
        // After an error the position is unknown.
        self.position = u64::MAX;
        io::copy(&mut self.reader.by_ref().take(gap), &mut io::sink())?;
        let mut line = Vec::new();
        self.position = start + self.reader.read_until(b'\n', &mut line)? as u64;
        Ok(line)
    }
}

/// A recording that is read.
pub struct Recording {
    text: Text,
    /// Start and head of each line.
    lines: Vec<(u64, Head)>,
    events: Vec<Event>,
}

impl Recording {
    /// Opens a recording and finds its rounds. An incomplete last line is left out.
    ///
    /// # Errors
    /// The file cannot be read, or has no rounds.
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        let text =
            File::open(path).and_then(Text::of).with_context(|| format!("cannot read {}", path.display()))?;
        let mut recording = Self { text, lines: Vec::new(), events: Vec::new() };
        let mut start = 0;
        loop {
            let line = recording.text.line_at(start).context("cannot read the recording")?;
            match serde_json::from_slice(&line) {
                Ok(head) => recording.lines.push((start, head)),
                Err(_) if line.last() != Some(&b'\n') => break,
                Err(_) if line.trim_ascii().is_empty() => {}
                Err(error) => {
                    return Err(error)
                        .with_context(|| format!("{} is no recording of casktop", path.display()));
                }
            }
            start += line.len() as u64;
        }
        ensure!(!recording.lines.is_empty(), "{} has no rounds", path.display());
        Ok(recording)
    }

    /// Returns the number of rounds.
    pub fn len(&self) -> usize {
        self.lines.len()
    }

    /// Returns whether it has no rounds; [`Self::open`] rejects such a file.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Returns the time of a round, in milliseconds since the recording began.
    pub fn at_ms(&self, place: usize) -> Option<u64> {
        self.lines.get(place).map(|(_, head)| head.at_ms)
    }

    /// Returns the last round at this time or before it.
    pub fn place_of(&self, at_ms: u64) -> usize {
        self.lines.partition_point(|(_, head)| head.at_ms <= at_ms).saturating_sub(1)
    }

    /// Reads a round. The rounds before it, back to a whole one, must have been read.
    ///
    /// # Errors
    /// The file cannot be read, or the line is damaged.
    pub fn read(&mut self, place: usize) -> anyhow::Result<Round> {
        let (start, _) = self.lines.get(place).context("the recording has ended")?;
        let line = self.text.line_at(*start).context("cannot read the recording")?;
        let Line { mut round, same_events, .. } = serde_json::from_slice(&line)
            .with_context(|| format!("round {place} of the recording is damaged"))?;
        if let Some(answer) = &mut round.answer {
            if same_events {
                answer.events.clone_from(&self.events);
            } else {
                self.events.clone_from(&answer.events);
            }
        }
        Ok(round)
    }

    /// Reads the rounds that lead to a place: as many as the curves show, from a whole one on.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_up_to(&mut self, place: usize) -> anyhow::Result<Vec<Round>> {
        let place = place.min(self.len().saturating_sub(1));
        let wanted = place.saturating_sub(HISTORY_MAX - WHOLE_EVERY);
        let begin = (0..=wanted).rev().find(|at| self.lines.get(*at).is_some_and(|(_, head)| head.is_whole));
        (begin.unwrap_or(0)..=place).map(|at| self.read(at)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::details::{Alert, Details, KeyView, SlowRow};

    fn round(number: u64) -> Round {
        let event = |number: u64| Event { time_ms: number, ..Event::default() };
        let ring = RingView { epoch: number, ..RingView::default() };
        let answer = Snapshot {
            events: (0..=number / 50).map(event).collect(),
            // The ring is in an answer only if it changed.
            ring: number.is_multiple_of(100).then_some(ring),
            details: Details { key: Some(Ok(KeyView::default())), ..Details::default() },
            ..Snapshot::default()
        };
        Round { answer: Some(answer), failures: Vec::new() }
    }

    #[test]
    fn recording_names_no_key() {
        let rolled_back = caskade_api::RolledBack { count: 1, keys: vec!["cart:7".to_owned()], age_s: 0 };
        let mut answer = Snapshot::default();
        answer.events.push(Event { message: rolled_back.text(), ..Event::default() });
        answer.details.alerts.push(Alert { cause: rolled_back.text(), ..Alert::default() });
        answer.details.slow = Some(vec![SlowRow { command: "get cart:7".to_owned(), ..SlowRow::default() }]);
        answer.status.rolled_back = Some(rolled_back);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("record");
        let round = Round { answer: Some(answer), failures: Vec::new() };
        Recorder::create(&path).unwrap().write(0, &round).unwrap();
        let text = std::fs::read_to_string(path).unwrap();
        assert!(!text.contains("cart") && text.contains("\"get\""), "{text}");
    }

    #[test]
    fn replay_from_any_moment_has_the_events_and_the_ring_of_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("record");
        let mut recorder = Recorder::create(&path).unwrap();
        recorder.write(0, &Round::default()).unwrap();
        (0..1000).for_each(|number| recorder.write(1000 * (number + 1), &round(number)).unwrap());
        assert!(Recorder::create(&path).is_err(), "an older recording stays");
        let mut recording = Recording::open(&path).unwrap();
        assert_eq!((recording.len(), recording.place_of(500_999)), (1001, 500));
        for place in [1, 59, 60, 61, 640, 999, 1000] {
            let rounds = recording.read_up_to(place).unwrap();
            let last = rounds.last().and_then(|round| round.answer.as_ref()).unwrap();
            assert_eq!(last.events.len() as u64, (place as u64 - 1) / 50 + 1, "at {place}");
            let rings = rounds.iter().rev().filter_map(|round| round.answer.as_ref()?.ring.as_ref());
            assert_eq!(
                rings.map(|ring| ring.epoch).next(),
                Some((place as u64 - 1) / 100 * 100),
                "at {place}"
            );
            assert_eq!(last.details.key, None, "values of keys are not recorded");
        }
    }

    #[test]
    fn incomplete_last_line_is_left_out_and_another_file_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("record");
        let mut recorder = Recorder::create(&path).unwrap();
        recorder.write(0, &round(0)).unwrap();
        recorder.file.write_all(b"{\"at_ms\":1").and_then(|()| recorder.file.flush()).unwrap();
        assert_eq!(Recording::open(&path).unwrap().len(), 1);
        std::fs::write(&path, "hello\n").unwrap();
        assert!(Recording::open(&path).err().unwrap().to_string().contains("no recording"));
    }
}

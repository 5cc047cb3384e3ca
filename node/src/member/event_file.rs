//! The events of a node on disk, so that they survive its restarts: one JSON object a line.
//!
//! Two files hold the newest events: when the present one is full, it takes the place of the former one. A
//! line that cannot be read, such as one that a crash cut, is skipped. Events are not synced: a power failure
//! may take the last ones.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use caskade_api::Event;

/// Size at which a file of events is full, in bytes. There are two. The older one is then replaced.
const EVENT_FILE_BYTES_MAX: u64 = 2 << 20;

/// The files of a node's events.
#[derive(Debug)]
pub(crate) struct EventFile {
    present: PathBuf,
    former: PathBuf,
    file: File,
    bytes: u64,
}

impl EventFile {
    /// Opens the files in a data directory, and returns their events, the oldest first.
    ///
    /// # Errors
    /// The present file cannot be read or created.
    pub(crate) fn open(data_dir: &Path) -> io::Result<(Self, Vec<Event>)> {
        let (present, former) = (data_dir.join("events.jsonl"), data_dir.join("events.former.jsonl"));
        let file = create(&present)?;
        let mut events = read(&former).unwrap_or_default();
        events.append(&mut read(&present)?);
        let bytes = file.metadata()?.len();
        let mut opened = Self { present, former, file, bytes };
        if bytes > 0 {
            // Ends a line that a crash cut.
            opened.write(b"\n")?;
        }
        Ok((opened, events))
    }

    /// Appends events. Blocks.
    ///
    /// # Errors
    /// The disk failed, or has no space: some of the events are not in the file.
    pub(crate) fn append(&mut self, events: &[Event]) -> io::Result<()> {
        let mut lines = Vec::new();
        for event in events {
            serde_json::to_writer(&mut lines, event)?;
            lines.push(b'\n');
        }
        self.write(&lines)?;
        if self.bytes >= EVENT_FILE_BYTES_MAX {
            fs::rename(&self.present, &self.former)?;
            (self.file, self.bytes) = (create(&self.present)?, 0);
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }
}

fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

/// Returns the readable events of a file.
fn read(path: &Path) -> io::Result<Vec<Event>> {
    let mut bytes = Vec::new();
    // One batch of events may be beyond the limit.
    File::open(path)?.take(2 * EVENT_FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(epoch: u64) -> Event {
        Event { epoch, message: "m".repeat(1000), ..Event::default() }
    }

    fn epochs(events: &[Event]) -> Vec<u64> {
        events.iter().map(|event| event.epoch).collect()
    }

    #[test]
    fn events_survive_a_restart_and_a_damaged_tail() {
        let folder = tempfile::tempdir().unwrap();
        let (mut file, before) = EventFile::open(folder.path()).unwrap();
        assert_eq!(before, []);
        file.append(&[event(1), event(2), event(3)]).unwrap();
        drop(file);
        let path = folder.path().join("events.jsonl");
        let whole = fs::read(&path).unwrap();
        fs::write(&path, &whole[..whole.len() - 10]).unwrap();
        let (mut file, before) = EventFile::open(folder.path()).unwrap();
        assert_eq!(epochs(&before), [1, 2]);
        file.append(&[event(4)]).unwrap();
        assert_eq!(epochs(&EventFile::open(folder.path()).unwrap().1), [1, 2, 4]);
    }

    #[test]
    fn files_are_bounded_and_have_the_newest_events() {
        let folder = tempfile::tempdir().unwrap();
        let (mut file, _) = EventFile::open(folder.path()).unwrap();
        (0..10_000).for_each(|epoch| file.append(&[event(epoch)]).unwrap());
        let sizes = fs::read_dir(folder.path()).unwrap().map(|file| file.unwrap().metadata().unwrap().len());
        assert!(sizes.sum::<u64>() <= 2 * EVENT_FILE_BYTES_MAX + 2000);
        let kept = epochs(&EventFile::open(folder.path()).unwrap().1);
        assert!(kept.len() > 1500 && kept.is_sorted() && kept.last() == Some(&9999), "{} events", kept.len());
    }
}

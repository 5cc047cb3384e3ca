//! The samples of a node's load on disk, so that they survive its restarts: one JSON object a line.
//!
//! New samples are appended. A full file is replaced by the samples that are still kept. A line that cannot
//! be read, such as one that a crash cut, is skipped. Nothing is synced: a power failure may take the last
//! samples.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use super::Dated;

/// Size at which the file is full, in bytes; about twice that of all kept samples. It is then rewritten.
const LOAD_FILE_BYTES_MAX: u64 = 1 << 20;

/// The file of a node's load.
#[derive(Debug)]
pub(crate) struct LoadFile {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl LoadFile {
    /// Opens the file in a data directory, and returns its samples.
    ///
    /// # Errors
    /// The file cannot be read or created.
    pub(crate) fn open(data_dir: &Path) -> io::Result<(Self, Vec<Dated>)> {
        let path = data_dir.join("load.jsonl");
        let file = OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(&path)?;
        let mut text = Vec::new();
        // One batch of samples may be beyond the limit.
        (&file).take(2 * LOAD_FILE_BYTES_MAX).read_to_end(&mut text)?;
        let samples = text.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok());
        let bytes = file.metadata()?.len();
        Ok((Self { path, file, bytes }, samples.collect()))
    }

    /// Returns whether the next write must have all kept samples, because it replaces the file.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= LOAD_FILE_BYTES_MAX
    }

    /// Appends samples, or replaces a full file by them. Blocks.
    ///
    /// # Errors
    /// The disk failed, or has no space: some of the samples are not in the file.
    pub(crate) fn write(&mut self, samples: &[Dated]) -> io::Result<()> {
        let mut lines = Vec::new();
        for sample in samples {
            // The line end comes first: it also ends a line that a crash or a full disk cut.
            lines.push(b'\n');
            serde_json::to_writer(&mut lines, sample)?;
        }
        if !self.is_full() {
            self.bytes += lines.len() as u64;
            return self.file.write_all(&lines);
        }
        let new = self.path.with_added_extension("new");
        let mut file = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&new)?;
        file.write_all(&lines)?;
        fs::rename(&new, &self.path)?;
        (self.file, self.bytes) = (file, lines.len() as u64);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use caskade_frontend::stats::Snapshot;

    use super::super::{Load, MINUTES_MAX, SECONDS_MAX};
    use super::*;

    const START_MS: u64 = 1_700_000_000_000;

    /// Runs a node from this second of the wall clock on, with this many commands a second.
    fn run(folder: &Path, from_s: u64, seconds: u64, commands_per_s: u64) -> Load {
        let (mut file, former) = LoadFile::open(folder).unwrap();
        let (mut load, mut now) = (Load::default(), Snapshot::default());
        load.restore(former, 0, START_MS + from_s * 1000);
        for second in 0..=seconds {
            now.tally.commands += commands_per_s;
            load.note(second * 1000, &now, 0, 0);
            let wall_ms = START_MS + (from_s + second) * 1000;
            file.write(&load.unwritten(file.is_full(), second * 1000, wall_ms)).unwrap();
        }
        load
    }

    #[test]
    fn samples_keep_their_ages_over_a_restart_and_a_cut_line() {
        let folder = tempfile::tempdir().unwrap();
        run(folder.path(), 0, 3, 7);
        let path = folder.path().join("load.jsonl");
        let whole = fs::read(&path).unwrap();
        fs::write(&path, &whole[..whole.len() - 10]).unwrap();
        run(folder.path(), 100, 1, 9);
        let history = run(folder.path(), 200, 0, 0).history(0, false);
        assert_eq!((history.age_s, history.ops_per_s), (vec![199, 198, 99], vec![7.0, 7.0, 9.0]));
        assert!(run(folder.path(), 0, 0, 0).history(0, false).age_s.is_empty(), "none is from the future");
        assert!(run(folder.path(), 1000, 0, 0).history(0, false).age_s.is_empty(), "none is too old");
    }

    #[test]
    fn file_is_bounded_and_has_the_whole_day() {
        let (folder, seconds) = (tempfile::tempdir().unwrap(), 25 * 3600);
        let before = run(folder.path(), 0, seconds, 5);
        let bytes = fs::metadata(folder.path().join("load.jsonl")).unwrap().len();
        assert!(bytes < LOAD_FILE_BYTES_MAX + 1000, "{bytes} bytes");
        let after = run(folder.path(), seconds, 0, 0);
        for (by_minute, count) in [(false, SECONDS_MAX), (true, MINUTES_MAX)] {
            let history = after.history(0, by_minute);
            assert_eq!(history.age_s.len(), count);
            assert_eq!(history, before.history(seconds * 1000, by_minute));
        }
    }
}

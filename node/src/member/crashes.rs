//! Counts the recent starts of this node that followed no orderly stop.
//!
//! A file has the time of each in a line, and a last line while a process runs. It is not synced, and its
//! loss costs only the count.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use caskade_api::pressure::RECENT_CRASH_S;

const FILE: &str = "crashes";
const RUNNING: &str = "running";

/// The path of the file and its times, in seconds since 1970.
#[derive(Debug, Default)]
pub(crate) struct Crashes(OnceLock<(PathBuf, Vec<u64>)>);

fn is_recent(time_s: u64, now_s: u64) -> bool {
    now_s.abs_diff(time_s) < RECENT_CRASH_S
}

impl Crashes {
    /// Reads the file, and marks this process as running. Blocks.
    pub(crate) fn note_start(&self, data_dir: &Path, now_s: u64) {
        let path = data_dir.join(FILE);
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let times_s =
            text.lines().filter_map(|line| if line == RUNNING { Some(now_s) } else { line.parse().ok() });
        self.0.get_or_init(|| (path, times_s.filter(|time_s| is_recent(*time_s, now_s)).collect()));
        self.write(RUNNING);
    }

    /// Removes that mark. Blocks.
    pub(crate) fn note_stop(&self) {
        self.write("");
    }

    fn write(&self, last_line: &str) {
        let Some((path, times_s)) = self.0.get() else { return };
        let lines = Vec::from_iter(times_s.iter().map(u64::to_string).chain([last_line.to_owned()]));
        if let Err(error) = std::fs::write(path, lines.join("\n")) {
            tracing::debug!(%error, "cannot store the times of this node's crashes");
        }
    }

    pub(super) fn recent(&self, now_s: u64) -> u32 {
        self.0
            .get()
            .map_or(0, |(_, times_s)| times_s.iter().filter(|it| is_recent(**it, now_s)).count() as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_starts_after_a_crash_count() {
        let folder = tempfile::tempdir().unwrap();
        for (now_s, count, stops) in
            [(0, 0, false), (10, 1, false), (20, 2, true), (30, 2, true), (915, 1, true)]
        {
            let crashes = Crashes::default();
            crashes.note_start(folder.path(), now_s);
            assert_eq!([crashes.recent(now_s), crashes.recent(now_s + RECENT_CRASH_S)], [count, 0]);
            if stops {
                crashes.note_stop();
            }
        }
    }
}

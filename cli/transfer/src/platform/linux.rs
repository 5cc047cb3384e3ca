//! Reads facts about processes from `/proc`, and the type of a file system.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// Returns a text that two processes share only if a process id means the same to both.
pub fn process_namespace() -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!("{} {}", boot.trim(), fs::read_link("/proc/self/ns/pid").ok()?.display()))
}

/// Returns the folder that describes the process with this id, if the system has such folders.
pub fn process_folder(id: &str) -> Option<PathBuf> {
    Some(Path::new("/proc").join(id))
}

/// Returns whether this process is known not to ignore SIGHUP.
pub fn hears_hangup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // SIGHUP has the lowest bit.
    ignored.is_some_and(|mask| u128::from_str_radix(mask.trim(), 16).unwrap_or(1) & 1 == 0)
}

/// Returns whether a file is known to take memory instead of disk space.
pub fn is_in_memory(file: &File) -> bool {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    rustix::fs::fstatfs(file).is_ok_and(|found| found.f_type == TMPFS_MAGIC)
}

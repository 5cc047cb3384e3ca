//! Without `/proc`, these facts about processes are unknown, and each caller makes the cautious choice.

use std::fs::File;
use std::path::PathBuf;

/// Returns `None`: only its age then shows that a backup's note in an object store is abandoned.
pub fn process_namespace() -> Option<String> {
    None
}

pub fn process_folder(_id: &str) -> Option<PathBuf> {
    None
}

/// Returns `false`, so that `nohup` keeps working. SIGHUP then ends an export without a clean-up.
pub fn hears_hangup() -> bool {
    false
}

/// Returns `false`: the temporary directory of macOS is on a disk.
pub fn is_in_memory(_file: &File) -> bool {
    false
}

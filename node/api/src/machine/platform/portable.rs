//! The facts about a machine that POSIX reports. The others stay unknown, so their checks find nothing.

use std::path::Path;

use rustix::process::{Resource, getrlimit};

use crate::doctor::Machine;

/// Returns the limit of this process: without `/proc`, no caller can name another one.
pub(crate) fn facts(_process: &Path, _place: &Path) -> Machine {
    Machine { open_files_max: getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX), ..Machine::default() }
}

/// Returns no limit.
pub(crate) fn memory_limit() -> Option<u64> {
    None
}

/// Returns 0: only Linux has control groups.
pub(crate) fn socket_bytes(_limit_bytes: u64) -> u64 {
    0
}

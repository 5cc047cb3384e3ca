//! Reads the facts about this machine that a doctor examines. A fact that the system does not report stays
//! unknown.

mod platform;

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, getrlimit};

use crate::doctor::{Machine, PrivateFile};

/// Address space of a node's stacks, and of the unused parts of its allocator's pages.
const RESERVED_BYTES: u64 = 64 << 20;

/// Returns the facts about this machine and one of its processes, `/proc/self` or `/proc/NUMBER`, whose data
/// directory is `data_dir`. The settings of the node remain to be filled in.
///
/// # Errors
/// The file system of the data directory cannot be examined.
pub fn read(process: &Path, data_dir: &Path) -> io::Result<Machine> {
    let place = existing(data_dir)?;
    let space = rustix::fs::statvfs(&place)?;
    let mut machine = platform::facts(process, &place);
    machine.disk.free_bytes = space.f_bavail * space.f_frsize;
    machine.disk.total_bytes = space.f_blocks * space.f_frsize;
    Ok(machine)
}

/// Returns the memory that this process may use by its machine, its control groups and its rlimits, in bytes.
pub fn memory_limit() -> Option<u64> {
    // These count address space, of which the allocator and the threads reserve more than they use.
    let usable = |bytes: u64| (bytes.saturating_sub(RESERVED_BYTES) / 2).max(bytes / 4);
    rlimit_bytes().map(usable).into_iter().chain(platform::memory_limit()).min()
}

/// Returns the lower one of this process's rlimits of data and of address space.
pub fn rlimit_bytes() -> Option<u64> {
    [Resource::Data, Resource::As].into_iter().filter_map(|resource| getrlimit(resource).current).min()
}

/// Returns the bytes of the kernel's buffers for sockets that count towards a limit of this process. Those
/// that fit between this limit and the limits of its control groups do not count.
pub fn socket_bytes(limit_bytes: u64) -> u64 {
    platform::socket_bytes(limit_bytes)
}

/// Returns those of the files that exist, with their permissions.
pub fn private_files(paths: impl IntoIterator<Item = PathBuf>) -> Vec<PrivateFile> {
    let read = |path: PathBuf| {
        let mode = fs::metadata(&path).ok()?.permissions().mode() & 0o777;
        Some(PrivateFile { path: path.display().to_string(), mode })
    };
    paths.into_iter().filter_map(read).collect()
}

/// Returns the absolute path of the nearest directory that exists: the node makes its data directory.
fn existing(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let found = path.ancestors().find_map(|folder| folder.canonicalize().ok());
    found.ok_or_else(|| io::ErrorKind::NotFound.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_and_limit_of_open_files_are_known_on_every_system() {
        let machine = read(Path::new("/proc/self"), Path::new("/tmp/absent/folder")).unwrap();
        assert!(machine.disk.free_bytes <= machine.disk.total_bytes && machine.disk.total_bytes > 0);
        assert!(machine.open_files_max > 0, "{machine:?}");
    }
}

//! Resources of the machine that this process uses: memory, CPU time and open files.

use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::process::{Resource, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::platform;

/// Memory of this process in bytes; 0 if the system does not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Resident and swapped memory, without the data files that are mapped into it.
    pub own: u64,
    /// All resident memory. The system takes the part of the files back when it needs it.
    pub resident: u64,
}

/// Reads the memory of this process.
pub fn memory() -> Memory {
    let (own, resident) = platform::memory_bytes().unwrap_or_default();
    PEAK_BYTES.fetch_max(own, Ordering::Relaxed);
    Memory { own, resident }
}

/// Sets whether the system may give this process further huge pages.
pub fn allow_huge_pages(allows: bool) {
    platform::allow_huge_pages(allows);
}

/// Returns whether this process has a limit of its address space, and lets further threads save it then.
pub fn fit_address_space() -> bool {
    getrlimit(Resource::As).current.inspect(|_| platform::save_address_space()).is_some()
}

/// Unsent bytes from which on the socket of a client accepts no more. The kernel would take 4 MiB.
const UNSENT_BYTES_MAX: u32 = 64 << 10;
/// The kernel's memory for a socket that accepts no more. Its last buffer exceeds that bound.
pub const FULL_SOCKET_BYTES: u64 = 2 * UNSENT_BYTES_MAX as u64;

/// Bounds the kernel's memory for a client that does not read. Bytes on their way to the client do not count.
pub fn bound_unsent(socket: &impl AsFd) {
    platform::bound_unsent(socket, UNSENT_BYTES_MAX);
}

static PEAK_BYTES: AtomicU64 = AtomicU64::new(0);

/// Returns the highest [`Memory::own`] that was read so far. A node reads it each second.
pub fn peak_memory() -> u64 {
    PEAK_BYTES.load(Ordering::Relaxed)
}

/// Figures of this process for metrics; 0 where the system does not report one.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessStats {
    /// CPU time in the process's own code, in seconds.
    pub cpu_user_s: f64,
    /// CPU time in the system, in seconds.
    pub cpu_system_s: f64,
    /// Resident memory in bytes, mapped files included.
    pub resident_bytes: u64,
    /// Open files.
    pub open_files: u64,
    /// Open files that the system allows.
    pub open_files_max: u64,
    /// Start of the process, in seconds since 1970.
    pub started_s: f64,
}

/// Reads the figures of this process.
pub fn process_stats() -> ProcessStats {
    let (cpu_user_s, cpu_system_s, started_s) = platform::process_times_s();
    ProcessStats {
        cpu_user_s,
        cpu_system_s,
        resident_bytes: memory().resident,
        open_files: std::fs::read_dir(platform::DESCRIPTORS).map_or(0, |files| files.count() as u64),
        open_files_max: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        started_s,
    }
}

/// Returns the CPU time of all threads of this process. Unlike [`process_stats`], it reads no file.
pub fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// Open files reserved for other purposes than data files and clients: ports, logs, links to other nodes.
const FILES_BESIDE: u64 = 512;
/// Lower bound of that reservation, however few files the system allows.
const FILES_BESIDE_MIN: u64 = 48;
/// Connections beyond `max_clients` that are reserved for operators. Further ones get the error of Redis.
pub const OPERATOR_CONNECTIONS: u64 = 8;

/// Division of the open files that the system allows this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFiles {
    /// Open files that the system allows.
    pub allowed: u64,
    /// Client connections open at one time, without those reserved for operators; at least one.
    pub clients: u64,
    /// Data files open at one time; at least one.
    pub data_files: u64,
}

impl OpenFiles {
    /// Divides `allowed` files. If they are too few, data files and other purposes get at most a quarter
    /// each.
    fn share(allowed: u64, clients: u64, data_files: u64) -> Self {
        if allowed >= Self::wanted(clients, data_files) {
            return Self { allowed, clients, data_files };
        }
        let beside = FILES_BESIDE.min(allowed / 4).max(FILES_BESIDE_MIN);
        let data_files = data_files.min(allowed / 4).max(1);
        let left = allowed.saturating_sub(beside + OPERATOR_CONNECTIONS).saturating_sub(data_files);
        Self { allowed, clients: clients.min(left).max(1), data_files }
    }

    /// Returns the open files that a node needs for so many client connections and data files.
    pub fn wanted(clients: u64, data_files: u64) -> u64 {
        clients.saturating_add(data_files).saturating_add(FILES_BESIDE + OPERATOR_CONNECTIONS)
    }

    /// Raises the system's soft limit of open files, if `clients` connections and `data_files` need more, at
    /// most to the hard limit. Returns the division of the allowed files.
    pub fn ask(clients: u64, data_files: u64) -> Self {
        let wanted = Self::wanted(clients, data_files);
        let mut limits = getrlimit(Resource::Nofile);
        let most = platform::open_files_ceiling();
        // `None` means no limit.
        if limits.current.is_some_and(|current| current < wanted) {
            limits.current = Some(wanted.min(most));
            if let Err(error) = setrlimit(Resource::Nofile, limits) {
                tracing::warn!(%error, "cannot raise the limit of open files");
            }
        }
        let allowed = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        Self::share(allowed, clients, data_files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_reports_its_figures() {
        let figures = process_stats();
        assert!(figures.resident_bytes > 1 << 20 && figures.open_files > 2, "{figures:?}");
    }

    #[test]
    #[cfg(all(target_os = "linux", not(caskade_portable)))]
    fn process_reports_its_start_and_its_memory_without_files() {
        let (figures, now_s) = (process_stats(), crate::clock::wall_ms() as f64 / 1000.0);
        let Memory { own, resident } = memory();
        assert!(0 < own && own < resident, "{own} of {resident}");
        assert!((now_s - 86_400.0..=now_s + 1.0).contains(&figures.started_s), "{figures:?} now {now_s}");
    }

    #[test]
    fn few_files_leave_some_for_each_purpose() {
        let share = |allowed| OpenFiles::share(allowed, 10_000, 256);
        assert_eq!(share(20_000), OpenFiles { allowed: 20_000, clients: 10_000, data_files: 256 });
        assert_eq!(share(1024), OpenFiles { allowed: 1024, clients: 1024 - 256 - 256 - 8, data_files: 256 });
        assert_eq!(share(256), OpenFiles { allowed: 256, clients: 256 - 64 - 64 - 8, data_files: 64 });
        assert_eq!(share(10), OpenFiles { allowed: 10, clients: 1, data_files: 2 });
        assert_eq!(share(u64::MAX).clients, 10_000);
    }
}

//! Resources of the machine that this process uses: memory and open files.

use rustix::process::{Resource, getrlimit, setrlimit};

/// Memory of this process in bytes; 0 if the system does not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Resident memory without the data files that are mapped into it.
    pub own: u64,
    /// All resident memory. The system takes the part of the files back when it needs it.
    pub resident: u64,
}

/// Reads the memory of this process.
pub fn memory() -> Memory {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    // Pages: of the process, resident ones, and those of them that belong to files (proc_pid_statm(5)).
    let pages: Vec<u64> = statm.split_whitespace().filter_map(|pages| pages.parse().ok()).collect();
    let [_, resident, of_files, ..] = pages[..] else { return Memory::default() };
    let page_bytes = rustix::param::page_size() as u64;
    Memory { own: resident.saturating_sub(of_files) * page_bytes, resident: resident * page_bytes }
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
    let ticks = rustix::param::clock_ticks_per_second() as f64;
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let stat = read("/proc/self/stat");
    // The second field is the name of the program, in parentheses, and may contain blanks (proc_pid_stat(5)).
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let field =
        |number: usize| -> f64 { fields.get(number - 3).and_then(|field| field.parse().ok()).unwrap_or(0.0) };
    let booted = read("/proc/stat");
    let booted = booted.lines().find_map(|line| line.strip_prefix("btime ")?.parse::<f64>().ok());
    ProcessStats {
        cpu_user_s: field(14) / ticks,
        cpu_system_s: field(15) / ticks,
        resident_bytes: memory().resident,
        open_files: std::fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64),
        open_files_max: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        started_s: booted.map_or(0.0, |booted| booted + field(22) / ticks),
    }
}

/// Open files reserved for other purposes than data files and clients: ports, logs, links to other nodes.
const FILES_BESIDE: u64 = 512;
/// Lower bound of that reservation, however few files the system allows.
const FILES_BESIDE_MIN: u64 = 48;
/// Connections beyond `max_clients` that are reserved for operators.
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
        // `None` means no limit.
        let most = limits.maximum.unwrap_or(u64::MAX);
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
        let now_s = crate::clock::wall_ms() as f64 / 1000.0;
        assert!(figures.resident_bytes > 1 << 20 && figures.open_files > 2, "{figures:?}");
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

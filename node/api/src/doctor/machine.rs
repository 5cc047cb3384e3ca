//! The checks of a machine that a node runs on, or is to run on.

use super::Severity::{Error, Warning};
use super::{About, Check, Finding, run};
use crate::DiskStatus;

/// Memory mappings that a process must be allowed: a node maps up to 4096 data files, beside its memory.
const MAPPINGS_MIN: u64 = 8192;
/// Swappiness up to which the kernel swaps only to prevent that memory runs out.
const SWAPPINESS_HARMLESS: u64 = 10;
/// Share of the memory, in percent, that must be available.
const MEMORY_PERCENT: u64 = 5;
/// Permissions of a file for all users.
const MODE_OF_OTHERS: u32 = 0o007;
/// File systems whose files end with the machine's power or the container.
const TEMPORARY: [&str; 3] = ["tmpfs", "ramfs", "overlay"];
/// File systems of other machines.
const REMOTE: [&str; 8] = ["nfs", "nfs4", "cifs", "smb3", "9p", "ceph", "glusterfs", "fuse.sshfs"];

/// Facts about a machine, and about the process of a node on it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Machine {
    /// Whether the clock follows a time server; `None`: the system does not report it.
    pub clock_synchronized: Option<bool>,
    /// Policy of transparent huge pages: `always`, `madvise`, `never`; empty: unknown.
    pub huge_pages: String,
    /// Memory of the machine in bytes, or the lower limit of a control group; 0: unknown.
    pub memory_bytes: u64,
    /// Memory that processes can still get without swapping, in bytes.
    pub memory_available_bytes: u64,
    /// Size of the swap space in bytes.
    pub swap_bytes: u64,
    /// Readiness of the kernel to swap, 0 to 200 (`vm.swappiness`).
    pub swappiness: u64,
    /// Memory mappings that a process may have (`vm.max_map_count`); 0: unknown.
    pub mappings_max: u64,
    /// Files that the process may open.
    pub open_files_max: u64,
    /// Client connections and data files that the node's settings allow at one time.
    pub open_files_wanted: u64,
    /// Type of the file system with the data directory; empty: unknown.
    pub file_system: String,
    /// Free space of that file system, and the node's marks.
    pub disk: DiskStatus,
    /// Files that only the user of the node may read.
    pub private_files: Vec<PrivateFile>,
}

/// A file that only the user of the node may read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrivateFile {
    /// Its path.
    pub path: String,
    /// Its permissions, as `chmod` takes them.
    pub mode: u32,
}

pub(super) const CHECKS: &[Check<Machine>] = checks! {
    /// Every user of the machine can read or write a private file, such as the cluster secret or a key.
    "file-readable" Error file_readable: "run `chmod 600` on it; if others may have read it, replace it";
    /// The file system of the data directory has less free space than `disk_minimum`.
    "disk-minimum" Error disk_minimum: "delete files, or enlarge the file system: the node rejects writes";

    /// The file system of the data directory has less free space than `disk_low`.
    "disk-low" Warning disk_low: "delete files, or enlarge the file system";
    /// The data directory is in memory or in the writable layer of a container.
    "temporary-data" Warning temporary_data:
        "set data_dir to a disk or a volume, unless the data may be lost with the machine or the container";
    /// The data directory is on a network file system.
    "remote-data" Warning remote_data:
        "set data_dir to a local disk: a node stops when its disk does not answer, and locks are unreliable";
    /// The clock follows no time server.
    "clock-not-synchronized" Warning clock: "start a time service, such as chrony or systemd-timesyncd";
    /// The process may open fewer files than `max_clients` and `max_open_files` need.
    "few-open-files" Warning few_open_files:
        "let the process open more files (LimitNOFILE of systemd, ulimit -n), or lower max_clients";
    /// The kernel allows a process too few memory mappings for the data files.
    "few-mappings" Warning few_mappings: "run `sysctl -w vm.max_map_count=65530`, or set map_files to false";
    /// The machine has almost no memory available.
    "memory-low" Warning memory_low: "stop other programs, or add memory: the kernel may end the node";
    /// The machine has swap space, and the kernel swaps memory out early.
    "swap" Warning swap:
        "run `sysctl -w vm.swappiness=1`, or turn swap off: a node that waits for swapped memory can lose \
         its lease";
    /// Transparent huge pages are on for all memory.
    "huge-pages" Warning huge_pages:
        "run `echo madvise > /sys/kernel/mm/transparent_hugepage/enabled`: the node takes less memory then";
};

/// Returns the number of checks of a machine.
pub fn machine_checks() -> usize {
    CHECKS.len()
}

/// Describes the checks of a machine.
pub fn about_machine() -> Vec<About> {
    CHECKS.iter().map(|check| check.about.clone()).collect()
}

/// Runs all checks of a machine. Returns what they found, the most urgent first.
pub fn examine_machine(machine: &Machine) -> Vec<Finding> {
    run(CHECKS, machine)
}

fn when(found: bool, cause: impl FnOnce() -> String) -> Vec<String> {
    Vec::from_iter(found.then(cause))
}

fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}

fn file_readable(of: &Machine) -> Vec<String> {
    let open = of.private_files.iter().filter(|file| file.mode & MODE_OF_OTHERS != 0);
    open.map(|PrivateFile { path, mode }| format!("every user can read or write {path} (mode {mode:04o})"))
        .collect()
}

fn disk_minimum(of: &Machine) -> Vec<String> {
    let DiskStatus { free_bytes, total_bytes, minimum_bytes, .. } = of.disk;
    when(total_bytes > 0 && free_bytes < minimum_bytes, || {
        format!("{} are free for the data, less than disk_minimum ({})", mib(free_bytes), mib(minimum_bytes))
    })
}

fn disk_low(of: &Machine) -> Vec<String> {
    let DiskStatus { free_bytes, total_bytes, minimum_bytes, low_bytes, .. } = of.disk;
    when(total_bytes > 0 && (minimum_bytes..low_bytes).contains(&free_bytes), || {
        format!("{} are free for the data, less than disk_low ({})", mib(free_bytes), mib(low_bytes))
    })
}

fn temporary_data(of: &Machine) -> Vec<String> {
    let kind = of.file_system.as_str();
    when(TEMPORARY.contains(&kind), || format!("the data directory is on {kind}, which is not permanent"))
}

fn remote_data(of: &Machine) -> Vec<String> {
    let kind = of.file_system.as_str();
    when(REMOTE.contains(&kind), || format!("the data directory is on another machine ({kind})"))
}

fn clock(of: &Machine) -> Vec<String> {
    when(of.clock_synchronized == Some(false), || "the clock follows no time server".to_owned())
}

fn few_open_files(of: &Machine) -> Vec<String> {
    let Machine { open_files_max, open_files_wanted, .. } = of;
    when(open_files_max < open_files_wanted, || {
        format!("the node may open {open_files_max} files, and its settings need {open_files_wanted}")
    })
}

fn few_mappings(of: &Machine) -> Vec<String> {
    let mappings = of.mappings_max;
    when((1..MAPPINGS_MIN).contains(&mappings), || {
        format!("a process may have only {mappings} memory mappings (vm.max_map_count)")
    })
}

fn memory_low(of: &Machine) -> Vec<String> {
    let (available, all) = (of.memory_available_bytes, of.memory_bytes);
    when(available < all / 100 * MEMORY_PERCENT, || {
        format!("{} of {} memory are available", mib(available), mib(all))
    })
}

fn swap(of: &Machine) -> Vec<String> {
    when(of.swap_bytes > 0 && of.swappiness > SWAPPINESS_HARMLESS, || {
        format!("the kernel swaps memory out early (vm.swappiness is {})", of.swappiness)
    })
}

fn huge_pages(of: &Machine) -> Vec<String> {
    when(of.huge_pages == "always", || "transparent huge pages are on for all memory".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A check, and the fault that it finds.
    type Planted = (&'static str, fn(&mut Machine));

    fn healthy() -> Machine {
        Machine {
            clock_synchronized: Some(true),
            huge_pages: "madvise".to_owned(),
            memory_bytes: 8 << 30,
            memory_available_bytes: 6 << 30,
            swap_bytes: 1 << 30,
            swappiness: 1,
            mappings_max: 65_530,
            open_files_max: 65_536,
            open_files_wanted: 10_256,
            file_system: "ext4".to_owned(),
            disk: DiskStatus {
                free_bytes: 50 << 30,
                total_bytes: 100 << 30,
                low_bytes: 10 << 30,
                minimum_bytes: 2 << 30,
                ..DiskStatus::default()
            },
            private_files: vec![PrivateFile { path: "secret".to_owned(), mode: 0o600 }],
        }
    }

    #[test]
    fn nothing_is_found_on_a_healthy_or_an_unknown_machine() {
        assert_eq!(examine_machine(&healthy()), []);
        assert_eq!(examine_machine(&Machine::default()), []);
    }

    #[test]
    fn each_check_finds_the_fault_planted_for_it_and_no_other() {
        let planted: [Planted; 11] = [
            ("file-readable", |of| of.private_files[0].mode = 0o644),
            ("disk-minimum", |of| of.disk.free_bytes = 1 << 30),
            ("disk-low", |of| of.disk.free_bytes = 9 << 30),
            ("temporary-data", |of| of.file_system = "tmpfs".to_owned()),
            ("remote-data", |of| of.file_system = "nfs4".to_owned()),
            ("clock-not-synchronized", |of| of.clock_synchronized = Some(false)),
            ("few-open-files", |of| of.open_files_max = 1024),
            ("few-mappings", |of| of.mappings_max = 1000),
            ("memory-low", |of| of.memory_available_bytes = 100 << 20),
            ("swap", |of| of.swappiness = 60),
            ("huge-pages", |of| of.huge_pages = "always".to_owned()),
        ];
        for (name, plant) in planted {
            let mut machine = healthy();
            plant(&mut machine);
            let found: Vec<&str> = examine_machine(&machine).iter().map(|finding| finding.check).collect();
            assert_eq!(found, [name]);
        }
        assert!(planted.iter().map(|(name, _)| *name).eq(CHECKS.iter().map(|check| check.about.name)));
    }
}

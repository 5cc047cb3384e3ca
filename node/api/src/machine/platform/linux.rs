//! Reads the facts about a machine from `/proc`, `/sys` and systemd.

mod cgroup;

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::doctor::Machine;

/// Returns the facts about this machine, a process in `/proc`, and the file system of a canonical path.
pub(crate) fn facts(process: &Path, place: &Path) -> Machine {
    let mut machine = Machine {
        clock_synchronized: clock_synchronized(),
        huge_pages: selected(&text("/sys/kernel/mm/transparent_hugepage/enabled")).to_owned(),
        swappiness: number(&text("/proc/sys/vm/swappiness")),
        mappings_max: number(&text("/proc/sys/vm/max_map_count")),
        open_files_max: open_files_max(&text(process.join("limits"))),
        file_system: file_system(&text("/proc/self/mountinfo"), place).to_owned(),
        ..Machine::default()
    };
    let memory = text("/proc/meminfo");
    machine.memory_bytes = memory_bytes(&memory, "MemTotal:");
    machine.memory_available_bytes = memory_bytes(&memory, "MemAvailable:");
    for limit in cgroup::limits(&text(process.join("cgroup")), Path::new("/sys/fs/cgroup")) {
        machine.memory_bytes = machine.memory_bytes.min(limit.bytes);
        machine.memory_available_bytes = machine.memory_available_bytes.min(limit.available_bytes);
    }
    machine.swap_bytes = memory_bytes(&memory, "SwapTotal:");
    machine
}

/// Returns the memory of the machine, or the lowest limit of this process's control groups.
pub(crate) fn memory_limit() -> Option<u64> {
    let of_groups = own_limits();
    let of_machine = memory_bytes(&text("/proc/meminfo"), "MemTotal:");
    of_groups.iter().map(|limit| limit.bytes).chain([of_machine]).filter(|bytes| *bytes > 0).min()
}

/// Returns the buffers for sockets that this process's control groups have no room for beside its limit.
pub(crate) fn socket_bytes(limit_bytes: u64) -> u64 {
    own_limits().iter().map(|limit| limit.sockets_beyond(limit_bytes)).max().unwrap_or(0)
}

fn own_limits() -> Vec<cgroup::Limit> {
    cgroup::limits(&text("/proc/self/cgroup"), Path::new("/sys/fs/cgroup"))
}

fn text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn number(text: &str) -> u64 {
    text.trim().parse().unwrap_or(0)
}

/// Asks systemd for the kernel's own opinion of the clock.
fn clock_synchronized() -> Option<bool> {
    let mut question = Command::new("timedatectl");
    question.args(["show", "--property=NTPSynchronized", "--value"]).stdin(Stdio::null());
    match question.output().ok()?.stdout.trim_ascii() {
        b"yes" => Some(true),
        b"no" => Some(false),
        _ => None,
    }
}

/// Returns the word in brackets.
fn selected(text: &str) -> &str {
    let inner = text.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
    inner.map_or("", |(word, _)| word)
}

fn memory_bytes(memory: &str, name: &str) -> u64 {
    let line = memory.lines().find_map(|line| line.strip_prefix(name));
    line.map_or(0, |line| number(line.trim_end_matches("kB")) << 10)
}

/// Returns the hard limit, up to which a node raises its own.
fn open_files_max(limits: &str) -> u64 {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let hard = line.and_then(|line| line.split_whitespace().nth(1));
    hard.and_then(|number| number.parse().ok()).unwrap_or(u64::MAX)
}

/// Returns the type of the file system that `path` is on, from the lines of `mountinfo`
/// (proc_pid_mountinfo(5)).
fn file_system<'a>(mounts: &'a str, path: &Path) -> &'a str {
    let mount = |line: &'a str| {
        let (before, after) = line.split_once(" - ")?;
        let point = before.split(' ').nth(4)?.replace("\\040", " ");
        let depth = Path::new(&point).components().count();
        path.starts_with(&point).then_some((depth, after.split(' ').next()?))
    };
    // Of two mounts at one place, the later hides the earlier.
    mounts.lines().filter_map(mount).max_by_key(|(depth, _)| *depth).map_or("", |(_, kind)| kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_of_this_machine_are_read() {
        let machine = facts(Path::new("/proc/self"), Path::new("/tmp"));
        assert!(machine.memory_available_bytes > 0 && machine.memory_available_bytes < machine.memory_bytes);
        assert!(machine.open_files_max > 0 && machine.mappings_max > 0, "{machine:?}");
        assert!(!machine.file_system.is_empty(), "{machine:?}");
    }

    #[test]
    fn file_system_is_that_of_the_nearest_mount() {
        let mounts = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:2 / /data rw shared:1 - xfs /dev/sdb rw\n\
                      3 1 0:3 / /data\\040b rw - tmpfs t rw\n4 1 0:4 / /data rw - nfs4 db:/ rw\n";
        for (path, kind) in [("/data/node", "nfs4"), ("/data b/x", "tmpfs"), ("/database", "ext4")] {
            assert_eq!(file_system(mounts, Path::new(path)), kind, "{path}");
        }
    }

    #[test]
    fn limits_and_policies_are_parsed() {
        let limits = "Limit  Soft Limit  Hard Limit  Units\n\
                      Max open files  1024  524288  files\n";
        assert_eq!(open_files_max(limits), 524_288);
        assert_eq!(open_files_max("Max open files  unlimited  unlimited  files"), u64::MAX);
        assert_eq!(selected("always [madvise] never\n"), "madvise");
        assert_eq!(memory_bytes("MemTotal:  24684724 kB\n", "MemTotal:"), 24_684_724 << 10);
    }
}

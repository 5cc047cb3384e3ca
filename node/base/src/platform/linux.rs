//! The process and its machine, by `/proc` and the system calls of Linux.

#![expect(unsafe_code, reason = "rustix has no scheduling policies")]

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;

use rustix::fs::FallocateFlags;
use rustix::process::{Resource, getrlimit};

/// Directory with an entry for each open file of this process.
pub(crate) const DESCRIPTORS: &str = "/proc/self/fd";
/// Gives a reader a tenth of the share of another thread. With less it would hold locks for too long.
const NICENESS: i32 = 10;

/// Reads a clock that never runs backwards and counts suspended time.
#[inline]
pub(crate) fn monotonic_ms() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    (now.tv_sec as u64) * 1000 + (now.tv_nsec as u64) / 1_000_000
}

/// Returns bytes that change whenever [`monotonic_ms`] gets another origin.
pub(crate) fn boot_id() -> Option<Vec<u8>> {
    let id = std::fs::read("/proc/sys/kernel/random/boot_id").ok()?;
    // A time namespace has a monotonic clock of its own, so its offsets are part of the id.
    let offsets = std::fs::read("/proc/self/timens_offsets").unwrap_or_default();
    Some([id, offsets].concat())
}

/// Returns the resident and swapped memory without mapped files, and the resident memory with them.
pub(crate) fn memory_bytes() -> Option<(u64, u64)> {
    memory_in(&std::fs::read_to_string("/proc/self/status").ok()?)
}

/// Does the same with the text of a file `status` (proc_pid_status(5)). The crate procfs rejects the whole
/// file if it lacks one of many other lines.
fn memory_in(status: &str) -> Option<(u64, u64)> {
    let bytes = |name: &str| {
        let figure = status.lines().find_map(|line| line.strip_prefix(name)?.strip_suffix("kB"))?;
        figure.trim().parse::<u64>().ok().map(|kib| kib << 10)
    };
    // A kernel in a sandbox may not tell the kinds apart.
    let resident = bytes("VmRSS:")?;
    Some((bytes("RssAnon:").unwrap_or(resident) + bytes("VmSwap:").unwrap_or(0), resident))
}

/// Returns the CPU time in the process's own code, that in the system, and its start since 1970; 0: unknown.
pub(crate) fn process_times_s() -> (f64, f64, f64) {
    let Ok(stat) = procfs::process::Process::myself().and_then(|process| process.stat()) else {
        return (0.0, 0.0, 0.0);
    };
    let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
    let started = procfs::boot_time_secs().map_or(0.0, |booted| booted as f64 + seconds(stat.starttime));
    (seconds(stat.utime), seconds(stat.stime), started)
}

/// Returns the number up to which this process may raise its limit of open files.
pub(crate) fn open_files_ceiling() -> u64 {
    getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX)
}

/// Turns transparent huge pages on or off for this process. A refusal costs only memory.
pub(crate) fn allow_huge_pages(allows: bool) {
    // SAFETY: the call takes only numbers.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, usize::from(!allows), 0_usize, 0_usize, 0_usize) };
}

/// Keeps the C library from reserving 64 MiB of address space for each further thread.
pub(crate) fn save_address_space() {
    // SAFETY: the call takes only numbers.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Lets a TCP socket accept further bytes only while it has fewer unsent ones. A refusal costs only memory.
pub(crate) fn bound_unsent(socket: &impl AsFd, bytes: u32) {
    drop(socket2::SockRef::from(socket).set_tcp_notsent_lowat(bytes));
}

/// Lowers the priority of this thread, whose wake-ups then preempt no other. A refusal costs only speed.
pub(crate) fn give_way() {
    let _ = rustix::process::setpriority_process(None, NICENESS);
    // SAFETY: all zeros is a valid parameter, which the call only reads.
    unsafe { libc::pthread_setschedparam(libc::pthread_self(), libc::SCHED_BATCH, &std::mem::zeroed()) };
}

/// Extends a file to `len` bytes whose blocks are allocated, without writing them.
pub(crate) fn allocate(file: &File, len: u64) -> io::Result<()> {
    Ok(rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len)?)
}

/// Returns a path that starts the running program, even if an upgrade has replaced its file.
pub fn own_program() -> PathBuf {
    PathBuf::from("/proc/self/exe")
}

#[cfg(test)]
mod tests {
    #[test]
    fn swapped_memory_counts_and_mapped_files_do_not() {
        let status = "VmRSS:\t  900 kB\nRssAnon:\t  100 kB\nRssFile:\t  800 kB\nVmSwap:\t  50 kB\n";
        assert_eq!(super::memory_in(status), Some((150 << 10, 900 << 10)));
    }
}

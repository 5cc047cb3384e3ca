//! The process and its machine, by POSIX. The module `system` adds the facts that POSIX lacks.

#![expect(unsafe_code, reason = "rustix lacks these calls")]

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use rustix::process::{Resource, getrlimit};

pub(crate) const DESCRIPTORS: &str = "/dev/fd";

pub(crate) fn monotonic_ms() -> u64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes one `timespec`.
    let result = unsafe { libc::clock_gettime(system::CLOCK_WITH_SLEEP, &raw mut now) };
    // With a clock that stands still, no lease would end.
    assert_eq!(result, 0, "the system has no monotonic clock");
    (now.tv_sec as u64) * 1000 + (now.tv_nsec as u64) / 1_000_000
}

pub(crate) fn boot_id() -> Option<Vec<u8>> {
    system::sysctl(c"kern.bootsessionuuid")
}

pub(crate) fn memory_bytes() -> Option<(u64, u64)> {
    system::memory_bytes()
}

/// Returns both CPU times. The start is unknown.
pub(crate) fn process_times_s() -> (f64, f64, f64) {
    let (usage, seconds) = (usage(), |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6);
    (seconds(usage.ru_utime), seconds(usage.ru_stime), 0.0)
}

fn usage() -> libc::rusage {
    // SAFETY: all zeros is a valid `rusage`, which a failed call leaves unchanged.
    unsafe {
        let mut usage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
        usage
    }
}

/// Returns the lower of two limits: macOS usually reports no hard limit, yet its kernel has one.
pub(crate) fn open_files_ceiling() -> u64 {
    let of_kernel = system::sysctl(c"kern.maxfilesperproc").and_then(|bytes| bytes.try_into().ok());
    let of_kernel = of_kernel.map_or(u64::MAX, |bytes| u32::from_ne_bytes(bytes).into());
    getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX).min(of_kernel)
}

/// Does nothing: only Linux has transparent huge pages.
pub(crate) fn allow_huge_pages(_allows: bool) {}

/// Does nothing: only the GNU C library reserves much of it.
pub(crate) fn save_address_space() {}

/// Does nothing: outside Linux, `TCP_NOTSENT_LOWAT` does not bound what a socket accepts.
pub(crate) fn bound_unsent(_socket: &impl AsFd, _bytes: u32) {}

/// Keeps the thread's priority: outside Linux, `setpriority` would slow the whole process down.
pub(crate) fn give_way() {}

/// Extends a file to `len` bytes by writing zeros.
pub(crate) fn allocate(file: &File, len: u64) -> io::Result<()> {
    let present = file.metadata()?.len();
    file.write_all_at(&vec![0; len.saturating_sub(present) as usize], present)
}

/// Returns the path from which the running program was started.
pub fn own_program() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| std::env::args_os().next().unwrap_or_default().into())
}

#[cfg(target_os = "macos")]
mod system {
    /// Unlike its namesake on Linux, this clock continues while the machine sleeps (clock_gettime(3)).
    pub(super) const CLOCK_WITH_SLEEP: libc::clockid_t = libc::CLOCK_MONOTONIC_RAW;

    pub(super) fn sysctl(name: &std::ffi::CStr) -> Option<Vec<u8>> {
        let mut value = [0_u8; 64];
        let (mut len, room) = (value.len(), value.as_mut_ptr().cast());
        // SAFETY: the call writes at most `len` bytes, and sets no value.
        let result =
            unsafe { libc::sysctlbyname(name.as_ptr(), room, &raw mut len, std::ptr::null_mut(), 0) };
        value.get(..len).filter(|_| result == 0).map(<[u8]>::to_vec)
    }

    pub(super) fn memory_bytes() -> Option<(u64, u64)> {
        // SAFETY: all zeros is a valid value of the structure that the call writes for this flavour.
        unsafe {
            let mut usage: libc::rusage_info_v0 = std::mem::zeroed();
            let result = libc::proc_pid_rusage(libc::getpid(), libc::RUSAGE_INFO_V0, (&raw mut usage).cast());
            // The footprint leaves out mapped files, but counts compressed pages, which are not resident.
            (result == 0)
                .then_some((usage.ri_phys_footprint.min(usage.ri_resident_size), usage.ri_resident_size))
        }
    }
}

#[cfg(target_os = "linux")]
mod system {
    pub(super) const CLOCK_WITH_SLEEP: libc::clockid_t = libc::CLOCK_BOOTTIME;

    pub(super) fn sysctl(_: &std::ffi::CStr) -> Option<Vec<u8>> {
        None
    }

    /// Returns the peak of the resident memory for both figures.
    pub(super) fn memory_bytes() -> Option<(u64, u64)> {
        let peak = u64::try_from(super::usage().ru_maxrss).ok()? << 10;
        Some((peak, peak))
    }
}

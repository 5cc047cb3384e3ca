//! Files without the calls of Linux: the engine takes the paths that it has for a file system without
//! preallocation and direct reads, and for a sandbox without io_uring. The page cache gets no advice.
//!
//! Syncs need no twin: on macOS, `File::sync_data` and `File::sync_all` use `F_FULLFSYNC`.

use std::fs::File;
use std::io;
use std::marker::PhantomData;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::path::Path;

use bytes::Bytes;
#[cfg(target_os = "linux")]
pub(crate) use libc::__errno_location as errno_location;
#[cfg(target_os = "macos")]
pub(crate) use libc::__error as errno_location;

/// POSIX makes the writes through a mapping durable only by `msync`.
pub(crate) const SYNCS_MAPPED_WRITES: bool = false;

pub(crate) fn expect_random_reads(_: &File) {}

pub(crate) fn read_ahead(_: &File, _offset: u64, _len: u64) {}

pub(crate) fn evict(_: &File, _bytes: Range<u64>) {}

pub(crate) fn open_direct(_: &Path) -> Option<File> {
    None
}

pub(crate) fn direct_alignment(_: &File) -> Option<usize> {
    None
}

/// Fails. On macOS, `rustix::fs::fallocate` reserves the file's whole length again at each call, and can cut
/// the file.
pub(crate) fn allocate(_: &File, _offset: u64, _len: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) mod ring {
    use crate::file_system::uring::Transfer;

    /// Reports that io_uring is unavailable.
    ///
    /// # Errors
    /// Always.
    pub fn check() -> Result<(), String> {
        Err("only builds for Linux use it".to_owned())
    }

    /// Returns `None`: the caller performs each transfer itself.
    pub fn perform(_: &mut [Transfer<'_>]) -> Option<Vec<std::io::Result<usize>>> {
        None
    }
}

/// Reads that need io_uring. No value of this type exists.
pub(crate) struct OpenReads<T>(!, PhantomData<T>);

impl<T> OpenReads<T> {
    pub(crate) fn new() -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn is_full(&self) -> bool {
        match self.0 {}
    }

    pub(crate) fn push(&mut self, _: &File, _extent: (u64, usize), _step: usize, _tag: T) -> Option<T> {
        match self.0 {}
    }

    pub(crate) fn submit(&mut self) -> bool {
        match self.0 {}
    }

    pub(crate) fn pop(&mut self) -> Option<(T, Bytes)> {
        match self.0 {}
    }
}

impl<T> AsRawFd for OpenReads<T> {
    fn as_raw_fd(&self) -> RawFd {
        match self.0 {}
    }
}

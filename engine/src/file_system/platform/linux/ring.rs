//! Performs many reads and writes with one system call, through the calling thread's io_uring.
//!
//! Invariant: [`perform`] returns only when the kernel has finished with every buffer, so plain borrows
//! protect them. Does nothing where the kernel is older than 5.12, or a sandbox forbids io_uring.

#![expect(unsafe_code, reason = "the kernel gets pointers to the buffers")]

use std::cell::RefCell;
use std::io;
use std::os::fd::AsRawFd;

use io_uring::types::Fd;
use io_uring::{IoUring, opcode, squeue};

use crate::file_system::uring::Transfer;

/// Transfers of one system call.
const ENTRIES: u32 = 128;

thread_local! {
    static RING: RefCell<io::Result<IoUring>> = RefCell::new(set_up());
}

impl Transfer<'_> {
    fn entry(&mut self) -> squeue::Entry {
        let len = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        match self {
            Self::Read(file, room, offset) => {
                let len = len(room);
                opcode::Read::new(Fd(file.as_raw_fd()), room.as_mut_ptr(), len).offset(*offset).build()
            }
            Self::Receive(socket, room) => {
                let len = len(room);
                let receive = opcode::Recv::new(Fd(socket.as_raw_fd()), room.as_mut_ptr(), len);
                receive.flags(libc::MSG_DONTWAIT).build()
            }
            Self::Send(socket, bytes) => {
                let send = opcode::Send::new(Fd(socket.as_raw_fd()), bytes.as_ptr(), len(bytes));
                send.flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL).build()
            }
        }
    }
}

fn set_up() -> io::Result<IoUring> {
    // Since Linux 6.1, these flags spare the thread a wake-up for each completion.
    let deferring = IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(ENTRIES);
    let ring = deferring.or_else(|_| IoUring::new(ENTRIES))?;
    if !ring.params().is_feature_native_workers() {
        return Err(io::Error::other("the kernel is older than Linux 5.12"));
    }
    // A sandbox may forbid only this call.
    ring.submit()?;
    Ok(ring)
}

/// Checks that the calling thread can use io_uring.
///
/// # Errors
/// The reason why it cannot. The answer never changes.
pub fn check() -> Result<(), String> {
    RING.with_borrow(|ring| ring.as_ref().map(drop).map_err(ToString::to_string))
}

/// Performs the transfers in any order, and returns the bytes that each has moved. Returns `None`, and does
/// nothing, if [`check`] fails.
pub fn perform(transfers: &mut [Transfer<'_>]) -> Option<Vec<io::Result<usize>>> {
    RING.with_borrow_mut(|ring| {
        let ring = ring.as_mut().ok()?;
        let mut codes = vec![-libc::ECANCELED; transfers.len()];
        for (transfers, codes) in
            transfers.chunks_mut(ENTRIES as usize).zip(codes.chunks_mut(ENTRIES as usize))
        {
            perform_some(ring, transfers, codes);
        }
        let result = |code: i32| usize::try_from(code).map_err(|_| io::Error::from_raw_os_error(-code));
        Some(codes.into_iter().map(result).collect())
    })
}

/// Performs transfers that fit into the empty ring, and leaves it empty.
fn perform_some(ring: &mut IoUring, transfers: &mut [Transfer<'_>], codes: &mut [i32]) {
    let (mut queue, mut open) = (ring.submission(), 0);
    for (index, transfer) in (0..).zip(transfers) {
        // SAFETY: descriptor and buffer stay borrowed until the loop below has taken the completion.
        open += usize::from(unsafe { queue.push(&transfer.entry().user_data(index)) }.is_ok());
    }
    drop(queue);
    while open > 0 {
        if let Err(error) = ring.submit_and_wait(open)
            && !matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::EBUSY | libc::ENOMEM))
        {
            // A return or a panic would free buffers that the kernel may still write.
            tracing::error!(%error, "io_uring has failed; the files are intact; restart the process");
            std::process::abort();
        }
        for completion in ring.completion() {
            if let Some(code) = codes.get_mut(completion.user_data() as usize) {
                *code = completion.result();
            }
            open -= 1;
        }
    }
}

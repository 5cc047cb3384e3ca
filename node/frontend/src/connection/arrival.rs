//! Measures how long requests wait before their thread reads them, by the kernel's time of their arrival.
//!
//! Background work delays clients mostly there: it takes the processor from their thread. A thread samples
//! one request at a time, whose wait counts for all that it reads until the next sample.

#![expect(unsafe_code, reason = "rustix has no timestamps of sockets")]

use std::cell::Cell;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::io::Interest;
use tokio::net::TcpStream;

/// Shortest time between two samples of a thread.
const SAMPLE_PAUSE: Duration = Duration::from_millis(2);
/// Longest wait that counts. The kernel takes the wall clock, which may have been set meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(1);

thread_local! {
    /// Time and result of this thread's last sample.
    static LAST: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// Has the kernel note when input arrives. If it refuses, the socket yields no samples.
pub(crate) fn watch(socket: &TcpStream) {
    let (on, len): (libc::c_int, _) = (1, size_of::<libc::c_int>() as libc::socklen_t);
    // SAFETY: the descriptor is open, and the value has this length.
    unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_TIMESTAMP,
            (&raw const on).cast(),
            len,
        )
    };
}

/// Samples the unread input of a socket, if a sample is due. Its connection must have waited for that input.
pub(crate) fn sample(socket: &TcpStream) {
    let now = Instant::now();
    if LAST.get().is_none_or(|(at, _)| now >= at + SAMPLE_PAUSE)
        && let Ok(arrival) = socket.try_io(Interest::READABLE, || Ok(arrival(socket)))
    {
        let waited = arrival.and_then(|arrival| arrival.elapsed().ok()).filter(|waited| *waited <= WAIT_MAX);
        LAST.set(Some((now, waited.unwrap_or_default())));
    }
}

/// Returns the wait of the requests that this thread reads now.
pub(crate) fn waited(now: Instant) -> Duration {
    LAST.get().filter(|(at, _)| now < *at + 2 * SAMPLE_PAUSE).map_or(Duration::ZERO, |(_, waited)| waited)
}

/// Returns the time at which the first unread byte has arrived.
fn arrival(socket: &TcpStream) -> Option<SystemTime> {
    let (mut byte, mut control) = (0_u8, [0_u64; 8]);
    let mut room = libc::iovec { iov_base: (&raw mut byte).cast(), iov_len: 1 };
    // SAFETY: all zeros is a valid header, and both buffers outlive the call. The kernel writes only whole
    // messages into the aligned `control`, and one of this type holds a `timeval`.
    let time = unsafe {
        let mut header: libc::msghdr = std::mem::zeroed();
        (header.msg_iov, header.msg_iovlen) = (&raw mut room, 1);
        (header.msg_control, header.msg_controllen) =
            (control.as_mut_ptr().cast(), size_of_val(&control) as _);
        if libc::recvmsg(socket.as_raw_fd(), &raw mut header, libc::MSG_PEEK | libc::MSG_DONTWAIT) <= 0 {
            return None;
        }
        let message = libc::CMSG_FIRSTHDR(&raw const header);
        message
            .as_ref()
            .filter(|it| (it.cmsg_level, it.cmsg_type) == (libc::SOL_SOCKET, libc::SCM_TIMESTAMP))?;
        libc::CMSG_DATA(message).cast::<libc::timeval>().read_unaligned()
    };
    let (seconds, micros) = (u64::try_from(time.tv_sec).ok()?, u64::try_from(time.tv_usec).ok()?);
    UNIX_EPOCH.checked_add(Duration::from_secs(seconds) + Duration::from_micros(micros))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs the timestamps that Linux has for TCP")]
    async fn arrival_is_the_time_of_the_write_and_takes_no_input() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut socket = listener.accept().await.unwrap().0;
        watch(&socket);
        assert_eq!(arrival(&socket), None);
        // The kernel begins to take times in the background.
        for _ in 0..10_000 {
            let before = SystemTime::now() - Duration::from_micros(1);
            client.write_u8(7).await.unwrap();
            socket.peek(&mut [0]).await.unwrap();
            let after = SystemTime::now();
            tokio::time::sleep(Duration::from_millis(2)).await;
            let found = arrival(&socket);
            assert_eq!(socket.read_u8().await.unwrap(), 7);
            if let Some(found) = found {
                return assert!((before..=after).contains(&found));
            }
        }
        panic!("no input had a time");
    }
}

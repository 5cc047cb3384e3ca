//! The threads that read cold records. They give way to all others, so that a busy disk does not take the
//! processors from the clients of cached keys.
//!
//! They have a pool of their own, because a thread cannot raise its priority again.

#![expect(unsafe_code, reason = "rustix has no scheduling policies")]

use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime};

/// Gives a reader a tenth of the share of another thread. With less it would hold locks for too long.
const NICENESS: i32 = 10;

/// Runs `work` on a reader thread, in the context of a runtime.
pub(super) fn spawn(runtime: &Handle, work: impl FnOnce() + Send + 'static) {
    static POOL: LazyLock<Option<Runtime>> = LazyLock::new(|| {
        Builder::new_current_thread().thread_name("cask-reader").on_thread_start(give_way).build().ok()
    });
    let context = runtime.clone();
    POOL.as_ref().map_or(runtime, Runtime::handle).spawn_blocking(move || {
        let _entered = context.enter();
        work();
    });
}

/// Lowers the priority of this thread, whose wake-ups then preempt no other. A refusal costs only speed.
fn give_way() {
    let _ = rustix::process::setpriority_process(None, NICENESS);
    // SAFETY: all zeros is a valid parameter, which the call only reads.
    unsafe { libc::pthread_setschedparam(libc::pthread_self(), libc::SCHED_BATCH, &std::mem::zeroed()) };
}

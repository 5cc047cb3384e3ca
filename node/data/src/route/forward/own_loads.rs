//! A client thread loads short cold records itself, through io_uring. Handing one to a reader thread and
//! back would cost as much as its read.
//!
//! Loads take turns with the sockets, and a turn is short. So under any load the backlog is here, and a
//! request for a cached key waits for one turn.

#![expect(unsafe_code, reason = "tokio cannot know that a descriptor stays open")]

use std::cell::OnceCell;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::exchange::Home;
use caskade_base::host::Host;
use caskade_engine::cold::{Loader, suits_loader};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc::{self, Receiver, Sender};

use super::cold_queue::{Job, transaction_of};
use super::router::Router;
use crate::cells::execute::Readable;

/// Upper bound of the operations that wait for the start of their load. More go to the reader threads.
const UNSTARTED_MAX: usize = 4096;
/// Loads that one turn starts.
const STARTS_PER_TURN: usize = 16;
/// Loads that must wait before a thread with a backlog starts any: each call to the disk has a fixed cost.
const STARTS_TOGETHER: usize = 12;
/// Loads that one turn finishes.
const ENDS_PER_TURN: usize = 8;
/// A thread is busy while it starts so many loads in so many milliseconds. Below that rate the disk's
/// requests are scarcer than the processor's time.
const BUSY_LOADS: u32 = 512;
const BUSY_MS: u64 = 64;
/// Pause after the kernel had no resources for a load.
const REFUSED_PAUSE: Duration = Duration::from_millis(1);

type Load = Box<(Arc<Router>, Job)>;

thread_local! {
    /// The way to this thread's loads, if it has any.
    static QUEUE: OnceCell<Option<Sender<Load>>> = const { OnceCell::new() };
}

/// Loads the record of a job on this thread, and executes it again. Returns a job that needs a reader thread.
pub(super) fn offer(router: &Arc<Router>, job: Job) -> Option<Job> {
    if job.keys.len() != 1 || !suits_loader(job.bytes) || !Home::exists() {
        return Some(job);
    }
    QUEUE.with(|queue| match queue.get_or_init(|| start(&router.shared.host)) {
        Some(queue) => queue.try_send(Box::new((Arc::clone(router), job))).err().map(|it| it.into_inner().1),
        None => Some(job),
    })
}

fn start(host: &Host) -> Option<Sender<Load>> {
    let loader = Loader::new().ok()?;
    // SAFETY: a loader owns its descriptor, and this one is never replaced.
    let loader = unsafe { AsyncFd::register_with_interest(loader, Interest::READABLE) }.ok()?;
    let (sender, queue) = mpsc::channel(UNSTARTED_MAX);
    host.spawn_here(Loads { host: host.clone(), loader, queue, rate: Rate::default() }.run());
    Some(sender)
}

struct Loads {
    host: Host,
    loader: AsyncFd<Loader<Load>>,
    queue: Receiver<Load>,
    rate: Rate,
}

impl Loads {
    async fn run(mut self) {
        let mut has_backlog = false;
        loop {
            let (mut first, has_room) = (None, !self.loader.get_ref().is_full());
            if !has_backlog {
                tokio::select! {
                    biased;
                    Some(load) = self.queue.recv(), if has_room => first = Some(load),
                    Ok(mut ready) = self.loader.readable_mut() => ready.clear_ready(),
                    else => return,
                }
            }
            if !has_backlog || self.queue.len() >= STARTS_TOGETHER {
                self.start_some(first);
            }
            while !self.loader.get_mut().submit() {
                tokio::time::sleep(REFUSED_PAUSE).await;
            }
            has_backlog = self.finish_some();
            tokio::task::yield_now().await;
        }
    }

    fn start_some(&mut self, mut first: Option<Load>) {
        let (loader, now_ms) = (self.loader.get_mut(), self.host.monotonic_ms());
        for _ in 0..STARTS_PER_TURN {
            if loader.is_full() {
                return;
            }
            let Some(load) = first.take().or_else(|| self.queue.try_recv().ok()) else { return };
            let (router, key) = (Arc::clone(&load.0), load.1.keys[0].clone());
            // An operation on several records finds its earlier ones only in the page cache.
            let reads_one = load.1.loads == 0 && transaction_of(&load.1.operation).is_none();
            let is_busy = self.rate.count(now_ms) && reads_one;
            if let Some(refused) = router.shared.engine.queue_load(loader, &key, is_busy, load) {
                router.cold.push(refused.1);
            }
        }
    }

    /// Executes operations whose loads have ended. Returns whether more may be left.
    fn finish_some(&mut self) -> bool {
        for _ in 0..ENDS_PER_TURN {
            let Some((load, loaded)) = self.loader.get_mut().pop() else { return false };
            let (router, job) = *load;
            router.execute_again(job, Readable::Loaded(&loaded));
        }
        true
    }
}

/// The loads of the present interval of [`BUSY_MS`], and of the one before it.
#[derive(Default)]
struct Rate {
    interval: u64,
    loads: u32,
    former_loads: u32,
}

impl Rate {
    /// Counts a load, and returns whether the thread is busy.
    fn count(&mut self, now_ms: u64) -> bool {
        let interval = now_ms / BUSY_MS;
        if interval != self.interval {
            let former_loads = if interval == self.interval + 1 { self.loads } else { 0 };
            *self = Self { interval, loads: 0, former_loads };
        }
        self.loads += 1;
        self.loads.max(self.former_loads) > BUSY_LOADS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_is_busy_only_above_8000_loads_a_second() {
        let mut rate = Rate::default();
        let mut busy = |second: u64, loads: u64| {
            (0..loads).filter(|load| rate.count(second * 1000 + load * 1000 / loads)).count()
        };
        assert_eq!(busy(0, 8000), 0);
        assert!(busy(1, 20_000) > 19_000);
        assert_eq!(busy(3, 100), 0);
    }
}

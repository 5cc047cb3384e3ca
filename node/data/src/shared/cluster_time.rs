//! This node's estimate of cluster time, and its record on disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caskade_base::host::{Host, blocking};
use caskade_cluster::state::time::{ClusterClock, TimeRecord, TimeReport};
use caskade_engine::replicated::Store;
use caskade_kv::{Correction, Failure};
use parking_lot::Mutex;

use super::Shared;
use super::metadata::read_metadata;
use crate::partition::DataBug;

/// Name of the engine's metadata entry with the record.
const NAME: &str = "cluster-time";
/// Distance from the estimate beyond which a shown time no longer counts, in microseconds. It may stem from a
/// guess.
const SHOWN_WITHIN_US: u64 = 1_000_000;
/// Pause between two checks of a request whether cluster time has arrived.
const GUESS_PAUSE_MS: u64 = 50;

/// This node's estimate of cluster time.
pub struct ClusterTime {
    clock: Mutex<ClusterClock>,
    /// The latest time that TIME has shown here, or to a script that wrote here. Written under the lock.
    shown_us: AtomicU64,
    engine: Store,
    host: Host,
}

impl ClusterTime {
    /// Restores the clock from the record on disk. A record that cannot be read counts as absent: the node
    /// then learns cluster time from the others.
    pub(crate) fn restore(engine: &Store, host: &Host) -> Self {
        let record = read_metadata(engine, NAME, TimeRecord::decode).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the record of cluster time; the other nodes send it");
            None
        });
        let clock = ClusterClock::restore(record.as_ref(), host.boot(), host.monotonic_ms(), host.wall_ms());
        Self { clock: Mutex::new(clock), shown_us: 0.into(), engine: engine.clone(), host: host.clone() }
    }

    /// Returns cluster time, in milliseconds since 1970, which expiries are compared with. It never decreases
    /// while the node has a lease.
    pub(crate) fn now_ms(&self) -> u64 {
        let clock = self.clock.lock();
        // Read under the lock: an earlier reading could precede the last sample.
        clock.now_ms(self.host.monotonic_ms())
    }

    /// Returns the reply of TIME, in microseconds since 1970. It is later than all shown times, as in a
    /// hybrid logical clock (Kulkarni et al., 2014).
    pub(crate) fn show_us(&self) -> u64 {
        self.raise_shown(|shown_us, now_us| now_us.max(shown_us + 1))
    }

    /// Notes a time that another node has shown. Returns the latest one.
    pub(crate) fn note_shown(&self, time_us: u64) -> u64 {
        self.raise_shown(|shown_us, now_us| {
            if time_us.abs_diff(now_us) < SHOWN_WITHIN_US { shown_us.max(time_us) } else { shown_us }
        })
    }

    /// Returns the latest shown time, unless the clocks of all nodes have long passed it.
    pub(crate) fn shown_us(&self, now_ms: u64) -> Option<u64> {
        Some(self.shown_us.load(Ordering::Acquire))
            .filter(|it| it.abs_diff(now_ms.saturating_mul(1000)) < SHOWN_WITHIN_US)
    }

    fn raise_shown(&self, next: impl FnOnce(u64, u64) -> u64) -> u64 {
        self.with_clock(|clock, monotonic_ms| {
            let now_us = clock.now_us(monotonic_ms);
            let next_us = next(self.shown_us(now_us / 1000).unwrap_or(0), now_us);
            self.shown_us.store(next_us, Ordering::Release);
            next_us
        })
    }

    /// Returns cluster time at a reading of the monotonic clock that the caller has taken; at the last sample
    /// if that came later. The results for successive readings never decrease while the node has a lease.
    /// Also returns by how many milliseconds it may be off.
    pub(crate) fn at_ms_with_error(&self, monotonic_ms: u64) -> (u64, u64) {
        let clock = self.clock.lock();
        (clock.now_ms(monotonic_ms), clock.error_ms(monotonic_ms).unwrap_or(u64::MAX))
    }

    /// Runs `f` on the clock, with a reading of the monotonic clock.
    pub fn with_clock<T>(&self, f: impl FnOnce(&mut ClusterClock, u64) -> T) -> T {
        let mut clock = self.clock.lock();
        let now_ms = self.host.monotonic_ms();
        f(&mut clock, now_ms)
    }

    /// Returns whether this node has received cluster time and recorded none since its machine booted.
    pub fn lacks_record(&self) -> bool {
        self.clock.lock().lacks_record()
    }

    /// Returns this node's report about its clocks.
    pub fn report(&self) -> TimeReport {
        let wall_ms = self.host.wall_ms();
        self.with_clock(|clock, now_ms| clock.report(now_ms, wall_ms))
    }

    /// Records the clock's state for the next process of this node. Blocks until the record is durable.
    pub fn record(&self) {
        let (boot, wall_ms) = (self.host.boot(), self.host.wall_ms());
        let Some(record) = self.with_clock(|clock, now_ms| clock.record(boot, now_ms, wall_ms)) else {
            return;
        };
        if let Err(error) = blocking(|| self.engine.write_metadata(NAME, &record.encode())) {
            tracing::warn!(
                %error,
                "cannot record cluster time; after a restart of the machine this node starts from an older \
                 record"
            );
        }
    }
}

impl Shared {
    /// Returns the distance of Unix time from cluster time.
    pub(crate) fn correction(&self) -> Correction {
        self.view.load().correction
    }

    /// Returns whether this node only guesses cluster time, as from a reboot until its first lease.
    pub(crate) fn guesses_time(&self) -> bool {
        !self.lease.is_held() && self.time.clock.lock().is_guess() && !DataBug::DatesByGuess.is_planted()
    }

    /// Waits until this node may decide expiries. A guess can be wrong by months.
    ///
    /// # Errors
    /// The request time-out has passed.
    pub(crate) async fn await_time(&self) -> Result<(), Failure> {
        let mut waited_ms = 0;
        while self.guesses_time() {
            if waited_ms >= self.live.request_timeout_ms() {
                return Err(Failure::Refused(format!(
                    "this node has not received cluster time since its start (waited {waited_ms} ms); \
                     nothing was done; retry; `caskctl status` shows which nodes are down{}",
                    self.lease.missing_reason()
                )));
            }
            tokio::time::sleep(Duration::from_millis(GUESS_PAUSE_MS)).await;
            waited_ms += GUESS_PAUSE_MS;
        }
        Ok(())
    }

    /// Returns the time in the history for a write that no client sent; `None` if each copy chooses its own.
    pub(crate) fn history_time_ms(&self) -> Option<u64> {
        let known_ms =
            self.time.with_clock(|clock, now_ms| (!clock.is_guess()).then(|| clock.now_ms(now_ms)));
        known_ms.filter(|_| self.engine.keeps_history())
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;
    use std::io;
    use std::path::Path;
    use std::sync::{Arc, mpsc};
    use std::time::Duration;

    use caskade_base::supervise::Supervisor;
    use caskade_engine::Options;
    use caskade_engine::testing::{FaultyFileSystem, FileHandle, FileSystem, OpenMode, Space};
    use tokio::runtime::Handle;

    use super::*;

    /// A disk on which the record is stored only after another task of the runtime has run.
    #[derive(Debug)]
    struct Stalling(FaultyFileSystem, Handle);

    impl FileSystem for Stalling {
        fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
            if to.file_stem().is_some_and(|name| name == NAME) {
                let (ran, has_run) = mpsc::channel();
                self.1.spawn(async move { ran.send(()) });
                has_run.recv_timeout(Duration::from_secs(30)).map_err(io::Error::other)?;
            }
            self.0.rename(from, to)
        }

        fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>> {
            self.0.open(path, mode)
        }

        fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
            self.0.list(directory)
        }

        fn exists(&self, path: &Path) -> io::Result<bool> {
            self.0.exists(path)
        }

        fn create_directory(&self, path: &Path) -> io::Result<()> {
            self.0.create_directory(path)
        }

        fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
            self.0.hard_link(from, to)
        }

        fn remove(&self, path: &Path) -> io::Result<()> {
            self.0.remove(path)
        }

        fn sync_directory(&self, path: &Path) -> io::Result<()> {
            self.0.sync_directory(path)
        }

        fn lock(&self, path: &Path, text: &str) -> io::Result<Box<dyn Debug + Send + Sync>> {
            self.0.lock(path, text)
        }

        fn space(&self, directory: &Path) -> io::Result<Space> {
            self.0.space(directory)
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_the_record_waits_for_the_disk() {
        let disk = Arc::new(Stalling(FaultyFileSystem::new(), Handle::current()));
        let (engine, _) = Store::open_on(disk, Options::new("/store")).unwrap();
        let time = ClusterTime::restore(&engine, &Host::real(Supervisor::default()));
        time.with_clock(|clock, now_ms| clock.sample(now_ms, now_ms, 1_700_000_000_000_000));
        tokio::spawn(async move { time.record() }).await.unwrap();
        assert!(engine.read_metadata(NAME).unwrap().is_some(), "no other task ran");
    }
}

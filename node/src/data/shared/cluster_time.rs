//! This node's estimate of cluster time, and its record on disk.

use caskade_engine::replicated::Store;
use parking_lot::Mutex;

use crate::cluster::time::{ClusterClock, TimeRecord, TimeReport};
use crate::host::Host;

/// Name of the engine's metadata entry with the record.
const NAME: &str = "cluster-time";

/// This node's estimate of cluster time.
pub(crate) struct ClusterTime {
    clock: Mutex<ClusterClock>,
    engine: Store,
    host: Host,
}

impl ClusterTime {
    /// Restores the clock from the record on disk. A record that cannot be read counts as absent: the node
    /// then learns cluster time from the others.
    pub(crate) fn restore(engine: &Store, host: &Host) -> Self {
        let record = match engine.read_metadata(NAME) {
            Ok(bytes) => bytes.and_then(|bytes| TimeRecord::decode(&bytes)),
            Err(error) => {
                tracing::warn!(%error, "cannot read the record of cluster time; the other nodes send it");
                None
            }
        };
        let clock = ClusterClock::restore(record.as_ref(), host.boot(), host.monotonic_ms(), host.wall_ms());
        Self { clock: Mutex::new(clock), engine: engine.clone(), host: host.clone() }
    }

    /// Returns cluster time, in milliseconds since 1970, which expiries are compared with. It never decreases
    /// while the node has a lease.
    pub(crate) fn now_ms(&self) -> u64 {
        let clock = self.clock.lock();
        // Read under the lock: an earlier reading could precede the last sample.
        clock.now_ms(self.host.monotonic_ms())
    }

    /// Returns cluster time at a reading of the monotonic clock that the caller has taken; at the last sample
    /// if that came later. The results for successive readings never decrease while the node has a lease.
    pub(crate) fn at_ms(&self, monotonic_ms: u64) -> u64 {
        self.clock.lock().now_ms(monotonic_ms)
    }

    /// Runs `f` on the clock, with a reading of the monotonic clock.
    pub(crate) fn with_clock<T>(&self, f: impl FnOnce(&mut ClusterClock, u64) -> T) -> T {
        let mut clock = self.clock.lock();
        let now_ms = self.host.monotonic_ms();
        f(&mut clock, now_ms)
    }

    /// Returns whether this node has received cluster time and recorded none since its machine booted.
    pub(crate) fn lacks_record(&self) -> bool {
        self.clock.lock().lacks_record()
    }

    /// Returns this node's report about its clocks.
    pub(crate) fn report(&self) -> TimeReport {
        let wall_ms = self.host.wall_ms();
        self.with_clock(|clock, now_ms| clock.report(now_ms, wall_ms))
    }

    /// Records the clock's state for the next process of this node. Blocks until the record is durable.
    pub(crate) fn record(&self) {
        let (boot, wall_ms) = (self.host.boot(), self.host.wall_ms());
        let Some(record) = self.with_clock(|clock, now_ms| clock.record(boot, now_ms, wall_ms)) else {
            return;
        };
        if let Err(error) = self.engine.write_metadata(NAME, &record.encode()) {
            tracing::warn!(
                %error,
                "cannot record cluster time; after a restart of the machine this node starts from an older \
                 record"
            );
        }
    }
}

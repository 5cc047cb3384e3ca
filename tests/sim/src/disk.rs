//! The syncs of a simulated disk: when they begin, how long they take, and whether they return at all.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use caskade_engine::SyncPolicy;
use caskade_engine::replicated::{Store, TakenGroup};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout_at};

use crate::machine::SimMachine;
use crate::settings::{self, Choice};

/// Pause between two merges and checks for hint files.
const MAINTENANCE_PAUSE: Duration = Duration::from_secs(3);
/// Interval at which a sync that hangs checks whether it may return.
const HUNG_PAUSE: Duration = Duration::from_millis(50);

/// Speed of one disk; it outlasts the processes of its node.
#[derive(Debug)]
pub(crate) struct DiskSpeed {
    /// Longest pause between two syncs, in microseconds.
    sync_pause_us: AtomicU64,
    /// Whether each sync takes exactly that time, so that a duration is a count of syncs.
    is_fixed: AtomicBool,
    hangs: AtomicBool,
}

impl DiskSpeed {
    /// Creates the speed of a sound disk with this longest pause between two syncs.
    pub(crate) fn new(sync_pause: Duration) -> Self {
        Self {
            sync_pause_us: AtomicU64::new(sync_pause.as_micros() as u64),
            is_fixed: false.into(),
            hangs: false.into(),
        }
    }

    /// Returns the longest pause between two syncs, in microseconds.
    pub(crate) fn sync_pause_us(&self) -> u64 {
        self.sync_pause_us.load(Ordering::Relaxed)
    }

    /// Sets the longest pause between two syncs.
    pub(crate) fn set_sync_pause(&self, pause: Duration) {
        self.sync_pause_us.store(pause.as_micros() as u64, Ordering::Relaxed);
    }

    /// Lets each sync take exactly this time.
    pub(crate) fn fix(&self, time: Duration) {
        self.set_sync_pause(time);
        self.is_fixed.store(true, Ordering::Relaxed);
    }

    /// Draws the time before a sync that is due, and the time of the sync.
    fn draw(&self, rng: &mut StdRng) -> [Duration; 2] {
        let longest = self.sync_pause_us();
        let drawn = [rng.random_range(0..=longest / 2), rng.random_range(longest / 4..=longest / 2)];
        if self.is_fixed.load(Ordering::Relaxed) { [0, longest] } else { drawn }.map(Duration::from_micros)
    }

    /// Sets whether syncs hang.
    pub(crate) fn set_hangs(&self, hangs: bool) {
        self.hangs.store(hangs, Ordering::Relaxed);
    }

    /// Returns whether every sync returns within this time.
    pub(crate) fn is_within(&self, pause: Duration) -> bool {
        !self.hangs.load(Ordering::Relaxed) && u128::from(self.sync_pause_us()) <= pause.as_micros()
    }

    /// Waits while syncs hang.
    pub(crate) async fn responds(&self) {
        while self.hangs.load(Ordering::Relaxed) {
            sleep(HUNG_PAUSE).await;
        }
    }
}

/// Shortest time between two syncs of a weak store.
const WEAK_PAUSE_MIN: Duration = Duration::from_millis(1);

/// Does the work of an engine's threads: commits waiting appends, and merges at intervals.
pub(crate) async fn run_disk(
    machine: Arc<SimMachine>,
    engine: Store,
    sync: SyncPolicy,
    seed: u64,
    speed: Arc<DiskSpeed>,
) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut maintained = Instant::now();
    loop {
        // Only a step of the machine can append: an idle disk needs no timers.
        while sync == SyncPolicy::Always
            && engine.urgency().is_none()
            && maintained.elapsed() < MAINTENANCE_PAUSE
        {
            machine.next_step().await;
        }
        if sync != SyncPolicy::Always || engine.urgency().is_some() {
            let [idle, busy] = speed.draw(&mut rng);
            wait_until_due(&machine, &engine, busy).await;
            // A weak store syncs also without appends, so a disk without a delay would let no time pass.
            sleep(if sync == SyncPolicy::Always || !busy.is_zero() {
                idle
            } else {
                idle.max(WEAK_PAUSE_MIN)
            })
            .await;
            let group = if sync == SyncPolicy::Always { engine.take_appends() } else { None };
            // Appends that arrive while the disk is busy wait for the next group.
            sleep(busy).await;
            speed.responds().await;
            match sync {
                SyncPolicy::Always => group.into_iter().for_each(TakenGroup::commit),
                // The next append reports a failure.
                _ => drop(engine.sync()),
            }
        }
        if maintained.elapsed() >= MAINTENANCE_PAUSE {
            speed.responds().await;
            maintained = Instant::now();
            // In the kinds that lose unsynced bytes, a complete merge drops tombstones as early as allowed.
            let is_complete = sync != SyncPolicy::Always && !settings::has(Choice::WeakSync);
            let result = if is_complete { engine.merge() } else { engine.run_once() };
            // The next append reports a full or failed disk.
            if let Err(error) = result {
                tracing::info!(%error, "no merge");
            }
        }
    }
}

/// Waits until a sync is due. As in the log's thread, a more urgent append restarts the wait.
async fn wait_until_due(machine: &SimMachine, engine: &Store, sync_time: Duration) {
    while let Some(urgency) = engine.urgency().filter(|it| !it.wait(sync_time).is_zero()) {
        let due = Instant::now() + urgency.wait(sync_time);
        while engine.urgency() == Some(urgency) {
            if timeout_at(due, machine.next_step()).await.is_err() || Instant::now() >= due {
                return;
            }
        }
    }
}

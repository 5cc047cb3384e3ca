//! The random numbers of the front ends, and the times that their scripts take.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use caskade_base::host::Work;
use rand::RngExt;

use crate::streams::RandomStreams;

/// The speed of scripts.
#[derive(Clone, Copy)]
pub(crate) enum Pace {
    /// Most runs are short. Some move to another thread, and a few outlast a failover or their time limit.
    Drawn,
    /// All runs are short.
    Fast,
    /// All runs move to another thread, and take this time there.
    Slow(Duration),
}

thread_local! {
    static STREAMS: RefCell<RandomStreams> = RefCell::new(RandomStreams::new(0));
    static PACE: Cell<Pace> = const { Cell::new(Pace::Drawn) };
    /// Whether a call on another thread may take seconds.
    static THREADS_STALL: Cell<bool> = const { Cell::new(true) };
}

pub(crate) fn seed(seed: u64) {
    STREAMS.set(RandomStreams::new(seed));
}

pub(crate) fn set(pace: Pace) {
    PACE.set(pace);
}

/// Sets whether other threads stall. A store with a weak `sync` syncs each copy there, so for it that is a
/// fault.
pub(crate) fn let_threads_stall(stall: bool) {
    THREADS_STALL.set(stall);
}

/// Returns the next random number of the machine with this name.
pub(crate) fn random(machine: &str) -> u64 {
    STREAMS.with_borrow_mut(|streams| streams.of(machine).random())
}

pub(crate) fn time_of(machine: &str, work: Work) -> Duration {
    match (PACE.get(), work, random(machine) % 200) {
        (Pace::Slow(time), Work::Thread, _) => time,
        (Pace::Drawn, Work::Thread, 0..8) if THREADS_STALL.get() => Duration::from_secs(4),
        (Pace::Drawn, Work::Thread, 8..60) => Duration::from_millis(40),
        (Pace::Drawn, Work::ScriptStep, 0..4) => Duration::from_secs(3),
        (Pace::Drawn, Work::ScriptStep, 4..40) | (Pace::Slow(_), Work::ScriptStep, _) => {
            Duration::from_millis(3)
        }
        (Pace::Drawn, Work::ScriptStep, 40..60) => Duration::from_micros(100),
        _ => Duration::from_micros(1),
    }
}

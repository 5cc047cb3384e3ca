//! The memory of one evaluation, whose size shows only while it runs.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use super::{Arrival, Grant, Pool, Share, Shortage};

/// A user of a meter, which counts by itself.
#[derive(Clone, Copy, Debug)]
pub enum Part {
    /// The records and pages that were read.
    Inputs,
    /// The effects and answers so far, and the present step.
    Draft,
    /// The interpreter of a script.
    Interpreter,
    /// The replies that were encoded.
    Replies,
}

/// A grant that grows with the sum of its parts. One thread uses it at a time.
#[derive(Debug)]
pub struct Meter {
    grant: Mutex<Grant>,
    parts: [AtomicU64; 4],
    /// The sum up to which the grant need not grow.
    covered: AtomicU64,
    /// The largest sum that it has refused.
    lacking: AtomicU64,
}

impl Meter {
    /// Creates a meter without a grant.
    pub fn new(pool: &Arc<Pool>, share: Share) -> Arc<Self> {
        let (parts, lacking) = Default::default();
        Arc::new(Self {
            grant: Mutex::new(pool.grant(share)),
            parts,
            covered: pool.uncounted().into(),
            lacking,
        })
    }

    /// Gives its grant at least this size, if the pool has room. Returns whether it did.
    #[must_use]
    pub fn try_reserve(&self, bytes: u64) -> bool {
        bytes <= self.covered.load(Relaxed) || self.try_cover(bytes)
    }

    /// Waits until it has a new grant of this size.
    ///
    /// # Errors
    /// Those of [`Grant::wait_for`].
    pub async fn reserve(&self, arrival: Arrival, bytes: u64) -> Result<(), Shortage> {
        let mut grant = {
            let own = self.grant.lock();
            own.pool.grant(own.share)
        };
        grant.wait_since(arrival, bytes).await?;
        *self.grant.lock() = grant;
        self.covered.store(bytes, Relaxed);
        Ok(())
    }

    /// Sets the memory that a part is about to have. Returns `false` if the pool has no room for it now.
    #[inline]
    #[must_use]
    pub fn set(&self, part: Part, bytes: u64) -> bool {
        self.parts[part as usize].store(bytes, Relaxed);
        let sum = self.sum();
        // With a margin, so that most calls end here.
        let fits = sum <= self.covered.load(Relaxed) || self.try_cover(sum + sum / 8) || self.try_cover(sum);
        if !fits {
            self.lacking.fetch_max(sum, Relaxed);
        }
        fits
    }

    /// Does the same with further memory of a part.
    #[inline]
    #[must_use]
    pub fn add(&self, part: Part, bytes: u64) -> bool {
        self.set(part, self.of(part).saturating_add(bytes))
    }

    /// Returns the memory of a part.
    #[inline]
    pub fn of(&self, part: Part) -> u64 {
        self.parts[part as usize].load(Relaxed)
    }

    /// Returns the memory that its parts can add without a larger grant. Raises that to `wanted` while the
    /// pool is calm.
    pub fn spare(&self, wanted: u64) -> u64 {
        let sum = self.sum();
        if sum + wanted > self.covered.load(Relaxed) && self.grant.lock().pool.is_calm() {
            self.try_cover(sum + wanted);
        }
        self.covered.load(Relaxed).saturating_sub(sum)
    }

    /// Returns the memory that the evaluation is known to need, if it has not got it.
    #[inline]
    pub fn lacking(&self) -> Option<u64> {
        Some(self.lacking.load(Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Returns whether it has a grant.
    #[inline]
    pub fn is_used(&self) -> bool {
        self.grant.lock().bytes() > 0
    }

    /// Returns its grant to the pool, and begins again.
    pub fn reset(&self) {
        let mut grant = self.grant.lock();
        grant.set(0);
        self.covered.store(grant.pool.uncounted(), Relaxed);
        self.parts.iter().chain([&self.lacking]).for_each(|bytes| bytes.store(0, Relaxed));
    }

    #[inline]
    fn sum(&self) -> u64 {
        self.parts.iter().map(|part| part.load(Relaxed).min(1 << 60)).sum()
    }

    fn try_cover(&self, bytes: u64) -> bool {
        let fits = self.grant.lock().try_set(bytes);
        if fits {
            self.covered.store(bytes, Relaxed);
        }
        fits
    }
}

impl caskade_kv::DraftMeter for Meter {
    fn cover(&self, bytes: u64) -> bool {
        self.set(Part::Draft, bytes)
    }

    fn has_refused(&self) -> bool {
        self.lacking().is_some()
    }
}

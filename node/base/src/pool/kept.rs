//! The memory of the state that clients leave between their requests, such as subscriptions and scripts.
//!
//! This state is lasting memory: the pool shrinks by it, and no request waits for it. A holder that gets no
//! more memory refuses its command, or drops its oldest entries.
//!
//! Invariant (R38): a holder grows only while it leaves as much of the bound free as it then has. This is the
//! dynamic threshold of Choudhury and Hahne (1998). Each holder also has a minimum that nobody can take.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::Pool;

/// Part of the pool's size that bounds all holders together, and the lower limit of that bound.
const KEPT_PARTS: u64 = 8;
const KEPT_BYTES_MIN: u64 = 1 << 20;
/// Bytes that a holder of one connection may always have.
const CLIENT_BYTES_MIN: usize = 4 << 10;
/// Bytes that a table of the whole node may always have.
const TABLE_BYTES_MIN: usize = 1 << 20;

/// The sum of all holders of a node. The default has no bound.
#[derive(Debug, Default)]
pub struct Kept {
    pool: Arc<Pool>,
    bytes: AtomicU64,
}

impl Kept {
    /// Creates a sum whose bound follows the size of a pool.
    pub fn beside(pool: &Arc<Pool>) -> Arc<Self> {
        Arc::new(Self { pool: Arc::clone(pool), bytes: AtomicU64::new(0) })
    }

    /// Returns the bytes of all holders.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Returns an empty holder for one kind of state of one connection.
    pub fn of_client(self: &Arc<Self>) -> Holder {
        Holder { kept: Arc::clone(self), bytes: 0, least: CLIENT_BYTES_MIN }
    }

    /// Returns an empty holder for a table that all connections share.
    pub fn of_table(self: &Arc<Self>) -> Holder {
        Holder { kept: Arc::clone(self), bytes: 0, least: TABLE_BYTES_MIN }
    }

    fn bound(&self) -> u64 {
        (self.pool.size() / KEPT_PARTS).max(KEPT_BYTES_MIN)
    }
}

/// The counted memory of some state. Dropping it returns the memory.
#[derive(Debug)]
pub struct Holder {
    kept: Arc<Kept>,
    bytes: usize,
    least: usize,
}

impl Default for Holder {
    /// Creates a holder without a bound.
    fn default() -> Self {
        Arc::<Kept>::default().of_table()
    }
}

impl Holder {
    /// Returns its size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether it may have this size at present. That can be less than it has.
    pub fn may_have(&self, bytes: usize) -> bool {
        let others = self.kept.bytes().saturating_sub(self.bytes as u64);
        bytes <= self.least || others + 2 * bytes as u64 <= self.kept.bound()
    }

    /// Gives it a size, whether or not it may have that.
    pub fn set(&mut self, bytes: usize) {
        let former = std::mem::replace(&mut self.bytes, bytes);
        self.kept.bytes.fetch_add((bytes as u64).wrapping_sub(former as u64), Relaxed);
    }

    /// Gives it a size that is no larger, or that it may have. Returns whether it did.
    #[must_use]
    pub fn try_set(&mut self, bytes: usize) -> bool {
        let former = self.bytes;
        // Counted before the check, so that two threads cannot take the same room.
        self.set(bytes);
        let fits = bytes <= former || self.may_have(bytes);
        if !fits {
            self.set(former);
        }
        fits
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Returns the error for a command whose state gets no memory.
pub fn refusal(state: &str, effect_and_remedy: &str) -> String {
    format!(
        "ERR out of memory: {state} would exceed their part of this node's memory; {effect_and_remedy}, or \
         give the node more memory (memory_limit)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_holders_stay_within_the_bound_and_leave_each_client_its_minimum() {
        let pool = Arc::new(Pool::default());
        pool.resize(64 << 20);
        let kept = Kept::beside(&pool);
        let fill = |_| {
            let mut holder = kept.of_client();
            while holder.try_set(holder.bytes() + (64 << 10)) {}
            holder
        };
        let greedy = Vec::from_iter((0..100).map(fill));
        assert_eq!([greedy[0].bytes(), greedy[1].bytes()], [4 << 20, 2 << 20]);
        assert!(kept.bytes() <= 8 << 20);
        pool.resize(0);
        assert!(kept.of_client().try_set(CLIENT_BYTES_MIN) && kept.of_table().try_set(TABLE_BYTES_MIN));
        assert!(!kept.of_client().try_set(CLIENT_BYTES_MIN + 1));
        drop(greedy);
        assert_eq!(kept.bytes(), 0);
    }
}

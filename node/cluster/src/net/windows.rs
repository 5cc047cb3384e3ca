//! Bounds the bytes that a peer may send ahead while this node does not read a link.
//!
//! yamux keeps these in memory, and lets the windows of one connection grow to 1 GiB together. libp2p offers
//! no option for that sum. But yamux sets the first window of each allowed substream aside from it, so more
//! allowed substreams leave less growth. [`Watched`](super::watched::Watched) bounds their real number.

use caskade_base::pool::Pool;
use libp2p::yamux;

/// The sum of the windows of one connection, and the first window of a substream, as yamux has them.
const ALL_WINDOWS_BYTES: u64 = 1 << 30;
const FIRST_WINDOW_BYTES: u64 = 256 << 10;
/// Part of the pool by which the windows of one connection may grow, and the lower bound of that growth.
const GROWTH_PARTS: u64 = 128;
const GROWTH_BYTES_MIN: u64 = 1 << 20;

/// Returns the options of a new connection's multiplexer.
pub(super) fn multiplexer(pool: &Pool) -> yamux::Config {
    let growth = (pool.size() / GROWTH_PARTS).clamp(GROWTH_BYTES_MIN, ALL_WINDOWS_BYTES / 2);
    let mut config = yamux::Config::default();
    config.set_max_num_streams(((ALL_WINDOWS_BYTES - growth) / FIRST_WINDOW_BYTES) as usize);
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yamux_has_the_windows_that_the_bound_assumes() {
        let pool = Pool::default();
        pool.resize(256 << 20);
        let shown = format!("{:?}", multiplexer(&pool));
        assert!(shown.contains("receive_window: Some(1073741824), max_num_streams: 4088"), "{shown}");
        // It refuses substreams whose first windows exceed the sum.
        let allow =
            |count| std::panic::catch_unwind(|| _ = yamux::Config::default().set_max_num_streams(count));
        let most = (ALL_WINDOWS_BYTES / FIRST_WINDOW_BYTES) as usize;
        assert!(allow(most).is_ok() && allow(most + 1).is_err());
    }
}

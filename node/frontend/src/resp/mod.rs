//! The Redis front end: RESP2 and RESP3, pipelined.
//!
//! `protocol` is what `frontend::connection` needs of RESP to run one client, `parser` and `encoder` read and
//! write RESP, `commands` is the table of commands with their handlers, `reply` encodes outcomes.

mod caching;
mod client;
mod commands;
mod counter;
mod encoder;
#[cfg(any(test, feature = "internals"))]
pub mod fuzz;

mod interrupts;
mod lcs;
mod libraries;
mod number;
mod operator;
mod parser;
mod protocol;
mod relays;
mod reply;
mod reply_tree;
mod scripts;
mod sequence;
mod serve;
mod state;
#[cfg(test)]
mod tests;
mod thresholds;
mod tuned;
mod waiting;
mod watched;
mod written;

#[cfg(feature = "internals")]
pub use self::commands::parameter_of;
pub(super) use self::counter::Early;
pub use self::serve::{serve_after_start, serve_streams};

/// The Redis release whose behaviour this front end has, as reported to clients.
const REDIS_VERSION: &str = "7.4.0";

/// Returns the wall clock in milliseconds since 1970, for texts that operators read. Expiries do not use it:
/// the primary compares them with cluster time.
fn now_ms() -> u64 {
    caskade_base::clock::wall_ms()
}

//! The memcached front end: the text protocol with meta commands and the binary one, pipelined, on the
//! keyspace of the Redis clients.
//!
//! `protocol` is what `frontend::connection` needs of it to run one client, `parser` cuts bytes into requests
//! (`text` and `meta`: command lines, `words`: their words, `binary`: packets), `sequence` orders their
//! operations, `reply` and `form` encode outcomes. Specification: memcached's `protocol.txt`, else memcached
//! 1.6.18.
//!
//! Invariant: a failure is reported as an error, never as a miss. The cas value is the record's version;
//! unlike in memcached, a new expiry alone changes it.

mod binary;
mod first_step;
mod form;
#[cfg(any(test, feature = "internals"))]
pub mod fuzz;
mod gate;
mod last_reads;
mod listing;
mod meta;
mod parser;
mod protocol;
mod reply;
mod request;
mod sequence;
mod state;
mod stats;
#[cfg(test)]
mod tests;
mod text;
mod words;

pub use self::protocol::serve;

/// Reply to `version`: the memcached release whose protocol this is, and Caskade's version.
const VERSION: &str = concat!("1.6.18-caskade-", env!("CARGO_PKG_VERSION"));
/// Longest key of a request, bytes.
// docs/limits.md#keys-and-values: Key length on the memcached port | error
const KEY_BYTES_MAX: usize = 250;

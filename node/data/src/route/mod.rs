//! Routes requests to the primaries of their partitions. Each layer uses only those after it in this list.
//!
//! - A [`pipeline`] cuts the commands of a connection into pieces, and [`blocking`] keeps blocked clients.
//! - The [`driver`] evaluates transactions and scripts.
//! - [`commit`] locks keys in any partitions, and commits their writes.
//! - [`read`] reads keys without locks.
//! - [`forward`] takes one operation to its primary.
//! - [`way`] chooses among these, by the [`shape`] of a request.

mod blocking;
mod commit;
mod driver;
mod forward;
mod pipeline;
mod presence;
mod read;
mod shape;
mod way;

pub use blocking::{Blocking, Delivery, Turn, Waiter};
pub(crate) use commit::committer::Committer;
pub use commit::counts::TransactionCounts;
pub use commit::parallel::commit_serially;
pub(crate) use driver::request_path;
pub use driver::{
    Abort, Body, Committed, Done, Driver, Execution, Output, Part, SharedWorkspace, Stopper, Work, Workspace,
};
pub(crate) use forward::router::Router;
#[cfg(test)]
pub(crate) use forward::{outbox::CALL_KEYS_MAX, reads::VALUE_BYTES_MAX, runs::RUN_BYTES_MAX};
pub use pipeline::{Alone, InFlight, Intake, Sequencer, Slice, behind_failure};
pub use presence::Presence;
pub use read::stamps::{Reading, Together};
pub use way::stops_pipeline;

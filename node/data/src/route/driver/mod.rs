//! The transaction driver: executes MULTI, scripts, SORT and commands on several keys at their entry node.
//!
//! [`plain`] is the entrance, contending [`work`] forms [`groups`], and [`execution`] repeats their attempts.
//! An [`attempt`] evaluates the parts in a [`workspace`]. That takes keys, [`pages`] and answers of other
//! nodes from its [`inputs`], which reach the cluster through the driver's [`handle`]. An attempt runs
//! [`locked`], after [`locking`] its keys. Scripts at their primary first run [`unlocked`].
//! Lua and RESP stay outside: they are behind the trait [`Body`].
//! Pieces on hot keys move to one node by [`delegation`]. Commands on all keys are [`walks`]. Pops and
//! flushes commit with [`receipts`].

mod attempt;
mod delegation;
mod execution;
mod groups;
mod handle;
mod inputs;
mod locked;
mod locking;
mod pages;
mod plain;
mod receipts;
mod reserving;
#[cfg(test)]
mod tests;
mod unlocked;
mod walks;
mod work;
mod workspace;

pub use handle::Driver;
pub(crate) use plain::request_path;
pub use unlocked::Committed;
pub use walks::{Execution, Stopper};
pub(super) use work::Piece;
pub use work::{Body, Done, Output, Part, Work};
pub use workspace::{Abort, SharedWorkspace, Workspace};

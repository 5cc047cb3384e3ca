//! The transaction driver: executes MULTI, scripts, SORT and commands on several keys at their entry node.
//!
//! After [`locking`] the known keys of some [`work`], [`execution`] evaluates its parts in a [`workspace`],
//! and commits the effects of that evaluation. The workspace takes keys, [`pages`] and answers of other nodes
//! from its [`inputs`], which reach the cluster through a [`store`]. [`plain`] is the entrance, and
//! contending work forms [`groups`]. Old peers and other stores have only the [`lockless`] commit. Lua and
//! RESP stay outside: they are behind the trait [`Body`].

mod execution;
mod extent;
mod groups;
mod inputs;
mod locking;
mod lockless;
mod pages;
mod plain;
mod store;
#[cfg(test)]
mod tests;
mod work;
mod workspace;

pub use store::{Driver, Store};
pub(super) use work::Piece;
pub use work::{Body, Done, Output, Part, Presence, Work};
pub use workspace::{Abort, SharedWorkspace, Workspace};

//! The transaction driver: executes MULTI, scripts, SORT and commands on several keys at their entry node.
//!
//! [`execution`] locks the known keys of some [`work`], evaluates its parts in a [`workspace`], and commits
//! the effects of that evaluation. The workspace takes keys, [`pages`] and answers of other nodes from its
//! [`inputs`], which reach the cluster through a [`store`]. [`plain`] is the entrance, contending work forms
//! [`groups`], and [`pipelines`] has the cases that need no transaction.
//! Lua and RESP stay outside: they are behind the trait [`Body`].

mod execution;
mod groups;
mod inputs;
mod pages;
mod pipelines;
mod plain;
mod store;
#[cfg(test)]
mod tests;
mod work;
mod workspace;

pub use store::{Driver, Store};
pub use work::{Body, Done, Output, Part, Work};
pub use workspace::{Abort, SharedWorkspace, Workspace};

//! The Caskade node: all parts of `caskd`.
//!
//! Pure folders, without I/O or clock: [`cluster`] applies changes to the committed state, [`kv`] evaluates
//! commands on one key, `partition` decides for one partition. [`topology`] runs the consensus log, [`net`]
//! connects to peers, [`data`] replicates and copies records, [`frontend`] serves clients, and [`access`]
//! checks their permissions.
//!
//! The roles of a node own their state: [`coordinator`], [`takeover`], [`member`], [`admin`]. They use
//! [`control`] for messages between nodes, and [`lifecycle`] for the end of the process. [`runtime`]
//! assembles them, and [`program`] is `caskd`. The crate [`api`] has what `caskctl` and `casktop` share with
//! the node.
//!
//! The lower layers are crates of their own. They are internal: this crate is the interface, and what it does
//! not document may change.

pub mod admin;
mod context;
pub mod control;
pub mod coordinator;
mod first_release;
#[cfg(any(test, feature = "internals"))]
pub mod fuzz;
pub mod lifecycle;
pub mod member;
pub mod program;
mod redis_flags;
pub mod runtime;
#[cfg(test)]
mod settings_tests;
pub mod takeover;

pub use caskade_api as api;
pub use caskade_base::pool;
pub use caskade_base::{
    channels, clock, disk, documents, exchange, host, id, identity, machine, mutation, supervise, tracking,
};
use caskade_base::{databases, durable, reserve};
pub use caskade_cluster::{cluster, net, topology};
pub use caskade_config::{config, logging};
pub use caskade_data::data;
pub use caskade_data::recovery;
#[cfg(any(test, feature = "internals"))]
use caskade_frontend::script;
pub use caskade_frontend::{access, frontend};
pub use caskade_kv as kv;

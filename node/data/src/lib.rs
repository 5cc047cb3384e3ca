//! The data plane: `partition` decides for one partition, without I/O or clock; [`data`] performs it, routes
//! requests and copies records.
//!
//! Internal: `caskade_node` is the interface, and only what it shows stays compatible. The root imports the
//! modules of lower crates, so that `crate::` paths are the same in all crates of the node.

pub mod data;
mod partition;
pub mod recovery;

use caskade_api as api;
#[cfg(test)]
use caskade_base::supervise;
use caskade_base::{channels, databases, disk, documents, exchange, host, id, mutation, pool, tracking};
#[cfg(any(test, feature = "internals"))]
use caskade_cluster::fuzz;
use caskade_cluster::{cluster, net};
use caskade_kv as kv;
pub use partition::stopped;

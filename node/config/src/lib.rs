//! The settings of a node ([`config`]) and its log ([`logging`]).
//!
//! Internal: `caskade_node` is the interface, and only what it shows stays compatible. The root imports the
//! modules of lower crates, so that `crate::` paths are the same in all crates of the node.

pub mod config;
pub mod logging;

use caskade_base::{disk, id, supervise};
use caskade_kv as kv;

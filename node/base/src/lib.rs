//! The parts that all others of a node use: names, clocks, tasks, small files, and state that front ends and
//! data plane share.
//!
//! Internal: `caskade_node` is the interface, and only what it shows stays compatible. The root imports the
//! modules of lower crates, so that `crate::` paths are the same in all crates of the node.

pub mod channels;
pub mod clock;
pub mod databases;
pub mod disk;
pub mod documents;
pub mod durable;
pub mod exchange;
pub mod host;
pub mod id;
pub mod identity;
pub mod machine;
pub mod mutation;
pub mod platform;
pub mod pool;
pub mod reserve;
pub mod supervise;
pub mod tracking;

use caskade_api::glob;
use caskade_kv as kv;

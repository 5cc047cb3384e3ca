//! The part of `caskctl` that moves data, with its connections and its output. No item is a stable interface.
//!
//! `feed` reads changes, `compare` judges keys, and `load` writes them. A `mirror` copies a moment, and
//! `follow` pushes it to a target. Connections come from the caller's login and time from its runtime, so the
//! simulator runs [`moves`] and the standby unchanged.
#![doc(hidden)]

pub mod advice;
pub mod args;
pub mod backup;
mod blocks;
pub mod bugs;
pub mod client;
pub mod clock;
pub mod collections;
mod compare;
mod compressed;
pub mod delay;
mod durable;
pub mod exit;
pub mod export;
mod faults;
mod feed;
mod follow;
pub mod import;
pub mod largest;
mod load;
pub mod members;
mod mirror;
pub mod moves;
pub mod output;
mod pace;
pub mod partitions;
mod past;
pub mod platform;
mod read_only;
mod rounds;
pub mod router;
mod scratch;
pub mod store;
mod sums;
pub mod task;
pub mod undo;
mod warning;
pub mod watch;
mod write;

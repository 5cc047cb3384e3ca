//! Decisions about the cluster, apart from their execution: pure functions and state machines, without I/O or
//! clock.

pub mod absence;
mod apply;
pub mod awaited;
pub mod branch;
pub mod bugs;
mod committed;
mod correction;
mod drain;
pub mod emptied;
pub mod events;
pub mod give_up;
pub mod homes;
mod kept;
pub mod lease;
pub mod lineage;
mod machines;
pub mod names;
pub mod operations;
mod outdated;
mod parts;
pub mod plan;
pub mod protocol;
mod query;
pub mod reassembly;
mod replacement;
pub mod report;
pub mod ring;
#[cfg(any(test, feature = "internals"))]
pub mod samples;
mod stand_in;
pub mod standing;
pub mod started;
pub mod starts;
pub mod takeover;
pub mod terms;
pub mod time;
pub mod view;
mod witnesses;
mod words;

pub use self::committed::*;

//! Simulates a whole cluster in one process and on virtual time. Every random choice follows from one seed.
//!
//! The nodes run the code of `caskd`: Redis front end, data plane, leases, duties and engine. [`machine`]
//! replaces their clock and tasks, [`network`] their calls and gossip, [`agreement`] the consensus log.
//! [`schedule`] draws the [`faults`] that attack the cluster, [`clients`] use it and record the replies,
//! [`invariants`] and the [`history`] judge. [`run`](mod@run) runs one seed.

pub mod agreement;
pub mod clients;
mod collections;
mod disk;
pub mod faults;
mod feed;
pub mod history;
pub mod invariants;
pub mod machine;
mod moments;
pub mod network;
mod order;
mod pace;
mod past;
pub mod randomness;
mod resp;
pub mod run;
pub mod scale;
pub mod schedule;
pub mod sequences;
pub mod settings;
mod sides;
mod socket;
mod streams;
mod takeover;
pub mod together;
mod walks;
mod wall_clocks;
pub mod world;

pub use resp::former_bugs::{FORMER_BUGS, FormerBug};

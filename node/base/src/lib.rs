//! The parts that all others of a node use: names, clocks, tasks, small files, and state that front ends and
//! data plane share.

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
pub mod sealed;
pub mod supervise;
pub mod tracking;

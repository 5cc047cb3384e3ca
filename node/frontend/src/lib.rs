//! The front ends: the servers for Redis, memcached and HTTP clients. They reach keys through the
//! [data plane](caskade_data::Plane), and all that lies above them through [`node::Node`].
//!
//! `connection` accepts clients and runs their pipelines, for every protocol; [`resp`] and [`memcached`] are
//! these protocols. [`access`] checks permissions, and [`script`] runs Lua. [`http`] has health checks and
//! metrics, on a server of its own.
//!
//! Invariants: replies are in the order of their commands; a command sees the effects of the commands before
//! it on its connection (`order`); every buffer is bounded (`connection_memory`).

pub mod access;
pub mod bugs;
pub mod clients;
pub mod connection;
pub mod context;
pub mod databases;
pub mod http;
pub mod limits;
pub mod memcached;
mod monitor;
pub mod node;
pub mod resp;
mod rows;
pub mod script;
pub mod security;
pub mod starting;
pub mod stats;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

//! The Caskade node: the roles of `caskd`, and its assembly from the lower crates.
//!
//! The roles of a node own their state: [`coordinator`], [`takeover`], [`member`], [`admin`]. They use
//! [`control`] for messages between nodes, and [`lifecycle`] for the end of the process. [`runtime`]
//! assembles them, and [`program`] is `caskd`.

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

//! The descriptions of commands ([`Spec`]), and the commands that are pure functions of their arguments and a
//! view of their keys. No I/O, no clock.
//!
//! A family, such as `string`, is one file with its rows, functions and tests. The data plane does not know
//! this crate: the node passes it [`function`].

pub mod arguments;
pub mod blocking;
pub mod collections;
pub mod content;
pub mod double;
pub mod dump;
mod families;
mod geo;
mod hash;
pub mod hyperloglog;
mod list;
#[cfg(test)]
mod open_tests;
#[cfg(test)]
mod read_tests;
mod set;
pub mod sort;
mod sorted_set;
pub mod spec;
mod stream;
pub mod string;
pub mod testing;

pub use self::families::{all, function};
pub use self::spec::{Command, Kind, Scope, Spec};

/// The words of a row.
pub mod row {
    pub use crate::spec::Scope::{Cluster, Connection, Node};
    pub use crate::spec::acl;
    pub use crate::spec::flags::*;
    pub use crate::spec::keys::*;
    pub use crate::spec::{Command, Kind, Spec, spec};
}

//! The descriptions of commands ([`Spec`]), and the commands that are pure functions of their arguments and a
//! view of their keys. No I/O, no clock.
//!
//! A family, such as `string`, is one file with its rows, functions and tests. The data plane does not know
//! this crate: the node passes it [`function`].

pub mod acl;
pub mod arguments;
pub mod bit_sets;
pub mod bits;
pub mod blocking;
pub mod content;
mod counts;
pub mod double;
pub mod dump;
mod elements;
mod families;
pub mod flags;
mod geo;
mod hash;
pub mod hyperloglog;
pub mod inline;
pub mod keys;
mod list;
mod lookups;
mod pick;
#[cfg(test)]
mod read_tests;
pub mod scan;
#[cfg(test)]
mod series_tests;
mod set;
pub mod set_options;
pub mod sort;
mod sorted_set;
mod spec;
mod stream;
mod string;
pub mod testing;

pub use self::families::{all, function};
pub use self::spec::{Command, Kind, Scope, Spec};

/// The words of a row.
pub mod row {
    pub use crate::acl;
    pub use crate::flags::*;
    pub use crate::keys::*;
    pub use crate::spec::Scope::{Cluster, Connection, Node};
    pub use crate::spec::{Command, Kind, Spec, spec};
}

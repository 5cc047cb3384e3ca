//! The descriptions of commands ([`Spec`]). Pure: no I/O, no clock.
//!
//! Internal: `caskade_node` is the interface, and only what it shows stays compatible.

pub mod acl;
pub mod flags;
pub mod keys;
mod spec;

pub use self::spec::{Kind, Spec};

/// The words of a row.
pub mod row {
    pub use crate::acl;
    pub use crate::flags::*;
    pub use crate::keys::*;
    pub use crate::spec::{Kind, Spec, spec};
}

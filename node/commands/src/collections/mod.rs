//! The parts that the commands of several types of collections share.

pub(crate) mod elements;
pub(crate) mod lookups;
pub(crate) mod pick;
pub mod scan;

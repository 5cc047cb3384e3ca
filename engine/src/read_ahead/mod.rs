//! Reads the cold records that a walk or a reader of changes is about to take.

pub(crate) mod names;
pub(crate) mod rounds;

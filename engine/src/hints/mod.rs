//! Hints: lists of a data file's records, on disk and in memory.

pub(crate) mod active_hints;
pub(crate) mod hint_file;

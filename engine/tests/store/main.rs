//! Tests of whole stores. They are one program, so that they are linked once and run beside each other.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod cold;
mod cold_past;
mod compression;
mod concurrency;
mod corruption;
mod crash;
mod crash_points;
mod descriptors;
mod disk_full;
mod due;
mod embedded;
mod expiry;
mod file_errors;
mod inheritance;
mod inspect;
mod iteration;
mod merge;
mod model;
mod operations;
mod past;
mod releases;
mod rounds;
mod scan;
mod snapshot;
mod spaces;
mod stray_files;
mod support;

//! Reads without locks: the [`reader`] takes several keys at one moment by their [`stamps`], and gives
//! [`stale`] answers without a lease.

pub(super) mod reader;
mod stale;
pub(super) mod stamps;

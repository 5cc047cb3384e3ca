//! The keys that a connection watches.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::pool::kept::Holder;
use caskade_kv::Stamped;
use parking_lot::Mutex;

/// The watched keys of a connection, as they were at WATCH.
#[derive(Debug, Default)]
pub(super) struct Watches {
    /// Each key with its version; 0 for an absent one.
    pub(super) versions: BTreeMap<Bytes, u64>,
    /// The absent keys, whose versions do not show that they were present meanwhile.
    pub(super) absences: Vec<(Bytes, Stamped)>,
    /// Bytes of the keys that WATCH has added.
    pub(super) bytes: usize,
    /// The memory of all keys, from the first WATCH on.
    pub(super) holder: Option<Holder>,
    /// Whether a WATCH has failed: EXEC then discards the transaction.
    pub(super) is_incomplete: bool,
}

pub(super) type Watched = Arc<Mutex<Watches>>;

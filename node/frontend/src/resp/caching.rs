//! A client that caches values (CLIENT TRACKING): what it has asked for, and the keys of its commands.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::pool::kept::Holder;
use caskade_base::tracking::{Tracker, Writer};
use parking_lot::Mutex;

/// The reads after which a client wants an invalidation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    /// All.
    #[default]
    All,
    /// Those after CLIENT CACHING YES.
    OptIn,
    /// Those without CLIENT CACHING NO before them.
    OptOut,
    /// None: it wants all changes of keys with its prefixes.
    Broadcast,
}

/// The state of a client that caches values.
#[derive(Debug)]
pub(super) struct Caching {
    pub(super) tracker: Tracker,
    pub(super) mode: Mode,
    /// Whether the client gets no invalidations for its own writes.
    pub(super) no_loop: bool,
    /// Number of the client that gets the invalidations; 0: this one.
    pub(super) redirect: u64,
    /// Prefixes of the keys of which it wants all changes.
    pub(super) prefixes: BTreeSet<Bytes>,
    pub(super) prefix_memory: Holder,
    /// Whether CLIENT CACHING was sent for the next command.
    pub(super) chosen: bool,
}

/// The keys of a running command of a client that caches values.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) reads: Vec<Bytes>,
    /// Time of the read, of [`Tracker::remember`].
    pub(super) read_at: u64,
    /// Set if the invalidations of the keys that it writes wait for its reply.
    pub(super) writer: Option<Writer>,
    /// Set if it runs scripts. One that has called a command that reads counts as a read of all its KEYS.
    pub(super) has_read: Option<ScriptReads>,
}

/// The stored keys that the commands of scripts have read; `None` until one of them reads.
pub(super) type ScriptReads = Arc<Mutex<Option<BTreeSet<Bytes>>>>;

impl Caching {
    /// Returns whether the client wants invalidations after the reads of the next command.
    pub(super) fn wants_reads(&self) -> bool {
        match self.mode {
            Mode::All | Mode::Broadcast => true,
            Mode::OptIn => self.chosen,
            Mode::OptOut => !self.chosen,
        }
    }

    /// Sends the invalidations that are due once the reply to a command is written.
    pub(super) fn end(&self, seen: Seen, failed: bool) {
        let Seen { mut reads, read_at, writer, has_read } = seen;
        match has_read.map(|keys| keys.lock().take()) {
            Some(None) => self.tracker.forget(&std::mem::take(&mut reads), read_at),
            // An undeclared key was not remembered before its read, so the confirmation invalidates it.
            Some(Some(keys)) => reads = Vec::from_iter(&keys | &BTreeSet::from_iter(reads)),
            None => {}
        }
        if let Some(writer) = writer {
            let skips_own = self.no_loop && !failed;
            writer.end(!skips_own);
            // A script has read its keys and written them: the client needs no invalidation for them.
            reads.retain(|key| !skips_own || !writer.keys().contains(key));
        }
        self.tracker.confirm(&reads, read_at);
    }
}

//! Decides whether a merge packs, and which files are rewritten only to pack or unpack them.
//!
//! Invariants: a file is sampled for that at most once while the store is open, and the output of a run that
//! may pack is never. So the rewriting ends. A file that is being overwritten is left to the usual merges.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::packer::Packer;
use crate::core::Core;
use crate::data_file::{DataFile, Packing};
use crate::file_system::physical_memory_bytes;
use crate::options::Compression;

/// Rounds of the background thread, of a second each, for which a file must have been quiet.
const QUIET_ROUNDS: u32 = 30;
/// A file is quiet while less than one in so many of its live bytes are replaced.
const QUIET_SHARE: u64 = 32;
/// A file is rewritten if that saves one in so many of its bytes.
const SAVED_SHARE: u64 = 4;

/// The values that a merge packs at present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Packs {
    All,
    /// Only those of a run with a packed input, which must not grow.
    PackedFiles,
    Nothing,
}

impl Packs {
    pub(super) fn now(core: &Core) -> Self {
        let is_allowed = !core.replicated || core.merges.may_pack.load(Ordering::Relaxed);
        let is_large = || {
            let cacheable = core.files.cacheable_bytes().min(physical_memory_bytes() / 2);
            core.keydir.totals().live_bytes > cacheable
        };
        match core.merges.policy().compression {
            // The owner may be about to allow it again, after a start.
            Compression::On | Compression::Auto if !is_allowed => Self::PackedFiles,
            Compression::On => Self::All,
            Compression::Auto if is_large() => Self::All,
            _ if core.merges.is_space_low() => Self::PackedFiles,
            _ => Self::Nothing,
        }
    }

    /// Returns whether a run packs if it has this input.
    pub(super) fn covers(self, file: &DataFile) -> bool {
        self == Self::All || self == Self::PackedFiles && file.kind.is_packed()
    }

    /// Returns whether a file is due only so that it has the form that this asks for. Only a complete
    /// merge unpacks.
    pub(super) fn rewrites(self, file: &DataFile, is_complete: bool) -> bool {
        match self {
            Self::All => *file.packing.lock() == Packing::Pays,
            Self::PackedFiles => false,
            Self::Nothing => file.kind.is_packed() && is_complete,
        }
    }
}

/// Counts a round for each file that is quiet.
pub(super) fn age(core: &Core) {
    for file in core.files.all().iter().filter(|file| file.may_merge()) {
        let now = core.keydir.figures().of(file.slot).live_bytes;
        if let Packing::Unknown { live_bytes, rounds } = &mut *file.packing.lock() {
            let is_quiet = now.abs_diff(*live_bytes) <= *live_bytes / QUIET_SHARE;
            if is_quiet {
                *rounds = rounds.saturating_add(1);
            } else {
                *live_bytes = now;
                *rounds = 0;
            }
        }
    }
}

/// Samples the next quiet file or, for a complete merge, all files. Blocks.
pub(super) fn sample_files(core: &Core, is_complete: bool) {
    let rounds_min: u32 = if is_complete { 0 } else { QUIET_ROUNDS };
    let files_max: usize = if is_complete { usize::MAX } else { 1 };
    let is_ready = |file: &&Arc<DataFile>| match *file.packing.lock() {
        Packing::Unknown { rounds, .. } => rounds >= rounds_min,
        Packing::Pays | Packing::Settled => false,
    };
    let files = core.files.all();
    let mut ready = files.iter().filter(|file| file.may_merge()).filter(is_ready).take(files_max).peekable();
    if ready.peek().is_none() || Packs::now(core) != Packs::All {
        return;
    }
    for file in ready {
        let saves_bytes = Packer::train(core, std::slice::from_ref(file)).map_or(0, |it| it.saves_bytes);
        if core.merges.stopped() {
            return;
        }
        let live_bytes = core.keydir.figures().of(file.slot).live_bytes;
        let pays = saves_bytes > 0 && saves_bytes * SAVED_SHARE >= live_bytes;
        *file.packing.lock() = if pays { Packing::Pays } else { Packing::Settled };
    }
}

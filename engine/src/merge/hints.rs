//! Writes the hint files that complete data files lack.

use std::sync::atomic::Ordering;

use super::space;
use crate::core::Core;
use crate::error::MergeError;
use crate::hints::hint_file::{HintWritten, write_hint};

/// Writes the hints of complete data files that have none, except for the files with the ids `skipped`.
/// Returns the number of hints written.
pub(super) fn write_hints(core: &Core, skipped: &[u64]) -> Result<u64, MergeError> {
    let _running = core.merges.running.lock();
    write_hints_now(core, skipped)
}

/// Writes missing hints like [`write_hints`], or asks the running merge to. Until then each lookup reads
/// their whole files.
pub(crate) fn write_missing_hints(core: &Core) {
    if let Some(_running) = core.merges.running.try_lock() {
        write_hints_for_lookups(core);
    } else if core.files.all().iter().any(|file| file.lacks_hint()) {
        core.merges.are_hints_wanted.store(true, Ordering::Release);
    }
}

/// The caller holds [`Merges::running`](crate::core::merge_state::Merges::running).
pub(super) fn write_hints_for_lookups(core: &Core) {
    core.merges.are_hints_wanted.store(false, Ordering::Release);
    if let Err(error) = write_hints_now(core, &[]) {
        tracing::debug!(%error, "cannot write a hint file");
    }
}

fn write_hints_now(core: &Core, skipped: &[u64]) -> Result<u64, MergeError> {
    let mut written = 0;
    for file in core.files.all().into_iter().filter(|file| file.lacks_hint() && !skipped.contains(&file.id)) {
        if !space::has_room_for_hints(core)? {
            break;
        }
        let header = file.header();
        let stop = || core.merges.stopped();
        let paths = (&*file.path, &*core.directory.hint_path(file.id));
        match write_hint(&core.directory, paths, &header, file.len(), &stop) {
            Ok(HintWritten::Done) => {
                file.set_has_hint();
                written += 1;
            }
            Ok(HintWritten::DataDamaged { offset, reason }) => file.found_damaged(offset, &reason),
            Ok(HintWritten::Stopped) => break,
            // A hint only makes the next start quicker: the remaining room is for merges.
            Err(error) if error.is_no_space() => break,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(written)
}

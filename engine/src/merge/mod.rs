//! Merges: copy the live records of data files with many dead bytes into new files, and remove the old files.
//!
//! A run reads its inputs once, in order, and copies each record that the keydir points to. When an output is
//! complete, durable and renamed into place, the keydir is pointed to its records. Each record is moved under
//! its partition's lock, held for that moment only. When nothing points to the inputs any more, one
//! replacement of the eras file declares all of them removed; then they are deleted. So after a crash at any
//! instant the inputs exist, or the outputs, or both: the same records, which a start applies as usual.
//!
//! **Tombstones** are dropped if two conditions hold; otherwise they are copied:
//! - (a) The partition is clean up to the tombstone's version: no other copy will send an older record any
//!   more. In a store that is its own owner this always holds: [`crate::embedded`] draws a tombstone's
//!   version while no put of the key is in flight. In a replicated store its owner declares it:
//!   [`Store::mark_clean`](crate::replicated::Store::mark_clean).
//! - (b) No data file except the inputs can hold an older record of the key. A tombstone has a *bound*, the
//!   id of the log file it was appended to: records published before it are in files up to that id, except in
//!   files whose *reach* is lower than their id. So (b) holds when every file except the inputs has a reach
//!   above the bound.
//!
//! These files have a reach below their id:
//! - an output of a merge: its records may be overtaken by a tombstone that was in flight when the output was
//!   begun. Its reach is the lowest file that held anything unpublished at that time;
//! - a file with a record that was overtaken before it was published (migration and repair deliver old
//!   versions late): its reach is the bound of the overtaking tombstone, and at most the lowest file as
//!   above;
//! - a file in which a start finds an older record of a key that has a tombstone of a lower bound.
//!
//! A [replaced] record is copied too, for as long as the owner may take its successor back.
//!
//! While a history is kept ([`crate::history`]), a run copies the records that it drops into history files.
//!
//! A run may [pack](packing) the live records that it copies. All other copies are unpacked.
//!
//! All inputs are removed at once, because one may hold the tombstone of an older record in another.

pub(crate) mod background;
mod dropped;
mod hints;
mod output;
mod packer;
mod packing;
mod replaced;
mod run;
mod select;
mod space;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use self::hints::write_hints;
pub(crate) use self::hints::write_missing_hints;
use self::packing::Packs;
use self::run::Run;
pub(crate) use self::run::remove_files;
use self::select::{Due, copied_bytes, needing_no_hint, select};
pub(crate) use self::select::{UNHINTED_BYTES_MAX, dead_bytes};
use self::space::complete_dead_active;
pub(crate) use self::space::{fit_file_limit, look_at_space};
use crate::core::Core;
use crate::data_file::DataFile;
use crate::embedded::delete_expired;
use crate::error::MergeError;
use crate::task::{Merged, TaskKind, TaskState, TaskStatus};

/// Merges the due files, as long as `merges` allows that, and writes the missing hints.
pub(crate) fn run_once(core: &Core, merges: &dyn Fn() -> bool) -> Result<Merged, MergeError> {
    // A stop is meant for the merge that was running, not for later rounds.
    if let Some(_idle) = core.merges.running.try_lock() {
        core.merges.stop.store(false, Ordering::Release);
    }
    let records_expired = do_chores(core);
    let merged = if merges() { merge_while_due(core, merges) } else { Ok(Merged::default()) };
    // Also after a failed merge, whose inputs stay.
    let hints = write_hints(core, &[]);
    let mut done = merged?;
    done.hints += hints?;
    Ok(Merged { records_expired, ..done })
}

/// Deletes expired keys, adapts the size of data files, frees unused hints, and trims the history. Returns
/// the number of the deleted keys.
pub(crate) fn do_chores(core: &Core) -> u64 {
    let expired = delete_expired(core);
    fit_file_limit(core);
    core.active_hints.age();
    core.names.age();
    core.rounds.age();
    core.files.age_changes();
    packing::age(core);
    core.history.prune(core.merges.is_space_low());
    expired
}

/// Performs runs until no file is due. Before each run, which may be long, writes the hints of the files that
/// stay.
fn merge_while_due(core: &Core, merges: &dyn Fn() -> bool) -> Result<Merged, MergeError> {
    let mut done = Merged::default();
    complete_dead_active(core)?;
    while !core.merges.stopped() && merges() {
        done.hints += write_hints(core, &needing_no_hint(core))?;
        let merged = merge_due(core, Due::ByTriggers)?;
        if merged.files == 0 {
            break;
        }
        done.add(&merged);
    }
    Ok(done)
}

/// Deletes expired keys, seals the active file and merges every file with dead bytes. Also packs
/// or unpacks the others.
pub(crate) fn merge_all(core: &Core) -> Result<Merged, MergeError> {
    core.history.prune(core.merges.is_space_low());
    let mut done = Merged { records_expired: delete_expired(core), ..Merged::default() };
    let below = core.log.seal_active()?;
    // Files that this call itself begins are not merged again.
    let highest = core.directory.highest_id();
    loop {
        let merged = merge_due(core, Due::AnyDead { below, up_to: highest })?;
        done.add(&merged);
        if merged.files == 0 {
            break;
        }
    }
    done.hints += write_hints(core, &[])?;
    Ok(done)
}

/// Performs one run, if files are due.
fn merge_due(core: &Core, due: Due) -> Result<Merged, MergeError> {
    let _running = core.merges.running.lock();
    core.merges.stop.store(false, Ordering::Release);
    let mut done = Merged::default();
    packing::sample_files(core, due.is_complete());
    loop {
        // The selection and the run must agree, although the option may change between them.
        let packs = Packs::now(core);
        let inputs = select_measured(core, due, packs)?;
        // A record that is being restored may be older than a tombstone in the inputs: the run must see
        // it.
        if inputs.is_empty() || !core.merges.restores.wait() {
            return Ok(done);
        }
        let bytes_total = inputs.iter().map(|file| file.len()).sum();
        *core.merges.status.lock() = Some(TaskStatus::begun(TaskKind::Merge, bytes_total));
        let result = run_within_space(core, &inputs, packs);
        finish_status(core, &result);
        done.add(&result?);
        // Damaged files are not selected again: the next iteration merges the others without them.
        if !inputs.iter().any(|file| file.is_damaged()) {
            return Ok(done);
        }
    }
}

/// Selects the inputs of a run. If they would not fit whole, it first measures which of their replaced
/// records must be copied, because a run that finds no room wastes the reserve.
fn select_measured(core: &Core, due: Due, packs: Packs) -> Result<Vec<Arc<DataFile>>, MergeError> {
    let mut measured = BTreeSet::new();
    loop {
        let inputs = select(core, due, packs)?;
        let bytes: u64 = inputs.iter().map(|file| file.len()).sum();
        if inputs.iter().all(|file| measured.contains(&file.id))
            || !replaced::may_be_needed(core)
            || bytes <= space::room_to_copy(core, core.space()?)
        {
            return Ok(inputs);
        }
        replaced::measure(core, &inputs)?;
        measured.extend(inputs.iter().map(|file| file.id));
    }
}

fn finish_status(core: &Core, result: &Result<Merged, MergeError>) {
    if let Some(status) = &mut *core.merges.status.lock() {
        status.finished(match result {
            Ok(_) => TaskState::Done,
            Err(MergeError::Stopped) => TaskState::Stopped,
            Err(error) => TaskState::Failed(error.to_string()),
        });
    }
    match result {
        Ok(merged) => tracing::info!(?merged, "compacted data files"),
        Err(MergeError::Stopped) => tracing::info!("stopped a compaction"),
        Err(error) if error.is_no_space() => tracing::warn!(%error, "no room for a compaction; no data lost"),
        Err(error) => tracing::error!(%error, "a compaction failed; no data was lost"),
    }
}

/// Merges these files. After an attempt that finds no room, later ones copy less, until one succeeds.
fn run_within_space(core: &Core, inputs: &[Arc<DataFile>], packs: Packs) -> Result<Merged, MergeError> {
    let kept: u64 = inputs.iter().map(|file| copied_bytes(core, file, 0, packs)).sum();
    space::make_room(core, kept)?;
    let result = Run::new(core, inputs, packs).run();
    match &result {
        Ok(_) => core.merges.copied_max.store(u64::MAX, Ordering::Relaxed),
        // With nothing to copy, the next attempt needs no room, and takes the files that have become dead
        // meanwhile.
        Err(error) if error.is_no_space() => core.merges.copied_max.store(kept / 2, Ordering::Relaxed),
        Err(_) => {}
    }
    result
}

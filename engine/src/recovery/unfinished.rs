//! Log files that may have been active when a start found an unreadable data file after them.
//!
//! The unreadable file may be a log file of the store, which has lost its records. Then the log file before
//! it was complete, and a torn end of it is damage. Or another program created it, and that end is a torn
//! tail. A start cannot distinguish the two: it reports both files as damaged, changes neither, and appends
//! to a new file. It records its [`Doubt`], because the new file alone would make the end damage for ever.
//!
//! Invariant (rule R4): a tail is cut only when no file is left that may have followed it, and so exactly
//! where a start would have cut it without the unreadable file.

use std::path::Path;

use super::{Known, look_at, write_again};
use crate::data_file::file_scan::Bounds;
use crate::directory::{Directory, Doubt, Listing, data_name};
use crate::error::{IoError, OpenError};
use crate::file_system::{FileSystem, OpenMode};
use crate::format::{FileHeader, FileKind, encode_mark};
use crate::hints::hint_file::{scanner_of, visit};

/// State of a doubt, by the files that exist now.
pub(crate) enum Verdict {
    /// A file that may have followed the log file is still unreadable.
    Open,
    /// A log file followed it, or it is missing or unreadable itself: it has no tail to cut.
    Void,
    /// No log file followed it: it was the active file.
    WasActive(Known, FileHeader),
}

/// Decides a doubt. Changes nothing.
pub(crate) fn judge(
    file_system: &dyn FileSystem,
    directory: &Path,
    listing: &Listing,
    doubt: Doubt,
) -> Result<Verdict, OpenError> {
    let look = |id: u64| look_at(file_system, directory.join(data_name(id)), id);
    let follows = |id: &u64| (doubt.file_id.saturating_add(1)..=doubt.up_to).contains(id);
    if !listing.data.contains(&doubt.file_id) {
        return Ok(Verdict::Void);
    }
    let mut is_open = super::lost(listing).any(|id| follows(&id));
    for id in listing.data.iter().copied().filter(follows) {
        match look(id)?.usable() {
            Ok(header) if header.kind == FileKind::Log => return Ok(Verdict::Void),
            Ok(_) => {}
            Err(_) => is_open = true,
        }
    }
    let known = look(doubt.file_id)?;
    Ok(match known.usable() {
        _ if is_open => Verdict::Open,
        Ok(header) if header.kind == FileKind::Log => Verdict::WasActive(known, header),
        _ => Verdict::Void,
    })
}

/// Ends the doubts that can be decided, and completes the files that were active. Returns the bytes that it
/// cut. A crash at any step leaves the doubt, and the next start repeats the steps.
pub(super) fn settle(directory: &Directory, listing: &Listing) -> Result<u64, OpenError> {
    let file_system = &**directory.file_system();
    let mut cut_bytes = 0;
    for &doubt in &listing.doubts {
        match judge(file_system, directory.path(), listing, doubt)? {
            Verdict::Open => continue,
            Verdict::Void => {}
            Verdict::WasActive(known, header) => {
                cut_bytes += complete(file_system, &known, &header)?;
                tracing::info!(file = %known.path.display(),
                    "no unreadable data file follows this one any more; its end is no damage");
            }
        }
        directory.remove_all([directory.doubt_path(doubt)].into_iter())?;
    }
    Ok(cut_bytes)
}

/// Cuts the torn tail of a file and appends its end mark. Damage before the tail stays, for the scan of the
/// sealed file to report.
fn complete(file_system: &dyn FileSystem, known: &Known, header: &FileHeader) -> Result<u64, IoError> {
    let failed = |e| IoError::new("complete", &known.path, e);
    let handle = file_system.open(&known.path, OpenMode::ReadWrite).map_err(failed)?;
    let mut scanner = scanner_of(&handle, &known.path, header, known.len);
    let end = visit(&mut scanner, Bounds::Active, |_| Ok::<_, IoError>(()))?;
    handle.set_len(end.offset).map_err(failed)?;
    write_again(&*handle, end.marked, end.offset).map_err(failed)?;
    // A mark must not reach the disk before the bytes that it covers are durable.
    handle.sync_all().map_err(failed)?;
    if !end.ends_marked {
        handle.write_all_at(&encode_mark(header.salt, end.offset, end.offset), end.offset).map_err(failed)?;
        handle.sync_all().map_err(failed)?;
    }
    Ok(end.cut_bytes)
}

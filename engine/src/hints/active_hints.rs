//! Hints of the active file, in memory, while the histories of many partitions are read one after the other.
//!
//! Without them each lookup would read the whole active file, or complete it. Each call reads only the
//! records that were appended since the last one. The hints are freed when no lookup has used them for a
//! time.

use parking_lot::Mutex;

use super::hint_file::{Sections, Visited, entry_of, scanner_of, visit};
use crate::data_file::file_scan::Bounds;
use crate::data_file::{DataFile, open_to_read};
use crate::error::ReadError;
use crate::file_system::FileSystem;
use crate::slots::Partition;

/// Size of the active file, in bytes, above which a lookup completes it. Its hints take fewer bytes.
pub(crate) const HINTED_BYTES_MAX: u64 = 64 << 20;
/// Rounds of the engine's thread without a lookup after which the hints are freed.
const IDLE_ROUNDS_MAX: u32 = 30;

/// The hints of the active file, if a lookup has used them.
#[derive(Debug, Default)]
pub(crate) struct ActiveHints(Mutex<Option<Hints>>);

#[derive(Debug)]
struct Hints {
    /// Id of the file, and how often it was cut: a cut takes records back.
    of: (u64, u64),
    /// Offset up to which the file was read.
    end: u64,
    sections: Sections,
    idle_rounds: u32,
}

impl ActiveHints {
    /// Returns the encoded hint entries of a partition in a log file.
    pub(crate) fn section(
        &self,
        file_system: &dyn FileSystem,
        file: &DataFile,
        partition: Partition,
    ) -> Result<Vec<u8>, ReadError> {
        let mut kept = self.0.lock();
        let (of, len, header) = ((file.id, file.cuts()), file.len(), file.header());
        // Taken, so that a failure leaves no hints that lack records.
        let hints = kept.take().filter(|hints| hints.of == of);
        let (end, mut sections) = hints.map_or_else(|| (0, Sections::new()), |all| (all.end, all.sections));
        if end < len {
            let mut scanner = scanner_of(&open_to_read(file_system, &file.path)?, &file.path, &header, len);
            scanner.go_to(end, len);
            visit(&mut scanner, Bounds::Sealed, |visited| match visited {
                Visited::Record(offset, record) => {
                    sections.push(&entry_of(file.id, offset, record));
                    Ok(())
                }
                Visited::Bad { offset, reason, .. } => {
                    Err(ReadError::Damaged { path: file.path.clone(), offset, reason: reason.to_string() })
                }
            })?;
        }
        let section = sections.of(partition).to_vec();
        *kept = Some(Hints { of, end: len, sections, idle_rounds: 0 });
        Ok(section)
    }

    /// Counts a round of the engine's thread, and frees hints that are not used any more.
    pub(crate) fn age(&self) {
        let Some(mut kept) = self.0.try_lock() else { return };
        kept.take_if(|hints| {
            hints.idle_rounds += 1;
            hints.idle_rounds > IDLE_ROUNDS_MAX
        });
    }
}

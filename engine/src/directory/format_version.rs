//! The format version of a store, which its eras file states.
//!
//! A release that knows only the first version would take a head for damage, and would not keep the keys of
//! databases and pages apart from those of clients. Invariant: the eras file has the second version, durably,
//! before such a record is written; such a release then refuses the whole directory. A store that never had
//! such a record keeps the first version. No version is ever lowered.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::directory::StoreErasError;
use crate::error::IoError;
use crate::format::{Eras, HEAD};
use crate::record::Record;
use crate::spaces::is_of_second_format;

/// The version of a directory.
#[derive(Debug, Default)]
pub(crate) struct FormatVersion {
    /// Whether a record needs the second version, or has needed it.
    is_needed: AtomicBool,
    /// Whether the eras file durably has it.
    is_raised: AtomicBool,
    /// The eras that were last read or stored. Its lock orders the replacements of the file.
    stored: Mutex<Option<Eras>>,
}

impl FormatVersion {
    /// Notes the eras that the file has.
    pub(crate) fn loaded(&self, eras: &Eras) {
        self.is_needed.store(eras.is_raised, Ordering::Release);
        self.is_raised.store(eras.is_raised, Ordering::Release);
        *self.stored.lock() = Some(eras.clone());
    }

    /// Notes records before they are queued for the log.
    #[inline]
    pub(crate) fn expect(&self, records: &[Record]) {
        let needs_it = |record: &Record| record.user_flags & HEAD != 0 || is_of_second_format(&record.key);
        if !self.is_needed() && records.iter().any(needs_it) {
            self.is_needed.store(true, Ordering::Release);
        }
    }

    /// Returns whether the log may have a record that needs the second version.
    pub(crate) fn is_needed(&self) -> bool {
        self.is_needed.load(Ordering::Acquire)
    }

    /// Raises the version if a record needs it; `write` replaces the eras file.
    ///
    /// # Errors
    /// The file may still have the first version, so nothing may be appended.
    #[inline]
    pub(crate) fn raise_if_needed(
        &self,
        write: impl FnOnce(&[u8]) -> Result<(), StoreErasError>,
    ) -> Result<(), IoError> {
        if !self.is_needed() || self.is_raised.load(Ordering::Acquire) {
            return Ok(());
        }
        let mut stored = self.stored.lock();
        let Some(eras) = stored.clone() else { return Ok(()) };
        self.replace(&mut stored, eras, write).map_err(|failed| failed.error)
    }

    /// Replaces the eras file by calling `write`.
    pub(crate) fn store(
        &self,
        eras: &Eras,
        write: impl FnOnce(&[u8]) -> Result<(), StoreErasError>,
    ) -> Result<(), StoreErasError> {
        self.replace(&mut self.stored.lock(), eras.clone(), write)
    }

    fn replace(
        &self,
        stored: &mut Option<Eras>,
        mut eras: Eras,
        write: impl FnOnce(&[u8]) -> Result<(), StoreErasError>,
    ) -> Result<(), StoreErasError> {
        eras.is_raised = self.is_needed();
        write(&eras.encode())?;
        self.is_raised.store(eras.is_raised, Ordering::Release);
        *stored = Some(eras);
        Ok(())
    }
}

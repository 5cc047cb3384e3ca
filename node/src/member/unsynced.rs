//! Decides whether this node's store may lack writes that it has acknowledged (rule R5).
//!
//! With a weak `sync`, such writes are in the operating system's cache. They outlast the process, but neither
//! the machine nor a detached volume. So the store has a note, `store/unsynced.kept`, with one line of text:
//!
//! | line | meaning |
//! |---|---|
//! | `boot ID` | a process with a weak `sync` has used the store in this boot of the machine |
//! | `synced` | the last such process has closed the store |
//! | `lost`, or anything else | writes may be lost, and the cluster has yet to act on that |
//!
//! A store without the note has synced every write, or is of release 0.4.0 or older.
//!
//! A volume that is mounted again has an empty cache. So `boot ID` counts only while the note itself is in
//! that cache, and the running node keeps it there.

use std::sync::atomic::{AtomicBool, Ordering};

use caskade_base::host::blocking;
use caskade_engine::SyncPolicy;
use caskade_engine::replicated::Store;

use super::bugs::MemberBug;

/// Name of the store's metadata entry.
const NAME: &str = "unsynced";
const SYNCED: &str = "synced";
const LOST: &str = "lost";

/// The state of the note.
pub(crate) struct UnsyncedNote {
    engine: Store,
    /// The line of a process that runs; `None` if it syncs every write.
    running: Option<String>,
    may_have_lost: AtomicBool,
}

impl UnsyncedNote {
    /// Reads the note, and replaces it for this process. `boot` is 0 if the machine has no such id. Blocks.
    pub(super) fn begin(engine: &Store, boot: u64) -> Self {
        let is_weak = engine.sync_policy() != SyncPolicy::Always;
        let this_boot = format!("boot {boot:016x}");
        // Asked first, because the read brings the note into the cache.
        let has_cache = engine.is_metadata_cached(NAME) || MemberBug::RemountGoesUnnoticed.is_planted();
        let may_have_lost = match engine.read_metadata(NAME) {
            Ok(None) => is_weak && engine.stats().records_total > 0,
            // The opening of the store has synced what the last process left in the cache.
            Ok(Some(line)) if line == this_boot.as_bytes() => boot == 0 || !has_cache,
            Ok(Some(line)) => line != SYNCED.as_bytes(),
            Err(_) => true,
        };
        let note = Self {
            engine: engine.clone(),
            running: is_weak.then_some(this_boot),
            may_have_lost: may_have_lost.into(),
        };
        note.write(if may_have_lost { Some(LOST) } else { note.running.as_deref() });
        note
    }

    /// Returns whether the node must announce that its store may lack writes.
    pub(super) fn may_have_lost(&self) -> bool {
        self.may_have_lost.load(Ordering::Acquire)
            || self.running.is_some() && MemberBug::WeakStoreIsSuspect.is_planted()
    }

    /// Records that the cluster knows of the loss, and that other copies have given back what they had.
    /// Blocks.
    pub(super) fn end_loss(&self) {
        if self.may_have_lost.swap(false, Ordering::AcqRel) {
            self.write(self.running.as_deref());
        }
    }

    /// Reads the note, so that the system does not drop it from its cache as unused. Blocks.
    pub(super) fn keep_cached(&self) {
        if self.running.is_some() {
            // A failure only makes the next start more careful.
            drop(blocking(|| self.engine.read_metadata(NAME)));
        }
    }

    /// Records that the store is closed, with all its writes synced. Blocks.
    pub(crate) fn note_closed(&self) {
        if self.running.is_some() && !self.may_have_lost.load(Ordering::Acquire) {
            self.write(Some(SYNCED));
        }
    }

    fn write(&self, line: Option<&str>) {
        let written = match line {
            Some(line) => self.engine.write_metadata(NAME, line.as_bytes()),
            None if matches!(self.engine.read_metadata(NAME), Ok(None)) => Ok(()),
            None => self.engine.remove_metadata(NAME),
        };
        if let Err(error) = written {
            tracing::warn!(%error, "cannot update `store/{NAME}.kept`; no data was changed");
            // Needs no free space. An older line could say that all is synced.
            if self.running.is_some() {
                drop(self.engine.remove_metadata(NAME));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use caskade_engine::testing::FaultyFileSystem;
    use caskade_engine::{Options, Record};

    use super::*;

    #[test]
    fn store_is_suspect_if_its_volume_has_lost_its_cache_while_it_was_open() {
        let start = |disk: &FaultyFileSystem| {
            let mut options = Options::new("/store");
            options.sync = SyncPolicy::Never;
            UnsyncedNote::begin(&Store::open_on(Arc::new(disk.clone()), options).unwrap().0, 1)
        };
        let mounted_again = |disk: &FaultyFileSystem| {
            let image = disk.crashed(0);
            image.evict();
            image
        };
        let disk = FaultyFileSystem::new();
        let running = start(&disk);
        assert!(!start(&disk.killed()).may_have_lost(), "a killed process");
        assert!(start(&mounted_again(&disk)).may_have_lost(), "a detached volume");
        running.note_closed();
        assert!(!start(&mounted_again(&disk)).may_have_lost(), "an orderly stop");
    }

    #[test]
    fn store_is_suspect_only_after_a_reboot_with_unsynced_writes_and_until_the_cluster_knows() {
        let dir = tempfile::tempdir().unwrap();
        let start = |sync, boot| {
            let mut options = Options::new(dir.path());
            options.sync = sync;
            UnsyncedNote::begin(&Store::open(options).unwrap().0, boot)
        };
        let weak = SyncPolicy::Never;
        let always = SyncPolicy::Always;
        assert!(!start(weak, 1).may_have_lost(), "a new store");
        assert!(!start(weak, 1).may_have_lost(), "a killed process");
        start(weak, 1).note_closed();
        assert!(!start(weak, 2).may_have_lost(), "a reboot after an orderly stop");
        assert!(start(always, 3).may_have_lost(), "a reboot, whatever the next setting is");
        start(weak, 3).note_closed();
        assert!(start(weak, 3).may_have_lost(), "no start has told the cluster");
        start(always, 3).end_loss();
        assert!(!start(always, 4).may_have_lost(), "every write was synced");
        assert!(!start(weak, 0).may_have_lost());
        assert!(start(weak, 0).may_have_lost(), "a machine without an id of its boot");

        let note = start(always, 5);
        note.end_loss();
        let record =
            Record { key: "k".into(), version: 1, expiry_ms: 0, user_flags: 0, value: Some("v".into()) };
        let (sender, appended) = std::sync::mpsc::channel();
        note.engine.append(vec![record], move |result| sender.send(result).unwrap());
        note.engine.publish(appended.recv().unwrap().unwrap());
        drop(note);
        assert!(start(weak, 5).may_have_lost(), "a store with records and without a note");
    }
}

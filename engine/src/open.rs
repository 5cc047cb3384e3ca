//! An open store with its background thread, which `Engine` and `replicated::Store` both hold.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use crate::core::Core;
use crate::core::merge_state::Merges;
use crate::core::stripes::Embedded;
use crate::data_file::FileTable;
use crate::directory::Directory;
use crate::error::{AppendError, OpenError};
use crate::file_system::FileSystem;
use crate::hints::active_hints::ActiveHints;
use crate::history::History;
use crate::keydir::Keydir;
use crate::log::Log;
use crate::merge::background::Background;
use crate::merge::fit_file_limit;
use crate::options::Options;
use crate::recovery::{Recovered, Recovery, recover, set_strays_aside};

/// A store and its background thread. The thread ends before the store is dropped.
pub(crate) struct OpenStore {
    background: Background,
    pub(crate) core: Arc<Core>,
}

impl Deref for OpenStore {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}

impl fmt::Debug for OpenStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenStore").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl OpenStore {
    /// Stops the background thread; flushes, syncs and closes the log.
    pub(crate) fn close(&self) -> Result<(), AppendError> {
        self.background.stop();
        self.log.close()
    }
}

/// Opens the store in `options.path` of this file system, or creates it. `replicated`: see
/// [`Core::replicated`].
pub(crate) fn open(
    file_system: Arc<dyn FileSystem>,
    options: Options,
    replicated: bool,
) -> Result<(Arc<OpenStore>, Recovery), OpenError> {
    options.validate().map_err(OpenError::Options)?;
    let (mut directory, mut listing) =
        Directory::open(file_system.clone(), &options.path, options.reserve_bytes)?;
    let strays = set_strays_aside(&mut directory, &mut listing);
    let eras = directory.load_eras(&mut listing)?;
    let keydir = Keydir::new(&eras.eras, options.index).with_collections(replicated);
    let files = Arc::new(FileTable::new(file_system, &options));
    let Recovered { mut report, writer, highest_version, unreadable } =
        recover(&options, &directory, &listing, &files, &keydir)?;
    report.strays = strays;
    let directory = Arc::new(directory);
    let history = Arc::new(History::open(directory.clone(), &listing.past)?);
    let keydir = Arc::new(keydir);
    let log = Log::start(&options, directory.clone(), &history, &keydir, writer)?;
    log.counters().records.store(report.records, Ordering::Relaxed);
    let core = Arc::new(Core {
        log,
        keydir,
        files,
        embedded: Embedded::new(highest_version.max(eras.version_floor)),
        merges: Merges::new(&options, unreadable, eras.collected.clone()),
        eras: Mutex::new(eras),
        history,
        active_hints: ActiveHints::default(),
        names: crate::read_ahead::names::Names::default(),
        rounds: crate::read_ahead::rounds::Rounds::default(),
        replicated,
        options,
        directory,
    });
    fit_file_limit(&core);
    let background = Background::start(&core)?;
    Ok((Arc::new(OpenStore { background, core }), report))
}

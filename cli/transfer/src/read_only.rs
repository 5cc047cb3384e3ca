//! Opens a store or a snapshot without writing to its directory, which may be read-only.
//!
//! The engine cuts a torn tail, writes hints and takes a lock when it opens a store. Here it does so on a
//! file system that keeps every change in memory, above the unchanged files. That memory is at most the hints
//! that are missing, and the unsynced end of the active file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use caskade_engine::replicated::Store;
use caskade_engine::replicated::listed::{self, files_by_name, snapshot_files, substitute_for_eras};
use caskade_engine::testing::{FileHandle, FileSystem, OpenMode, Space};
use caskade_engine::{OpenError, Options, Recovery};
use parking_lot::Mutex;

use crate::compressed;

/// Bytes of a changed file that are copied into memory together.
const BLOCK_BYTES: u64 = 16 << 10;

/// Returns a view of this machine's files, compressed ones included, that changes none of them. Its lock of a
/// store fails while a program has that store open, and keeps programs from opening it.
pub(crate) fn file_system() -> Arc<dyn FileSystem> {
    Arc::new(Overlay { is_local: true, ..Overlay::above(&compressed::file_system()) })
}

/// Opens a store that no program has open, or a snapshot, on this machine. A damaged one opens too: see the
/// returned [`Recovery`].
///
/// # Errors
/// The directory has no store, the store is open, or a snapshot is incomplete.
pub(crate) fn open(path: &Path) -> anyhow::Result<(Store, Recovery)> {
    let files = compressed::file_system();
    if files.exists(&path.join(listed::MARKER))? {
        let names = snapshot_files(&*files, path)?;
        return Ok(open_files(&files, path, &names)?);
    }
    // The engine would create an empty store in any other directory.
    let names = files_by_name(&*files, path)?;
    let found = names.iter().find(|name| path.join(name).exists());
    found.with_context(|| format!("{} contains no store", path.display()))?;
    Ok(open_on(file_system(), path)?)
}

/// Opens these files of a snapshot as a store.
pub(crate) fn open_files(
    files: &Arc<dyn FileSystem>,
    path: &Path,
    names: &[String],
) -> Result<(Store, Recovery), OpenError> {
    open_on(Arc::new(Overlay::showing(files, path, names)), path)
}

/// Opens files like [`open_files`], even without a whole eras file. The store may then have the wrong records
/// of a partition that was dropped.
pub(crate) fn open_remains(
    files: &Arc<dyn FileSystem>,
    path: &Path,
    names: &[String],
) -> anyhow::Result<Store> {
    let overlay = Overlay::showing(files, path, names);
    if let Some((name, bytes)) = substitute_for_eras(&**files, path) {
        overlay.open(&path.join(name), OpenMode::Create)?.write_all_at(&bytes, 0)?;
    }
    Ok(open_on(Arc::new(overlay), path)?.0)
}

fn open_on(files: Arc<dyn FileSystem>, path: &Path) -> Result<(Store, Recovery), OpenError> {
    let options = Options { background: false, reserve_bytes: 0, low_free_bytes: 0, ..Options::new(path) };
    Store::open_on(files, options)
}

/// A file system that reads another one, and keeps its own changes in memory.
#[derive(Debug)]
struct Overlay {
    below: Arc<dyn FileSystem>,
    /// The only files of `below` that it has; `None`: all.
    shown: Option<BTreeSet<PathBuf>>,
    /// Whether the paths are those of this machine, where other programs hold locks.
    is_local: bool,
    /// The changed names; `None`: removed.
    changed: Mutex<BTreeMap<PathBuf, Option<Arc<dyn FileHandle>>>>,
}

impl Overlay {
    fn above(below: &Arc<dyn FileSystem>) -> Self {
        Self { below: Arc::clone(below), shown: None, is_local: false, changed: Mutex::default() }
    }

    /// Creates a view of these files of a snapshot, without the marker: the engine opens no snapshot.
    fn showing(below: &Arc<dyn FileSystem>, path: &Path, names: &[String]) -> Self {
        let shown = names.iter().filter(|name| *name != listed::MARKER).map(|name| path.join(name));
        Self { shown: Some(shown.chain([path.to_owned()]).collect()), ..Self::above(below) }
    }

    fn is_shown(&self, path: &Path) -> bool {
        self.shown.as_ref().is_none_or(|shown| shown.contains(path))
    }

    fn put(&self, path: &Path, file: Option<Arc<dyn FileHandle>>) {
        self.changed.lock().insert(path.to_owned(), file);
    }
}

impl FileSystem for Overlay {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>> {
        let changed = self.changed.lock().get(path).cloned();
        let file: Arc<dyn FileHandle> = match (mode, changed) {
            (OpenMode::Create, _) => Arc::new(Changed::default()),
            (_, Some(file)) => return file.ok_or_else(|| io::ErrorKind::NotFound.into()),
            _ if !self.is_shown(path) => return Err(io::ErrorKind::NotFound.into()),
            (OpenMode::Read, None) => return self.below.open(path, OpenMode::Read),
            (OpenMode::ReadWrite, None) => Arc::new(Changed::of(self.below.open(path, OpenMode::Read)?)?),
        };
        self.put(path, Some(Arc::clone(&file)));
        Ok(file)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut names = self.below.list(directory)?;
        let changed = self.changed.lock();
        names.retain(|name| {
            self.is_shown(&directory.join(name)) && !changed.contains_key(&directory.join(name))
        });
        let added = changed.iter().filter(|(path, file)| file.is_some() && path.parent() == Some(directory));
        names.extend(added.filter_map(|(path, _)| Some(path.file_name()?.to_str()?.to_owned())));
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let changed = self.changed.lock().get(path).map(Option::is_some);
        changed.map_or_else(|| Ok(self.is_shown(path) && self.below.exists(path)?), Ok)
    }

    fn create_directory(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.hard_link(from, to)?;
        self.remove(from)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.put(to, Some(self.open(from, OpenMode::ReadWrite)?));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        if !self.exists(path)? {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.put(path, None);
        Ok(())
    }

    fn sync_directory(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path, _text: &str) -> io::Result<Box<dyn Debug + Send + Sync>> {
        match self.is_local.then(|| File::open(path)) {
            Some(Ok(file)) => {
                file.try_lock_shared()?;
                Ok(Box::new(file))
            }
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
            // A program that has the store open has created the file.
            _ => Ok(Box::new(())),
        }
    }

    fn space(&self, _directory: &Path) -> io::Result<Space> {
        Ok(Space { free_bytes: u64::from(u32::MAX), total_bytes: u64::from(u32::MAX) })
    }
}

/// A file whose changes are in memory.
#[derive(Debug, Default)]
struct Changed {
    original: Option<Arc<dyn FileHandle>>,
    state: Mutex<Blocks>,
}

#[derive(Debug, Default)]
struct Blocks {
    len: u64,
    /// Bytes of the original that no cut has removed. Zeros follow them.
    original_len: u64,
    /// The written blocks, by index.
    written: BTreeMap<u64, Vec<u8>>,
}

impl Changed {
    fn of(original: Arc<dyn FileHandle>) -> io::Result<Self> {
        let len = original.len()?;
        let state = Mutex::new(Blocks { len, original_len: len, written: BTreeMap::new() });
        Ok(Self { original: Some(original), state })
    }

    /// Fills a buffer with the unwritten bytes at an offset.
    fn read_original(&self, original_len: u64, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let len = original_len.saturating_sub(offset).min(buffer.len() as u64);
        let (original, zeros) = buffer.split_at_mut(len as usize);
        zeros.fill(0);
        self.original.as_ref().map_or(Ok(()), |file| file.read_exact_at(original, offset))
    }
}

impl FileHandle for Changed {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.state.lock();
        let len = state.len.saturating_sub(offset).min(buffer.len() as u64);
        let end = match state.written.range(offset / BLOCK_BYTES..).next() {
            Some((index, block)) if index * BLOCK_BYTES <= offset => {
                let mut bytes = block.get((offset % BLOCK_BYTES) as usize..).unwrap_or_default();
                return io::Read::read(&mut bytes, buffer.split_at_mut(len as usize).0);
            }
            Some((index, _)) => index * BLOCK_BYTES,
            None => u64::MAX,
        };
        let (len, original_len) = (len.min(end - offset) as usize, state.original_len);
        // Other threads read meanwhile.
        drop(state);
        self.read_original(original_len, buffer.split_at_mut(len).0, offset).map(|()| len)
    }

    fn write_at(&self, mut bytes: &[u8], offset: u64) -> io::Result<usize> {
        let (mut state, index) = (self.state.lock(), offset / BLOCK_BYTES);
        let mut block = state.written.remove(&index).unwrap_or_default();
        if block.is_empty() {
            block.resize(BLOCK_BYTES as usize, 0);
            self.read_original(state.original_len, &mut block, index * BLOCK_BYTES)?;
        }
        let len = io::Read::read(&mut bytes, block.split_at_mut((offset % BLOCK_BYTES) as usize).1)?;
        state.written.insert(index, block);
        state.len = state.len.max(offset + len as u64);
        Ok(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.state.lock().len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        (state.len, state.original_len) = (len, state.original_len.min(len));
        state.written.retain(|index, _| index * BLOCK_BYTES < len);
        if let Some(last) = state.written.get_mut(&(len / BLOCK_BYTES)) {
            last.split_at_mut((len % BLOCK_BYTES) as usize).1.fill(0);
        }
        Ok(())
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        state.len = state.len.max(offset + len);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use caskade_engine::Engine;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn changed_file_equals_a_model_and_its_original_stays() {
        let folder = tempfile::tempdir().unwrap();
        let (path, mut random) = (folder.path().join("file"), StdRng::seed_from_u64(1));
        let original: Vec<u8> = (0..5 * BLOCK_BYTES).map(|at| (at % 251) as u8).collect();
        fs::write(&path, &original).unwrap();
        for _ in 0..20 {
            let (file, mut model) =
                (file_system().open(&path, OpenMode::ReadWrite).unwrap(), original.clone());
            for step in 1..20 {
                let at = random.random_range(0..7 * BLOCK_BYTES as usize);
                let len = random.random_range(1..2 * BLOCK_BYTES as usize);
                if random.random_bool(0.3) {
                    file.set_len(at as u64).unwrap();
                    model.resize(at, 0);
                } else {
                    file.write_all_at(&vec![step; len], at as u64).unwrap();
                    model.resize(model.len().max(at + len), 0);
                    model[at..at + len].fill(step);
                }
                let mut read = vec![0xff; file.len().unwrap() as usize];
                file.read_exact_at(&mut read, 0).unwrap();
                assert!(read == model, "step {step}");
            }
        }
        assert!(fs::read(&path).unwrap() == original);
    }

    #[test]
    fn store_and_snapshot_are_read_and_stay_unchanged_and_an_open_store_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let (store, snapshot) = (folder.path().join("store"), folder.path().join("snapshot"));
        let (engine, _) = Engine::open(Options::new(&store)).unwrap();
        engine.put(b"key", b"value").unwrap();
        engine.snapshot(&snapshot).unwrap();
        assert!(open(&store).is_err() && open(folder.path()).is_err());
        drop(engine);
        for path in [store, snapshot] {
            let files = || {
                let paths = fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path());
                paths.map(|path| (fs::read(&path).unwrap(), path)).collect::<BTreeSet<_>>()
            };
            let before = files();
            let (records, recovery) = open(&path).unwrap();
            assert_eq!(records.read(b"key").unwrap().unwrap().value.unwrap(), b"value"[..]);
            drop(records);
            assert!(!recovery.is_damaged() && files() == before);
        }
    }
}

//! The files of an uploaded backup as a file system with one directory, which can only be read.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;

use caskade_engine::testing::{FileHandle, FileSystem, OpenMode, Space};

use super::manifest::BackupFile;
use super::objects::Objects;
use crate::compressed::file_system_over;

/// The directory that has the files.
pub(super) const DIRECTORY: &str = "/backup";

/// Returns the file system with these files, which are the `objects`. It lacks those that the store lacks.
pub(super) fn file_system(objects: &Arc<Objects>, files: &[BackupFile]) -> Arc<dyn FileSystem> {
    let file = |(index, file): (usize, &BackupFile)| {
        let len = objects.len_of(index)?;
        Some((file.name.clone(), Arc::new(File { objects: Arc::clone(objects), index, len })))
    };
    file_system_over(Arc::new(Files(files.iter().enumerate().filter_map(file).collect())))
}

fn only_read<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

#[derive(Debug)]
struct Files(BTreeMap<String, Arc<File>>);

impl Files {
    fn find(&self, path: &Path) -> Option<&Arc<File>> {
        self.0.get(path.strip_prefix(DIRECTORY).ok()?.to_str()?)
    }
}

impl FileSystem for Files {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>> {
        let file = self.find(path).cloned().ok_or(io::ErrorKind::NotFound);
        if mode == OpenMode::Read { Ok(file?) } else { only_read() }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let names = (directory == Path::new(DIRECTORY)).then(|| self.0.keys().cloned().collect());
        Ok(names.ok_or(io::ErrorKind::NotFound)?)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(path == Path::new(DIRECTORY) || self.find(path).is_some())
    }

    fn create_directory(&self, _path: &Path) -> io::Result<()> {
        only_read()
    }

    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        only_read()
    }

    fn hard_link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        only_read()
    }

    fn remove(&self, _path: &Path) -> io::Result<()> {
        only_read()
    }

    fn sync_directory(&self, _path: &Path) -> io::Result<()> {
        only_read()
    }

    fn lock(&self, _path: &Path, _text: &str) -> io::Result<Box<dyn Debug + Send + Sync>> {
        only_read()
    }

    fn space(&self, _directory: &Path) -> io::Result<Space> {
        Ok(Space::default())
    }
}

#[derive(Debug)]
struct File {
    objects: Arc<Objects>,
    index: usize,
    len: u64,
}

impl FileHandle for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let read = self.objects.read(self.index, offset..offset.saturating_add(buffer.len() as u64));
        io::Read::read(&mut &read.map_err(|error| io::Error::other(format!("{error:#}")))?[..], buffer)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn write_at(&self, _bytes: &[u8], _offset: u64) -> io::Result<usize> {
        only_read()
    }

    fn set_len(&self, _len: u64) -> io::Result<()> {
        only_read()
    }

    fn allocate(&self, _offset: u64, _len: u64) -> io::Result<()> {
        only_read()
    }

    fn sync_data(&self) -> io::Result<()> {
        only_read()
    }

    fn sync_all(&self) -> io::Result<()> {
        only_read()
    }
}

//! The file system for the stores of backups: it compresses data files.
//!
//! A data file is compressed when it gets its second name, that of a snapshot: nobody writes to it
//! afterwards. Readers see its original bytes, so its records keep their checksums.
//!
//! ```text
//! file:  | magic 8 | block | block | ... | 0 u32 | end |
//! block: | bytes u32 | 64 KiB of the original file, in the last block less, [compressed](crate::blocks) |
//! end:   | end of each block u64 | number of blocks u32 | length u64 | crc32 u32 |
//! ```
//!
//! Length is that of the original file. The checksum is of all after the 0. Integers are little-endian. A
//! damaged block reads as zeros, and a file without a valid end has the blocks up to there: the engine then
//! finds damaged records, or a short file, and names the places. Rejects writes to a compressed file.

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use caskade_engine::testing::{FileHandle, FileSystem, OpenMode, RealFileSystem, Space};
use parking_lot::Mutex;

use crate::blocks;

const MAGIC: [u8; 8] = *b"CKADZST\x01";
/// That of the releases up to 0.5.0.
const MAGIC_OF_LZ4: [u8; 8] = *b"CKADLZ4\x01";
/// Name of the marker in a folder of backups. Listings leave it out: the engine makes a snapshot only in a
/// folder that is empty.
pub(crate) const OWNER_NAME: &str = "backup-owner";
/// Bytes of the original file in one block.
const BLOCK_BYTES: usize = 64 << 10;
/// Longest block in bytes: text that cannot be compressed grows by 0.4 % and some bytes.
const BLOCK_BYTES_MAX: u64 = BLOCK_BYTES as u64 * 110 / 100 + 20;
/// Bytes before each block: its compressed length.
const HEAD_LEN: u64 = 4;
/// Bytes after the ends of the blocks.
const FOOTER_LEN: u64 = 4 + 8 + 4;
/// Maximum number of blocks of a file in memory.
const CACHED_BLOCKS_MAX: usize = 16;
/// Largest data file: 4 GiB, as the engine reads them.
const FILE_BYTES_MAX: u64 = 1 << 32;

/// Returns the file system for stores that may be backups.
pub(crate) fn file_system() -> Arc<dyn FileSystem> {
    file_system_over(Arc::new(RealFileSystem))
}

/// Returns a file system like [`file_system`] whose files are on another one.
pub(crate) fn file_system_over(inner: Arc<dyn FileSystem>) -> Arc<dyn FileSystem> {
    Arc::new(Compressing(inner))
}

#[derive(Debug)]
struct Compressing(Arc<dyn FileSystem>);

impl Compressing {
    /// Replaces a file by its compressed form, unless that is larger.
    fn compress(&self, path: &Path) -> io::Result<()> {
        let original = self.0.open(path, OpenMode::Read)?;
        if Compressed::open(&original)?.is_some() {
            return Ok(());
        }
        // The engine removes files with this suffix when it opens a store.
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".tmp");
        let temporary = PathBuf::from(temporary);
        let written = write_compressed(&*original, &*self.0.open(&temporary, OpenMode::Create)?)?;
        if written < original.len()? { self.0.rename(&temporary, path) } else { self.0.remove(&temporary) }
    }
}

/// Writes the compressed form of a file, and returns its length.
fn write_compressed(original: &dyn FileHandle, to: &dyn FileHandle) -> io::Result<u64> {
    to.write_all_at(&MAGIC, 0)?;
    let (length, mut end) = (original.len()?, MAGIC.len() as u64);
    let mut footer = Vec::new();
    let mut block = vec![0; BLOCK_BYTES];
    for offset in (0..length).step_by(BLOCK_BYTES) {
        block.truncate((length - offset).min(BLOCK_BYTES as u64) as usize);
        original.read_exact_at(&mut block, offset)?;
        // A flipped bit ruins a whole zstd block, and without its header the whole file would be lost.
        let compressed =
            if offset == 0 { lz4_flex::block::compress(&block) } else { blocks::compress(&block)? };
        to.write_all_at(&(compressed.len() as u32).to_le_bytes(), end)?;
        to.write_all_at(&compressed, end + HEAD_LEN)?;
        end += HEAD_LEN + compressed.len() as u64;
        footer.extend_from_slice(&end.to_le_bytes());
    }
    to.write_all_at(&[0; HEAD_LEN as usize], end)?;
    end += HEAD_LEN;
    let blocks = (footer.len() / size_of::<u64>()) as u32;
    footer.extend_from_slice(&blocks.to_le_bytes());
    footer.extend_from_slice(&length.to_le_bytes());
    footer.extend_from_slice(&crc32fast::hash(&footer).to_le_bytes());
    to.write_all_at(&footer, end)?;
    to.sync_all()?;
    Ok(end + footer.len() as u64)
}

impl FileSystem for Compressing {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>> {
        let file = self.0.open(path, mode)?;
        if mode == OpenMode::Create {
            return Ok(file);
        }
        match Compressed::open(&file)? {
            None => Ok(file),
            Some(compressed) if mode == OpenMode::Read => Ok(Arc::new(compressed)),
            Some(_) => Err(is_compressed()),
        }
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        if from.extension().is_some_and(|extension| extension == "data") {
            self.compress(from)?;
        }
        self.0.hard_link(from, to)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut names = self.0.list(directory)?;
        names.retain(|name| name != OWNER_NAME);
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.0.create_directory(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.0.sync_directory(path)
    }

    fn lock(&self, path: &Path, text: &str) -> io::Result<Box<dyn Debug + Send + Sync>> {
        self.0.lock(path, text)
    }

    fn space(&self, directory: &Path) -> io::Result<Space> {
        self.0.space(directory)
    }
}

/// A compressed file, open for reading.
#[derive(Debug)]
struct Compressed {
    file: Arc<dyn FileHandle>,
    /// Length of the original file.
    length: u64,
    /// Offset at which each block ends.
    ends: Vec<u64>,
    /// The blocks read last, the newest first.
    cached: Mutex<Vec<(usize, Arc<[u8]>)>>,
}

impl Compressed {
    /// Returns the file if it is compressed.
    fn open(file: &Arc<dyn FileHandle>) -> io::Result<Option<Self>> {
        let mut magic = [0; MAGIC.len()];
        match file.read_exact_at(&mut magic, 0) {
            Ok(()) if magic == MAGIC || magic == MAGIC_OF_LZ4 => {}
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
            _ => return Ok(None),
        }
        let (length, ends) = match read_footer(&**file)? {
            Some(footer) => footer,
            None => find_blocks(&**file)?,
        };
        Ok(Some(Self { file: Arc::clone(file), length, ends, cached: Mutex::default() }))
    }

    fn block(&self, index: usize) -> io::Result<Arc<[u8]>> {
        let known = {
            let mut cached = self.cached.lock();
            cached.iter().position(|(other, _)| *other == index).map(|place| cached.remove(place).1)
        };
        // Other threads read other blocks meanwhile.
        let block = known.map_or_else(|| self.read_block(index), Ok)?;
        let mut cached = self.cached.lock();
        cached.truncate(CACHED_BLOCKS_MAX - 1);
        cached.insert(0, (index, Arc::clone(&block)));
        Ok(block)
    }

    fn read_block(&self, index: usize) -> io::Result<Arc<[u8]>> {
        let begin = index.checked_sub(1).map_or(Some(MAGIC.len() as u64), |at| self.ends.get(at).copied());
        let (begin, end) = begin.zip(self.ends.get(index).copied()).ok_or(io::ErrorKind::UnexpectedEof)?;
        let len = (self.length - (index * BLOCK_BYTES) as u64).min(BLOCK_BYTES as u64) as usize;
        let mut block = decompress(&*self.file, begin, end)?;
        if block.len() != len {
            block = vec![0; len];
        }
        Ok(block.into())
    }
}

/// Returns the original bytes of the block between these offsets: none if it is damaged.
fn decompress(file: &dyn FileHandle, begin: u64, end: u64) -> io::Result<Vec<u8>> {
    let mut compressed = vec![0; end.saturating_sub(begin + HEAD_LEN) as usize];
    file.read_exact_at(&mut compressed, begin + HEAD_LEN)?;
    Ok(blocks::decompress(&compressed, BLOCK_BYTES).unwrap_or_default())
}

/// Returns length and ends like [`read_footer`], of a file that is cut or damaged there: those of the whole
/// blocks from the begin on.
fn find_blocks(file: &dyn FileHandle) -> io::Result<(u64, Vec<u64>)> {
    let (len, mut end, mut ends) = (file.len()?, MAGIC.len() as u64, Vec::new());
    let mut last = Vec::new();
    while end + HEAD_LEN <= len {
        let mut head = [0; HEAD_LEN as usize];
        file.read_exact_at(&mut head, end)?;
        let bytes = u64::from(u32::from_le_bytes(head));
        let next = end + HEAD_LEN + bytes;
        if bytes == 0 || bytes > BLOCK_BYTES_MAX || next > len {
            break;
        }
        last = decompress(file, end, next)?;
        end = next;
        ends.push(end);
    }
    Ok((ends.len().saturating_sub(1) as u64 * BLOCK_BYTES as u64 + last.len() as u64, ends))
}

/// Returns the length of the original file, and the end of each block; `None` if the bytes are damaged.
fn read_footer(file: &dyn FileHandle) -> io::Result<Option<(u64, Vec<u64>)>> {
    let len = file.len()?;
    let Some(at) = len.checked_sub(FOOTER_LEN) else { return Ok(None) };
    let mut footer = [0; FOOTER_LEN as usize];
    file.read_exact_at(&mut footer, at)?;
    let [b0, b1, b2, b3, length @ .., c0, c1, c2, c3] = footer;
    let (blocks, length) = (u64::from(u32::from_le_bytes([b0, b1, b2, b3])), u64::from_le_bytes(length));
    let begin = at.checked_sub(blocks * size_of::<u64>() as u64);
    let fits = length <= FILE_BYTES_MAX && blocks == length.div_ceil(BLOCK_BYTES as u64);
    let Some(begin) = begin.filter(|_| fits) else { return Ok(None) };
    let mut bytes = vec![0; (len - begin) as usize - size_of::<u32>()];
    file.read_exact_at(&mut bytes, begin)?;
    if crc32fast::hash(&bytes) != u32::from_le_bytes([c0, c1, c2, c3]) {
        return Ok(None);
    }
    let ends = bytes.as_chunks().0.iter().take(blocks as usize);
    let ends: Vec<u64> = ends.copied().map(u64::from_le_bytes).collect();
    // The checksum matches, so only another program can have written ends that do not grow.
    Ok(ends
        .is_sorted()
        .then_some((length, ends))
        .filter(|(_, ends)| ends.last().is_none_or(|end| end + HEAD_LEN == begin)))
}

fn is_compressed() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "a compressed file of a backup is never written")
}

impl FileHandle for Compressed {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if offset >= self.length {
            return Ok(0);
        }
        let block = self.block((offset / BLOCK_BYTES as u64) as usize)?;
        let mut bytes = block.get((offset % BLOCK_BYTES as u64) as usize..).unwrap_or_default();
        io::Read::read(&mut bytes, buffer)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.length)
    }

    fn write_at(&self, _bytes: &[u8], _offset: u64) -> io::Result<usize> {
        Err(is_compressed())
    }

    fn set_len(&self, _len: u64) -> io::Result<()> {
        Err(is_compressed())
    }

    fn allocate(&self, _offset: u64, _len: u64) -> io::Result<()> {
        Err(is_compressed())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compresses these bytes by giving their file a second name; returns the path of that.
    fn compressed(folder: &Path, bytes: &[u8]) -> PathBuf {
        let (from, to) = (folder.join("1.data"), folder.join("2.data"));
        std::fs::write(&from, bytes).unwrap();
        file_system().hard_link(&from, &to).unwrap();
        to
    }

    fn read(path: &Path, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![1; len];
        file_system().open(path, OpenMode::Read)?.read_exact_at(&mut bytes, offset).map(|()| bytes)
    }

    #[test]
    fn compressed_files_have_their_original_bytes_and_damaged_blocks_are_zeros() {
        let folder = tempfile::tempdir().unwrap();
        let bytes: Vec<u8> = (0..300_000_u32).flat_map(|number| (number / 7).to_le_bytes()).collect();
        let path = compressed(folder.path(), &bytes);
        let len = std::fs::metadata(&path).unwrap().len();
        assert!(len < bytes.len() as u64 / 2, "{len}");
        assert_eq!(file_system().open(&path, OpenMode::Read).unwrap().len().unwrap(), bytes.len() as u64);
        for (offset, len) in [(0, bytes.len()), (BLOCK_BYTES - 3, 7), (bytes.len() - 1, 1), (5, 0)] {
            assert_eq!(read(&path, offset as u64, len).unwrap(), bytes[offset..offset + len]);
        }
        assert!(read(&path, bytes.len() as u64, 1).is_err());
        assert!(file_system().open(&path, OpenMode::ReadWrite).is_err());

        let whole = std::fs::read(&path).unwrap();
        let mut damaged = whole.clone();
        // The first tokens of a block: they state more literals than the block has.
        damaged[MAGIC.len() + HEAD_LEN as usize..][..1000].fill(0xff);
        std::fs::write(&path, &damaged).unwrap();
        assert_eq!(read(&path, 0, BLOCK_BYTES).unwrap(), vec![0; BLOCK_BYTES]);
        assert_eq!(read(&path, BLOCK_BYTES as u64, 9).unwrap(), bytes[BLOCK_BYTES..][..9]);
        let mut damaged = whole.clone();
        let (_, ends) = read_footer(&*RealFileSystem.open(&path, OpenMode::Read).unwrap()).unwrap().unwrap();
        damaged[ends[1] as usize - 100] ^= 1;
        std::fs::write(&path, &damaged).unwrap();
        let expected = [&bytes[..BLOCK_BYTES], &[0; BLOCK_BYTES], &bytes[2 * BLOCK_BYTES..]].concat();
        assert!(read(&path, 0, bytes.len()).unwrap() == expected);
        // Cut at its end, within a block and within the magic; or with a damaged end.
        std::fs::write(&path, &whole[..whole.len() - 1]).unwrap();
        assert_eq!(read(&path, 0, bytes.len()).unwrap(), bytes);
        std::fs::write(&path, &whole[..whole.len() / 2]).unwrap();
        let left = file_system().open(&path, OpenMode::Read).unwrap().len().unwrap() as usize;
        assert!(left > bytes.len() / 4 && left < bytes.len() && left.is_multiple_of(BLOCK_BYTES), "{left}");
        assert_eq!(read(&path, 0, left).unwrap(), bytes[..left]);
        std::fs::write(&path, &whole[..MAGIC.len()]).unwrap();
        assert_eq!(file_system().open(&path, OpenMode::Read).unwrap().len().unwrap(), 0);
        let mut damaged = whole;
        *damaged.last_mut().unwrap() ^= 1;
        std::fs::write(&path, &damaged).unwrap();
        assert_eq!(read(&path, 0, bytes.len()).unwrap(), bytes);
    }

    #[test]
    fn files_that_do_not_shrink_and_files_of_other_kinds_stay_as_they_are() {
        let folder = tempfile::tempdir().unwrap();
        let mut noise = [0; 1000];
        rand::fill(&mut noise);
        for bytes in [&noise[..], b"", b"short"] {
            let path = compressed(folder.path(), bytes);
            assert_eq!(std::fs::read(&path).unwrap(), bytes);
            assert_eq!(read(&path, 0, bytes.len()).unwrap(), bytes);
            std::fs::remove_file(path).unwrap();
        }
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}

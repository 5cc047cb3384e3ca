//! Checksums of whole files. They show that a backup is as it was at its check, at the cost of one reading of
//! each file, however many backups share it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Bytes that are read at a time.
const STEP_BYTES: usize = 256 << 10;

/// The checksums of the files that were read, by device and inode. Valid while no file is created.
#[derive(Default)]
pub(super) struct Sums(BTreeMap<(u64, u64), u32>);

impl Sums {
    /// Returns the CRC-32 of these files of a folder, by name.
    pub(super) fn of(&mut self, folder: &Path, names: &[String]) -> io::Result<BTreeMap<String, u32>> {
        names.iter().map(|name| Ok((name.clone(), self.of_file(&folder.join(name))?))).collect()
    }

    fn of_file(&mut self, path: &Path) -> io::Result<u32> {
        let file = File::open(path)?;
        let found = file.metadata()?;
        let inode = (found.dev(), found.ino());
        if let Some(sum) = self.0.get(&inode) {
            return Ok(*sum);
        }
        let (mut reader, mut sum) = (BufReader::with_capacity(STEP_BYTES, file), crc32fast::Hasher::new());
        loop {
            let bytes = reader.fill_buf()?;
            if bytes.is_empty() {
                return Ok(*self.0.entry(inode).or_insert(sum.finalize()));
            }
            sum.update(bytes);
            let len = bytes.len();
            reader.consume(len);
        }
    }
}

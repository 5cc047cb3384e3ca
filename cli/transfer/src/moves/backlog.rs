//! The names of the keys that the spare database must still get. Those that exceed the memory wait in files.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};

use caskade_engine::spaces::Database;

use crate::follow::changes::Changes;

#[derive(Default)]
pub(super) struct Backlog {
    pub(super) changes: Changes,
    /// Each has as many names as the memory takes, each after its length.
    files: Vec<File>,
}

impl Backlog {
    pub(super) fn note(&mut self, spare: Database, name: &[u8]) -> io::Result<()> {
        if self.changes.is_large(1) {
            let mut file = BufWriter::new(tempfile::tempfile()?);
            for name in self.changes.keys.values().chain(self.changes.repairs.values()).flatten() {
                file.write_all(&(name.len() as u32).to_le_bytes())?;
                file.write_all(name)?;
            }
            self.files.push(file.into_inner()?);
            self.changes = Changes::default();
        }
        self.changes.note(spare, name);
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.files.is_empty()
    }

    /// Takes the names of one file into the memory, once its names are pushed.
    pub(super) fn refill(&mut self, spare: Database) -> io::Result<()> {
        let Some(mut file) = self.files.pop().map(BufReader::new) else { return Ok(()) };
        file.rewind()?;
        while !file.fill_buf()?.is_empty() {
            let mut len = [0; 4];
            file.read_exact(&mut len)?;
            let mut name = vec![0; u32::from_le_bytes(len) as usize];
            file.read_exact(&mut name)?;
            self.changes.note(spare, &name);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_names_than_the_memory_takes_all_return_and_never_stand_for_the_whole_database() {
        let mut backlog = Backlog::default();
        for number in 0..2_400_u16 {
            backlog.note(9, &number.to_le_bytes().repeat(30_000)).unwrap();
        }
        let mut numbers = Vec::new();
        while !backlog.is_empty() {
            let pushed = std::mem::take(&mut backlog.changes);
            assert!(pushed.databases.is_empty());
            numbers.extend(pushed.keys[&9].iter().map(|name| u16::from_le_bytes([name[0], name[59_999]])));
            backlog.refill(9).unwrap();
        }
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(0..2_400));
    }
}

//! Writes the parts of an export so that an interruption leaves a cut record, which readers reject.
//!
//! JSON lines, RESP and CSV have no mark at their end: an output that ends between two records looks whole.
//! So every write but the last ends after the first byte of a record.

use std::io::{self, Write};

/// Bytes of a write, unless a record is longer: a pipe takes so many wholly or not at all (`PIPE_BUF`).
const WRITE_BYTES: usize = 4096;

pub(super) struct Sink<W> {
    out: W,
    buffer: Vec<u8>,
}

impl<W: Write> Sink<W> {
    /// Creates a sink for a writer without a buffer of its own.
    pub(super) fn new(out: W) -> Self {
        Self { out, buffer: Vec::with_capacity(WRITE_BYTES) }
    }

    /// Adds a record, or another part that is only valid as a whole.
    pub(super) fn add(&mut self, part: &[u8]) -> io::Result<()> {
        let Some((first, rest)) = part.split_first() else { return Ok(()) };
        self.buffer.push(*first);
        if self.buffer.len() + rest.len() >= WRITE_BYTES {
            self.out.write_all(&self.buffer)?;
            self.buffer.clear();
        }
        self.buffer.extend_from_slice(rest);
        Ok(())
    }

    /// Writes the rest, and returns the writer.
    pub(super) fn finish(mut self) -> io::Result<W> {
        self.out.write_all(&self.buffer)?;
        Ok(self.out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_write_but_the_last_ends_between_two_records() {
        let (mut sink, mut all) = (Sink::new(Vec::new()), Vec::new());
        for len in (0..6000).step_by(7) {
            let record = [b"{", &vec![b'x'; len][..], b"}\n"].concat();
            sink.add(&record).unwrap();
            all.extend(record);
            assert!(sink.out.is_empty() || sink.out.ends_with(b"\n{"), "{len}");
        }
        assert_eq!(sink.finish().unwrap(), all);
    }
}

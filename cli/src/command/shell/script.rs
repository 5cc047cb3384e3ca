//! The lines of a pipe or file, however it was saved. Each line is returned as soon as it has arrived.

use std::io::{self, BufRead, Cursor, Read as _};

use caskade_api::saved;

/// Maximum length of a line, and of a text that must be read as a whole: four times the largest value.
const BYTES_MAX: u64 = (256 << 20) + (1 << 20);
const UTF8_MARK: &[u8] = "\u{feff}".as_bytes();

/// A source of lines.
pub(super) struct Script(Box<dyn BufRead>);

impl Script {
    /// Waits for the first line, which shows the encoding. Blocks.
    pub(super) fn open(mut input: impl BufRead + 'static) -> io::Result<Self> {
        let mut begin = Vec::new();
        input.by_ref().take(BYTES_MAX).read_until(b'\n', &mut begin)?;
        let is_utf16 = saved::is_marked(&begin) && !begin.starts_with(UTF8_MARK);
        if begin.ends_with(b"\n") && !is_utf16 {
            return Ok(Self(Box::new(Cursor::new(begin).chain(input))));
        }
        input.take(BYTES_MAX - begin.len() as u64).read_to_end(&mut begin)?;
        Ok(Self(Box::new(Cursor::new(saved::decode(bounded(begin)?)?))))
    }

    /// Returns the next line with its end; `None` after the last. Blocks.
    pub(super) fn line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        self.0.by_ref().take(BYTES_MAX).read_until(b'\n', &mut line)?;
        let mut line = bounded(line)?;
        if line.starts_with(UTF8_MARK) {
            line.drain(..UTF8_MARK.len());
        }
        Ok(Some(line).filter(|line| !line.is_empty()))
    }
}

fn bounded(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    if bytes.len() as u64 >= BYTES_MAX {
        return Err(io::Error::other(format!("a line, or a text in UTF-16, has {} MiB", BYTES_MAX >> 20)));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_way_to_save_a_text_gives_the_same_lines() {
        for text in ["a ü\nb\n", "a ü\r\nb", "\u{feff}a ü\r\n\u{feff}b\r\n", "a ü\rb\r"] {
            let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.as_bytes().to_vec(), little, big] {
                let mut script = Script::open(Cursor::new(bytes)).unwrap();
                let lines = std::iter::from_fn(|| script.line().unwrap());
                let lines: Vec<_> = lines.map(|line| line.trim_ascii_end().to_vec()).collect();
                assert_eq!(lines, ["a ü".as_bytes(), b"b"], "{text:?}");
            }
        }
    }
}

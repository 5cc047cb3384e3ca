//! The lines of a pipe or file. Each line is returned as soon as it has arrived.

use std::io::{self, BufRead, BufReader, Read};

use caskade_api::saved;

/// Maximum length of a line: four times the largest value.
const BYTES_MAX: u64 = (256 << 20) + (1 << 20);

/// A source of lines.
pub(super) struct Script(Box<dyn BufRead>);

impl Script {
    pub(super) fn new(input: impl Read + 'static) -> Self {
        Self(Box::new(BufReader::new(saved::reader(input))))
    }

    /// Returns the next line with its end; `None` after the last. Blocks.
    pub(super) fn line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        self.0.by_ref().take(BYTES_MAX).read_until(b'\n', &mut line)?;
        if line.len() as u64 >= BYTES_MAX {
            return Err(io::Error::other(format!("it has {} MiB", BYTES_MAX >> 20)));
        }
        saved::check_line_ends(&line)?;
        Ok(Some(line).filter(|line| !line.is_empty()))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    #[test]
    fn every_way_to_save_a_text_gives_the_same_lines() {
        for text in ["a ü\nb\n", "a ü\r\nb"] {
            let marked = format!("\u{feff}{text}");
            let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.into(), marked.into_bytes(), little, big] {
                let mut script = Script::new(Cursor::new(bytes));
                let lines = std::iter::from_fn(|| script.line().unwrap());
                let lines: Vec<_> = lines.map(|line| line.trim_ascii_end().to_vec()).collect();
                assert_eq!(lines, ["a ü".as_bytes(), b"b"], "{text:?}");
            }
        }
    }

    #[test]
    fn lines_that_end_with_cr_are_not_run_as_one_command() {
        assert!(Script::new(Cursor::new("DEL a\rGET b\r")).line().is_err());
    }
}

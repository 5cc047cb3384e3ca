//! The words of a line, quoted as in redis-cli.
//!
//! Rejects a quote that is not closed, or that is closed in the middle of a word.

use caskade_commands::arguments::inline;
use redis::Cmd;

/// A command and its arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Words(pub(super) Vec<Vec<u8>>);

impl Words {
    /// Splits a line as a node splits an inline command.
    pub(super) fn of(line: &[u8]) -> Result<Self, &'static str> {
        inline::words(line).map(Self)
    }

    /// Returns a word in lower case, to compare it with names; empty if the line is shorter.
    pub(super) fn name(&self, place: usize) -> String {
        self.text(place).to_ascii_lowercase()
    }

    /// Returns a word as text; empty if the line is shorter.
    pub(super) fn text(&self, place: usize) -> String {
        self.0.get(place).map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default()
    }

    pub(super) fn command(&self) -> Cmd {
        let mut command = Cmd::new();
        for word in &self.0 {
            command.arg(word.as_slice());
        }
        command
    }
}

/// Returns bytes in double quotes, in ASCII, so that [`Words::of`] reads the same bytes from them.
pub(super) fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for byte in bytes {
        match byte {
            7 => text.push_str("\\a"),
            8 => text.push_str("\\b"),
            b'\'' => text.push('\''),
            _ => text.extend(byte.escape_ascii().map(char::from)),
        }
    }
    text + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_survives_quoting() {
        let all: Vec<u8> = (0..=255).collect();
        let line = format!(" SET\t{} ''\r\n", quoted(&all));
        assert_eq!(Words::of(line.as_bytes()), Ok(Words(vec![b"SET".to_vec(), all, Vec::new()])));
    }

    #[test]
    fn quotes_must_be_closed_at_the_end_of_a_word() {
        for line in [r#"a "b"#, "it's", r#""a"b"#, r#""a\""#, r#""a\"#] {
            assert!(Words::of(line.as_bytes()).is_err(), "{line}");
        }
    }
}

//! The words of a line, quoted as in redis-cli.
//!
//! Rejects a quote that is not closed, or that is closed in the middle of a word.

use redis::Cmd;

/// A command and its arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Words(pub(super) Vec<Vec<u8>>);

impl Words {
    /// Splits a line at blanks. In double quotes, `\n`, `\r`, `\t`, `\b`, `\a` and `\xNN` are bytes, and a
    /// backslash keeps any other character. In single quotes, only `\'` is special.
    pub(super) fn of(line: &[u8]) -> Result<Self, &'static str> {
        let (mut words, mut rest) = (Vec::new(), line.trim_ascii_start());
        while !rest.is_empty() {
            let is_plain = |byte: &&u8| !b" \t\r\n\"'".contains(byte);
            let (plain, after) = rest.split_at(rest.iter().take_while(is_plain).count());
            let mut word = plain.to_vec();
            rest = match after {
                [quote @ (b'"' | b'\''), inside @ ..] => unquote(*quote, inside, &mut word)?,
                _ => after,
            }
            .trim_ascii_start();
            words.push(word);
        }
        Ok(Self(words))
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

/// Appends the bytes up to the closing quote to `word`, and returns what follows that quote.
fn unquote<'a>(quote: u8, mut rest: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], &'static str> {
    let mut decoded = [0];
    loop {
        let byte;
        (byte, rest) = match (quote, rest) {
            (_, []) => return Err("a quote is not closed"),
            (b'"', [b'\\', b'x', high, low, after @ ..])
                if hex::decode_to_slice([*high, *low], &mut decoded).is_ok() =>
            {
                (decoded[0], after)
            }
            (b'"', [b'\\', letter, after @ ..]) => (escaped(*letter), after),
            (b'\'', [b'\\', b'\'', after @ ..]) => (b'\'', after),
            (_, [byte, after @ ..]) if *byte != quote => (*byte, after),
            (_, [_, after @ ..]) if after.first().is_none_or(u8::is_ascii_whitespace) => return Ok(after),
            _ => return Err("a blank must follow a closing quote"),
        };
        word.push(byte);
    }
}

fn escaped(letter: u8) -> u8 {
    match letter {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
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

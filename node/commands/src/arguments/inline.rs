//! Splits a line into arguments, for inline commands and for the shell of `caskctl`: blanks separate them,
//! quotes group, backslashes escape (Redis's `sdssplitargs`).
//!
//! In double quotes, `\n`, `\r`, `\t`, `\b`, `\a` and `\xNN` are bytes, and a backslash keeps any other
//! character. In single quotes, only `\'` is special. A resolved argument is never longer than its text, so
//! escapes are resolved in place. Rejects a quote that is not closed, or that is closed within a word.

use std::ops::Range;

const NOT_CLOSED: &str = "a quote is not closed";

/// Splits `line`, and passes the place of each resolved argument in it to `found`.
///
/// # Errors
/// A quote is misplaced; the text states how. The line may have changed.
pub fn split(line: &mut [u8], mut found: impl FnMut(Range<usize>)) -> Result<(), &'static str> {
    let mut cursor = Cursor { line, read: 0, write: 0 };
    loop {
        while cursor.peek().is_some_and(is_blank) {
            cursor.read += 1;
        }
        if cursor.peek().is_none() {
            return Ok(());
        }
        cursor.write = cursor.read;
        let start = cursor.read;
        cursor.argument()?;
        found(start..cursor.write);
    }
}

/// Returns the arguments of a line.
///
/// # Errors
/// Those of [`split`].
pub fn words(line: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
    let mut line = line.to_vec();
    let mut places = Vec::new();
    split(&mut line, |place| places.push(place))?;
    Ok(places.into_iter().map(|place| line.get(place).unwrap_or_default().to_vec()).collect())
}

/// Returns the number of bytes before the first zero byte, at which a line ends for a server.
pub fn text_len(line: &[u8]) -> usize {
    line.iter().position(|byte| *byte == 0).unwrap_or(line.len())
}

/// Returns whether a byte is a blank, as C's `isspace` does.
fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

struct Cursor<'a> {
    line: &'a mut [u8],
    read: usize,
    write: usize,
}

impl Cursor<'_> {
    fn peek(&self) -> Option<u8> {
        self.line.get(self.read).copied()
    }

    fn take(&mut self) -> Option<u8> {
        let byte = self.peek()?;
        self.read += 1;
        Some(byte)
    }

    fn put(&mut self, byte: u8) {
        // `write` never overtakes `read`.
        if let Some(place) = self.line.get_mut(self.write) {
            *place = byte;
        }
        self.write += 1;
    }

    /// Reads one argument.
    fn argument(&mut self) -> Result<(), &'static str> {
        loop {
            match self.peek() {
                // As in Redis, a vertical tab or form feed within a word belongs to it.
                None | Some(b' ' | b'\t' | b'\r' | b'\n') => return Ok(()),
                Some(quote @ (b'"' | b'\'')) => {
                    self.read += 1;
                    self.quoted(quote).ok_or(NOT_CLOSED)?;
                    let has_ended = self.peek().is_none_or(is_blank);
                    return has_ended.then_some(()).ok_or("a blank must follow a closing quote");
                }
                Some(byte) => {
                    self.read += 1;
                    self.put(byte);
                }
            }
        }
    }

    fn quoted(&mut self, quote: u8) -> Option<()> {
        loop {
            match self.take()? {
                byte if byte == quote => return Some(()),
                b'\\' if quote == b'"' => {
                    let byte = self.escape()?;
                    self.put(byte);
                }
                b'\\' if self.peek() == Some(b'\'') => {
                    self.read += 1;
                    self.put(b'\'');
                }
                byte => self.put(byte),
            }
        }
    }

    fn escape(&mut self) -> Option<u8> {
        if let Some(&[b'x', high, low]) = self.line.get(self.read..self.read + 3)
            && let (Some(high), Some(low)) = (hex(high), hex(low))
        {
            self.read += 3;
            return Some(high << 4 | low);
        }
        Some(match self.take()? {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'b' => 0x08,
            b'a' => 0x07,
            byte => byte,
        })
    }
}

fn hex(byte: u8) -> Option<u8> {
    char::from(byte).to_digit(16).map(|digit| digit as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Option<Vec<String>> {
        let words = words(line.as_bytes()).ok()?;
        Some(words.iter().map(|word| String::from_utf8_lossy(word).into()).collect())
    }

    #[test]
    fn blanks_separate_and_quotes_join() {
        assert_eq!(args("  set a  b \r").unwrap(), ["set", "a", "b"]);
        assert_eq!(args(r#"set "a b" 'c "d'"#).unwrap(), ["set", "a b", "c \"d"]);
        assert_eq!(args("set a \"\"").unwrap(), ["set", "a", ""]);
        assert!(args("").unwrap().is_empty());
    }

    #[test]
    fn escapes_are_those_of_redis() {
        assert_eq!(args(r#"echo "\x41\n\t\\\"\q""#).unwrap(), ["echo", "A\n\t\\\"q"]);
        assert_eq!(args(r#"echo "\xZZ" 'it\'s' '\n'"#).unwrap(), ["echo", "xZZ", "it's", "\\n"]);
        assert_eq!(args(r#"a"b" c"#).unwrap(), ["ab", "c"]);
    }

    #[test]
    fn control_characters_within_a_word_belong_to_it() {
        assert_eq!(args("a\0b '\0' \x0cc\x0bd\x0c").unwrap(), ["a\0b", "\0", "c\x0bd\x0c"]);
    }

    #[test]
    fn unbalanced_quotes_are_rejected() {
        for line in ["set \"a", "set 'a", "set \"a\"b", "set 'a'b", "set \"a\\"] {
            assert_eq!(args(line), None, "{line}");
        }
    }
}

//! Text files as editors and shells save them: with a byte order mark, in UTF-16, with other line ends.
//!
//! Invariant: a file in UTF-8 without marks, whose lines end with LF or CRLF, is unchanged. Its reader
//! accepts both ends, and empty lines. Rejects UTF-16 that is cut or damaged.

use std::io::{self, ErrorKind};

/// The byte order mark of UTF-8.
const MARK: &[u8] = b"\xef\xbb\xbf";

/// Returns whether a file that begins with these bytes has a byte order mark, or is in UTF-16.
pub fn is_marked(begin: &[u8]) -> bool {
    begin.starts_with(MARK) || utf16_unit(begin).is_some()
}

/// Returns the content of a file in UTF-8, without byte order marks. Bytes that are not UTF-8 stay.
///
/// # Errors
/// The file begins like UTF-16, and is not.
pub fn decode(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    let mut bytes = match utf16_unit(&bytes) {
        Some(unit) => from_utf16(&bytes, unit)?.into_bytes(),
        None => bytes,
    };
    // Otherwise a comment in the first line would hide all other lines.
    if !bytes.contains(&b'\n') {
        bytes.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
    }
    // Files that were joined by `cat` have marks at the beginning of later lines, too.
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    Ok(lines.map(|line| line.strip_prefix(MARK).unwrap_or(line)).collect::<Vec<_>>().concat())
}

/// Returns the content of a file as [`decode`] does, as text.
///
/// # Errors
/// The file is neither UTF-8 nor UTF-16.
pub fn decode_text(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(decode(bytes)?).map_err(|error| {
        let valid = error.as_bytes().iter().take(error.utf8_error().valid_up_to());
        let line = 1 + valid.filter(|byte| **byte == b'\n').count();
        io::Error::new(ErrorKind::InvalidData, format!("line {line} is not UTF-8; save the file as UTF-8"))
    })
}

/// Returns the function that reads a unit of this file; `None`: it is not UTF-16. Without a mark, the zero
/// byte of a first letter of ASCII shows the byte order.
fn utf16_unit(begin: &[u8]) -> Option<fn([u8; 2]) -> u16> {
    match begin {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok().filter(|_| rest.is_empty()).ok_or_else(|| {
        io::Error::new(ErrorKind::InvalidData, "it begins like UTF-16, and is not; save the file as UTF-8")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# Zürich 🦀\nuser a\n";

    #[test]
    fn every_encoding_gives_the_same_text() {
        for text in [TEXT.to_owned(), format!("\u{feff}{TEXT}"), TEXT.replace('\n', "\r")] {
            let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.into_bytes(), little, big] {
                assert_eq!(decode_text(bytes).unwrap(), TEXT);
            }
        }
        assert_eq!(decode_text("\u{feff}a\n\u{feff}b".into()).unwrap(), "a\nb");
    }

    #[test]
    fn other_bytes_stay_and_damaged_text_is_rejected() {
        for bytes in [&b""[..], b"a", b"user a ~\xff\xfe\r\n\r\n", b"a\xef\xbb\xbf"] {
            assert_eq!(decode(bytes.to_vec()).unwrap(), bytes);
        }
        assert!(decode(b"\xff\xfea\0b".to_vec()).is_err() && decode(b"\xff\xfe\0\xd8".to_vec()).is_err());
        assert!(decode_text(b"a\nZ\xfcrich".to_vec()).unwrap_err().to_string().contains("line 2"));
    }
}

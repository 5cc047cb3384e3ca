//! Text files as editors and shells save them. A byte order mark selects UTF-8 or UTF-16, and is left out.
//!
//! Invariant: all bytes of a file without a mark are passed on. Its reader accepts LF and CRLF, and empty
//! lines. A damaged letter of UTF-16 becomes U+FFFD. Rejects a file whose lines end with CR alone.

use std::io::{self, ErrorKind, Read};

use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};

/// The content of a file, in UTF-8 if it was in UTF-16.
pub type Reader<R> = DecodeReaderBytes<R, Vec<u8>>;

/// Returns the content of a file or a pipe, as it arrives.
pub fn reader<R: Read>(input: R) -> Reader<R> {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input)
}

/// Returns whether a file that begins with these bytes has a byte order mark.
pub fn is_marked(begin: &[u8]) -> bool {
    matches!(begin, [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

/// Returns all that [`reader`] does.
///
/// # Errors
/// Those of [`check_line_ends`].
pub fn decode(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    reader(bytes.as_slice()).read_to_end(&mut text)?;
    check_line_ends(&text)?;
    Ok(text)
}

/// Returns the content of a file as [`decode`] does, as text.
///
/// # Errors
/// Those of [`decode`], or the content is not UTF-8.
pub fn decode_text(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(decode(bytes)?).map_err(|error| {
        let valid = error.as_bytes().iter().take(error.utf8_error().valid_up_to());
        let line = 1 + valid.filter(|byte| **byte == b'\n').count();
        io::Error::new(ErrorKind::InvalidData, format!("line {line} is not UTF-8; save the file as UTF-8"))
    })
}

/// Checks that a text is not mistaken for one line. A comment at its begin would hide all the rest, and an
/// ACL file without users opens the node to everybody.
///
/// # Errors
/// Its lines end with CR alone.
pub fn check_line_ends(text: &[u8]) -> io::Result<()> {
    if !text.contains(&b'\n') && text.trim_ascii_end().contains(&b'\r') {
        return Err(io::Error::new(ErrorKind::InvalidData, "its lines end with CR; save it with LF or CRLF"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# Zürich 🦀\r\nuser a\n";

    #[test]
    fn every_encoding_with_a_mark_gives_the_same_text() {
        for text in [TEXT, ""] {
            let marked = format!("\u{feff}{text}");
            let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.into(), marked.into_bytes(), little, big] {
                assert_eq!(decode_text(bytes).unwrap(), text);
            }
        }
    }

    #[test]
    fn other_bytes_stay_and_damaged_text_is_rejected() {
        for bytes in [&b""[..], b"a", b"a\r", b"a\0b\0", b"user a ~\xff\xfe\r\n\r\n", b"a\xef\xbb\xbf"] {
            assert_eq!(decode(bytes.to_vec()).unwrap(), bytes);
        }
        for bytes in [&b"a\nZ\xfcrich"[..], b"\xef\xbb\xbfa\nZ\xfcrich"] {
            assert!(decode_text(bytes.to_vec()).unwrap_err().to_string().contains("line 2"));
        }
        assert!(decode(b"# Users\ruser a\r".to_vec()).unwrap_err().to_string().contains("LF or CRLF"));
    }
}

//! Text of users as it is shown to people: on terminals and in logs.
//!
//! Invariant: a result has no character that controls a terminal, breaks a line or changes the direction of
//! writing, except those that its function names. Compact JSON stays JSON of the same meaning, because only
//! characters that JSON has escaped already get a form that JSON lacks.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Returns whether a character controls a terminal (C0, DEL, C1), breaks a line, or changes the direction of
/// writing.
pub fn is_unprintable(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}')
        || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns the bytes as one line. Unprintable characters and bytes that are not UTF-8 become `\n`, `\x1b`,
/// `\u202e`, `\xff` and the like.
pub fn line<T: AsRef<[u8]> + ?Sized>(text: &T) -> Cow<'_, str> {
    escaped(text.as_ref(), |letter, _| is_unprintable(letter))
}

/// Returns the bytes as [`line()`] does, but keeps tabs and line ends (LF, CRLF).
pub fn lines<T: AsRef<[u8]> + ?Sized>(text: &T) -> Cow<'_, str> {
    escaped(text.as_ref(), |letter, rest| match letter {
        '\t' | '\n' => false,
        '\r' => !rest.starts_with("\r\n"),
        _ => is_unprintable(letter),
    })
}

/// Returns the bytes as [`line()`] does, in quotes. Quotes and backslashes are escaped too, so that different
/// bytes never look alike.
pub fn quoted(text: &[u8]) -> String {
    format!("\"{}\"", escaped(text, |letter, _| is_unprintable(letter) || matches!(letter, '"' | '\\')))
}

/// Escapes the characters that `is_escaped` selects; it also gets the text from that character on.
fn escaped(bytes: &[u8], is_escaped: impl Fn(char, &str) -> bool) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.char_indices().any(|(at, letter)| is_escaped(letter, &text[at..]))
    {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for (at, letter) in chunk.valid().char_indices() {
            match u8::try_from(letter) {
                _ if !is_escaped(letter, &chunk.valid()[at..]) => shown.push(letter),
                Ok(byte @ ..0x7f) => shown.extend(byte.escape_ascii().map(char::from)),
                _ => drop(write!(shown, "\\u{:04x}", u32::from(letter))),
            }
        }
        shown.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    Cow::Owned(shown)
}

/// Returns the text with `***` for the login of each URL in it.
pub fn without_logins(text: &str) -> String {
    let word = |word: &str| {
        let (scheme, rest) = word.split_once("://")?;
        let (login, place) = rest.rsplit_once('@')?;
        // Without a password, a slash before the `@` means that it belongs to the path.
        (login.contains(':') || !login.contains('/')).then(|| format!("{scheme}://***@{place}"))
    };
    // The end of such a parameter is unknown, because a password may contain an unescaped `&`.
    let without_parameter = |part: &str| match part.split_once("password=") {
        Some((url, rest)) if url.contains("://") => {
            format!("{url}password=***{}", rest.trim_start_matches(|letter: char| !letter.is_whitespace()))
        }
        _ => part.to_owned(),
    };
    text.split_inclusive(char::is_whitespace)
        .map(without_parameter)
        .map(|part| word(&part).unwrap_or(part))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_unprintable_character_is_left_and_json_stays_json() {
        let all: String = ('\0'..'\u{2100}').chain(['\\', '\u{9b}', '🦀']).collect();
        assert!(!line(&all).contains(is_unprintable) && !quoted(all.as_bytes()).contains(is_unprintable));
        assert_eq!(lines(&all).chars().filter(|letter| is_unprintable(*letter)).collect::<String>(), "\t\n");
        assert_eq!(line("[\"\\n\x7f\u{9b}\"]"), r#"["\n\u007f\u009b"]"#);
    }

    #[test]
    fn ordinary_text_stays_and_the_rest_has_familiar_escapes() {
        assert_eq!(line("größe 東京 \"a\\b\""), "größe 東京 \"a\\b\"");
        assert_eq!(line(b"a\n\x1b[2J\xff\xe2\x80\xae"), r"a\n\x1b[2J\xff\u202e");
        assert_eq!(lines("a\r\nb\rc\n"), "a\r\nb\\rc\n");
        assert_eq!((quoted(b"a\n"), quoted(b"a\\n\"")), (r#""a\n""#.to_owned(), r#""a\\n\"""#.to_owned()));
    }

    #[test]
    fn logins_of_urls_are_left_out() {
        assert_eq!(without_logins("a://u:p@h/n?x_password=p@&q now"), "a://***@h/n?x_password=*** now");
        assert_eq!(without_logins("at 'redis://u:p@/s@db:1/5' now"), "at 'redis://***@db:1/5' now");
        for text in ["user:ann@example.com", "s3://bucket/ann@example.com", "redis://db:1 a@b"] {
            assert_eq!(without_logins(text), text);
        }
    }
}

//! Lua's string patterns: `string.find`, `match`, `gmatch` and `gsub`, as in Lua 5.1.
//!
//! Lua's own functions cannot be interrupted, and some patterns take longer than the universe exists. This
//! matcher counts its steps and ends with the run.

use std::ops::Range;

/// Captures of one pattern, as in Lua.
// docs/limits.md#lua: Captures of a Lua pattern | error
const CAPTURES_MAX: usize = 32;
/// Nested calls of the matcher.
// docs/limits.md#lua: Nested parts of a Lua pattern | error
const DEPTH_MAX: usize = 200;
/// Steps between two checks of the time.
const CHECK_STEPS: u64 = 1 << 16;

/// Reason why a search ended without a result.
pub(super) type Problem = String;

/// A captured part of the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capture {
    /// The part between these positions.
    Part(usize, usize),
    /// A position (`()`).
    Position(usize),
    /// The part from this position on; its end has not been reached.
    Open(usize),
}

/// The matching part of a text, and its captures.
pub(super) type Match = (Range<usize>, Vec<Capture>);

/// A search in one text with one pattern.
pub(super) struct Search<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<Capture>,
    depth: usize,
    steps: u64,
    /// Returns why the run has to end, if it has to.
    ended: &'a dyn Fn() -> Option<&'static str>,
}

impl<'a> Search<'a> {
    pub(super) fn new(
        text: &'a [u8],
        pattern: &'a [u8],
        ended: &'a dyn Fn() -> Option<&'static str>,
    ) -> Self {
        Self { text, pattern, captures: Vec::new(), depth: 0, steps: 0, ended }
    }

    /// Returns the first match from a position on, and its captures.
    pub(super) fn first(&mut self, from: usize) -> Result<Option<Match>, Problem> {
        let is_anchored = self.pattern.first() == Some(&b'^');
        let last = if is_anchored { from } else { self.text.len() };
        for start in from..=last {
            if let Some(end) = self.at(start, usize::from(is_anchored))? {
                return Ok(Some((start..end, std::mem::take(&mut self.captures))));
            }
        }
        Ok(None)
    }

    /// Returns the end of a match that begins at a position.
    fn at(&mut self, start: usize, pattern_from: usize) -> Result<Option<usize>, Problem> {
        self.captures.clear();
        self.rest(start, pattern_from)
    }

    fn step(&mut self) -> Result<(), Problem> {
        self.steps += 1;
        if self.steps.is_multiple_of(CHECK_STEPS)
            && let Some(why) = (self.ended)()
        {
            return Err(why.to_owned());
        }
        Ok(())
    }

    /// Matches the pattern from `p` on at the position `s`, one call deeper.
    fn rest(&mut self, s: usize, p: usize) -> Result<Option<usize>, Problem> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err("pattern too complex".to_owned());
        }
        let found = self.items(s, p);
        self.depth -= 1;
        found
    }

    fn items(&mut self, mut s: usize, mut p: usize) -> Result<Option<usize>, Problem> {
        loop {
            self.step()?;
            let next = self.pattern.get(p + 1).copied();
            match self.pattern.get(p) {
                None => return Ok(Some(s)),
                Some(b'(') if next == Some(b')') => return self.capture(Capture::Position(s), s, p + 2),
                Some(b'(') => return self.capture(Capture::Open(s), s, p + 1),
                Some(b')') => return self.close(s, p + 1),
                Some(b'$') if next.is_none() => return Ok((s == self.text.len()).then_some(s)),
                Some(b'%') if next == Some(b'b') => match self.balanced(s, p + 2)? {
                    Some(end) => (s, p) = (end, p + 4),
                    None => return Ok(None),
                },
                Some(b'%') if next == Some(b'f') => match self.frontier(s, p + 2)? {
                    Some(after) => p = after,
                    None => return Ok(None),
                },
                Some(b'%') if next.is_some_and(|byte| byte.is_ascii_digit()) => {
                    match self.repeated(s, next.unwrap_or_default())? {
                        Some(end) => (s, p) = (end, p + 2),
                        None => return Ok(None),
                    }
                }
                Some(_) => {
                    let end = self.item_end(p)?;
                    let fits = self.fits(s, p, end);
                    match self.pattern.get(end) {
                        Some(b'?') => {
                            if fits && let Some(found) = self.rest(s + 1, end + 1)? {
                                return Ok(Some(found));
                            }
                            p = end + 1;
                        }
                        Some(b'*') => return self.most(s, p, end),
                        Some(b'+') => return if fits { self.most(s + 1, p, end) } else { Ok(None) },
                        Some(b'-') => return self.least(s, p, end),
                        _ if fits => (s, p) = (s + 1, end),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    /// Returns the end of the item at `p`: a character, a class or a set.
    fn item_end(&self, p: usize) -> Result<usize, Problem> {
        match self.pattern.get(p) {
            Some(b'%') if p + 1 == self.pattern.len() => Err("malformed pattern (ends with '%')".to_owned()),
            Some(b'%') => Ok(p + 2),
            Some(b'[') => {
                let mut at = p + 1 + usize::from(self.pattern.get(p + 1) == Some(&b'^'));
                // The first character belongs to the set, even if it is `]`.
                loop {
                    let missing = || "malformed pattern (missing ']')".to_owned();
                    let byte = self.pattern.get(at).ok_or_else(missing)?;
                    at += if *byte == b'%' { 2 } else { 1 };
                    if self.pattern.get(at).ok_or_else(missing)? == &b']' {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(p + 1),
        }
    }

    /// Returns whether the character at `s` fits the item between `p` and `end`.
    fn fits(&self, s: usize, p: usize, end: usize) -> bool {
        let Some(&byte) = self.text.get(s) else { return false };
        match self.pattern.get(p) {
            Some(b'.') => true,
            Some(b'%') => self.pattern.get(p + 1).is_some_and(|class| is_of(byte, *class)),
            Some(b'[') => self.pattern.get(p + 1..end - 1).is_some_and(|set| is_in(byte, set)),
            other => other == Some(&byte),
        }
    }

    /// Matches the item as often as possible, then the rest.
    fn most(&mut self, s: usize, p: usize, end: usize) -> Result<Option<usize>, Problem> {
        let mut count = 0;
        while self.fits(s + count, p, end) {
            self.step()?;
            count += 1;
        }
        for count in (0..=count).rev() {
            if let Some(found) = self.rest(s + count, end + 1)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Matches the item as rarely as possible, then the rest.
    fn least(&mut self, mut s: usize, p: usize, end: usize) -> Result<Option<usize>, Problem> {
        loop {
            if let Some(found) = self.rest(s, end + 1)? {
                return Ok(Some(found));
            }
            if !self.fits(s, p, end) {
                return Ok(None);
            }
            s += 1;
        }
    }

    /// Begins a capture, and matches the rest.
    fn capture(&mut self, capture: Capture, s: usize, p: usize) -> Result<Option<usize>, Problem> {
        if self.captures.len() >= CAPTURES_MAX {
            return Err("too many captures".to_owned());
        }
        let count = self.captures.len();
        self.captures.push(capture);
        let found = self.rest(s, p)?;
        if found.is_none() {
            self.captures.truncate(count);
        }
        Ok(found)
    }

    /// Ends the capture that was begun last, and matches the rest.
    fn close(&mut self, s: usize, p: usize) -> Result<Option<usize>, Problem> {
        let is_open = |capture: &Capture| matches!(capture, Capture::Open(_));
        let last = self.captures.iter().rposition(is_open).ok_or("invalid pattern capture")?;
        let Some(Capture::Open(start)) = self.captures.get(last).copied() else { return Ok(None) };
        let mut set = |capture| self.captures.get_mut(last).map(|place| *place = capture);
        set(Capture::Part(start, s));
        let found = self.rest(s, p)?;
        if found.is_none()
            && let Some(place) = self.captures.get_mut(last)
        {
            *place = Capture::Open(start);
        }
        Ok(found)
    }

    /// `%1`: the text of an earlier capture.
    fn repeated(&self, s: usize, digit: u8) -> Result<Option<usize>, Problem> {
        let capture = usize::from(digit).checked_sub(usize::from(b'1')).and_then(|i| self.captures.get(i));
        let Some(Capture::Part(start, end)) = capture else { return Err("invalid capture index".to_owned()) };
        let part = self.text.get(*start..*end).unwrap_or_default();
        Ok(self.text.get(s..).is_some_and(|rest| rest.starts_with(part)).then_some(s + part.len()))
    }

    /// `%bxy`: from an `x` to the `y` that balances it.
    fn balanced(&mut self, s: usize, p: usize) -> Result<Option<usize>, Problem> {
        let (Some(&open), Some(&close)) = (self.pattern.get(p), self.pattern.get(p + 1)) else {
            return Err("unbalanced pattern".to_owned());
        };
        if self.text.get(s) != Some(&open) {
            return Ok(None);
        }
        let mut nested = 1;
        for (place, &byte) in self.text.iter().enumerate().skip(s + 1) {
            if byte == close {
                nested -= 1;
                if nested == 0 {
                    return Ok(Some(place + 1));
                }
            } else if byte == open {
                nested += 1;
            }
        }
        Ok(None)
    }

    /// `%f[set]`: a place where the set begins. Returns the pattern's position after it.
    fn frontier(&self, s: usize, p: usize) -> Result<Option<usize>, Problem> {
        if self.pattern.get(p) != Some(&b'[') {
            return Err("missing '[' after '%f' in pattern".to_owned());
        }
        let end = self.item_end(p)?;
        let set = self.pattern.get(p + 1..end - 1).unwrap_or_default();
        let before = s.checked_sub(1).and_then(|before| self.text.get(before)).copied().unwrap_or(0);
        let after = self.text.get(s).copied().unwrap_or(0);
        Ok((!is_in(before, set) && is_in(after, set)).then_some(end))
    }
}

/// Returns whether a character is of a class such as `%a`. An upper-case letter stands for the complement.
fn is_of(byte: u8, class: u8) -> bool {
    let is = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == class,
    };
    is != class.is_ascii_uppercase()
}

/// Returns whether a character is in a set: the text between its brackets.
fn is_in(byte: u8, set: &[u8]) -> bool {
    let (set, wanted) = set.strip_prefix(b"^").map_or((set, true), |rest| (rest, false));
    let mut rest = set;
    loop {
        rest = match rest {
            [] => return !wanted,
            [b'%', class, ..] if is_of(byte, *class) => return wanted,
            [b'%', _, rest @ ..] => rest,
            [low, b'-', high, ..] if (*low..=*high).contains(&byte) => return wanted,
            [_, b'-', _, rest @ ..] => rest,
            [one, ..] if *one == byte => return wanted,
            [_, rest @ ..] => rest,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(text: &str, pattern: &str) -> Result<Option<Match>, Problem> {
        Search::new(text.as_bytes(), pattern.as_bytes(), &|| None).first(0)
    }

    #[test]
    fn patterns_find_what_lua_finds() {
        let cases = [
            ("hello world", "o w", Some(4..7)),
            ("hello", "l+", Some(2..4)),
            ("hello", "^l", None),
            ("hello", "lo$", Some(3..5)),
            ("key = value", "%w+%s*=%s*%w+", Some(0..11)),
            ("f(a(b)c)d", "%b()", Some(1..8)),
            ("THE (quick) fox", "%f[%a]%a+%f[%A]", Some(0..3)),
            ("a]b", "[]]", Some(1..2)),
            ("a-b", "[^%w]", Some(1..2)),
            ("x1y2", "[a-c1-2]", Some(1..2)),
            ("<<a>>", "<(.-)>", Some(0..4)),
            ("", ".*", Some(0..0)),
            ("abcabc", "(abc)%1", Some(0..6)),
        ];
        for (text, pattern, expected) in cases {
            assert_eq!(first(text, pattern).unwrap().map(|(range, _)| range), expected, "{text} {pattern}");
        }
        let captures = first("key=value", "(%w+)=()(%w+)").unwrap().unwrap().1;
        assert_eq!(captures, [Capture::Part(0, 3), Capture::Position(4), Capture::Part(4, 9)]);
    }

    #[test]
    fn malformed_patterns_are_errors_and_endless_ones_end() {
        for pattern in ["%", "[a", "[%", "(a", ")", "%b", "%fa", "%1", &"(a)".repeat(33)] {
            let found = first(&"a".repeat(40), pattern);
            let is_open = |captures: &[Capture]| captures.iter().any(|c| matches!(c, Capture::Open(_)));
            assert!(found.is_err() || found.unwrap().is_some_and(|(_, c)| is_open(&c)), "{pattern}");
        }
        let text = "a".repeat(40);
        let pattern = "a?".repeat(40) + &text;
        let ended = || Some("time is over");
        assert_eq!(
            Search::new(text.as_bytes(), pattern.as_bytes(), &ended).first(0),
            Err("time is over".to_owned())
        );
    }
}

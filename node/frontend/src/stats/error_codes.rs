//! Error replies counted by their codes (INFO errorstats). A script may reply with any code, so none is known
//! in advance.

use std::collections::BTreeMap;

/// Bytes of a code that is counted under its name.
const CODE_BYTES_MAX: usize = 23;
/// Different codes that a connection counts under their names between two writes to its client.
const RECENT_CODES_MAX: usize = 4;
/// Different codes that a node counts under their names. Further ones count as `OTHER`.
const CODES_MAX: usize = 128;
/// The name for all codes beyond these bounds.
const OTHER: &str = "OTHER";

/// A code, filled up with zero bytes.
type Code = [u8; CODE_BYTES_MAX];

/// The errors of one connection. Needs no heap, because each reply of a script or task carries one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecentCodes {
    named: [(Code, u32); RECENT_CODES_MAX],
    others: u32,
}

impl RecentCodes {
    /// Counts an error; `text` begins with its code.
    pub(crate) fn count(&mut self, text: &[u8]) {
        let name = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        // Other bytes could break a line of INFO.
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-".contains(byte);
        let mut code = Code::default();
        match code.get_mut(..name.len()).filter(|_| !name.is_empty() && name.iter().all(is_plain)) {
            Some(begin) => {
                begin.copy_from_slice(name);
                self.add(code, 1);
            }
            None => self.others = self.others.saturating_add(1),
        }
    }

    fn add(&mut self, code: Code, count: u32) {
        match self.named.iter_mut().find(|(known, sum)| *sum == 0 || *known == code) {
            Some(place) => *place = (code, place.1.saturating_add(count)),
            None => self.others = self.others.saturating_add(count),
        }
    }

    fn named(&self) -> impl Iterator<Item = (Code, u32)> {
        self.named.iter().copied().take_while(|(_, count)| *count > 0)
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        other.named().for_each(|(code, count)| self.add(code, count));
        self.others = self.others.saturating_add(other.others);
    }
}

/// The errors of a node.
#[derive(Debug, Default)]
pub(crate) struct ErrorCodes(BTreeMap<String, u64>);

impl ErrorCodes {
    pub(crate) fn add(&mut self, recent: &RecentCodes) {
        for (code, count) in recent.named() {
            self.count(String::from_utf8_lossy(&code).trim_end_matches('\0'), count);
        }
        if recent.others > 0 {
            self.count(OTHER, recent.others);
        }
    }

    fn count(&mut self, name: &str, count: u32) {
        let has_place = self.0.len() < CODES_MAX || self.0.contains_key(name);
        *self.0.entry(if has_place { name } else { OTHER }.to_owned()).or_default() += u64::from(count);
    }

    pub(crate) fn all(&self) -> BTreeMap<String, u64> {
        self.0.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_is_counted_and_the_names_are_bounded() {
        let (mut codes, mut recent) = (ErrorCodes::default(), RecentCodes::default());
        for text in ["ERR no key", "A\r\nB", "", &"X".repeat(24), "MINE", "ERR", "C", "D", "E"] {
            recent.count(text.as_bytes());
        }
        codes.add(&recent);
        let expected = [("C", 1), ("D", 1), ("ERR", 2), ("MINE", 1), (OTHER, 4)];
        assert_eq!(codes.all(), expected.map(|(name, count)| (name.to_owned(), count)).into());
        (0..1000).for_each(|number| codes.count(&format!("N{number}"), 1));
        assert_eq!((codes.all().len(), codes.all().values().sum::<u64>()), (CODES_MAX, 1009));
    }
}

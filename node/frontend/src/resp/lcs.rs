//! The longest common subsequence of two values, for LCS.

use super::encoder::Encoder;

/// Options of LCS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lcs {
    /// Form of the reply.
    pub(super) what: What,
    /// Shortest match in the reply, in bytes.
    pub(super) match_len_min: u64,
    /// Whether the reply has the length of each match.
    pub(super) with_match_len: bool,
    /// Maximum size of the table of lengths that Redis would make, in bytes.
    pub(super) table_bytes_max: usize,
}

/// Form of the reply to LCS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum What {
    /// The subsequence.
    Text,
    /// The length of the subsequence.
    Length,
    /// The positions of its parts in both values, and its length.
    Places,
}

/// A stretch that both values have in common: its first and last byte in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Match {
    a: (usize, usize),
    b: (usize, usize),
}

/// The result of the textbook dynamic programming. It keeps only one bit for each pair of prefixes, because
/// their lengths would take up to `max_value_bytes` for each of the node's threads.
struct Table {
    /// Whether a shorter prefix of the first value has the longer subsequence.
    shortens_first: Vec<u64>,
    width: usize,
    length: u32,
}

impl Table {
    fn of(a: &[u8], b: &[u8]) -> Self {
        let mut shortens_first = vec![0; (a.len() * b.len()).div_ceil(64)];
        // Within the limit of the table, the shorter value has fewer than 2^16 bytes.
        let mut row = vec![0_u16; if a.is_empty() { 0 } else { b.len() }];
        for (i, x) in a.iter().enumerate() {
            let (mut diagonal, mut left) = (0, 0);
            for ((y, above), cell) in b.iter().zip(&mut row).zip(i * b.len()..) {
                shortens_first[cell / 64] |= u64::from(*above > left) << (cell % 64);
                left = if x == y { diagonal + 1 } else { left.max(*above) };
                diagonal = std::mem::replace(above, left);
            }
        }
        Self { shortens_first, width: b.len(), length: row.last().copied().unwrap_or(0).into() }
    }

    /// Takes the lengths of two prefixes that are not empty.
    fn shortens_first(&self, i: usize, j: usize) -> bool {
        let cell = (i - 1) * self.width + j - 1;
        self.shortens_first[cell / 64] >> (cell % 64) & 1 == 1
    }
}

/// Traces the table back from the ends of both values, in the order that Redis uses. The order decides which
/// of several longest subsequences is found and where its parts are cut, so it is visible in the reply.
fn trace(a: &[u8], b: &[u8], table: &Table) -> (Vec<u8>, Vec<Match>) {
    let (mut i, mut j) = (a.len(), b.len());
    let (mut text, mut matches, mut present) = (Vec::new(), Vec::new(), None::<Match>);
    while i > 0 && j > 0 {
        let (x, y) = (a.get(i - 1), b.get(j - 1));
        let mut ends = false;
        if let Some(byte) = x.filter(|_| x == y) {
            text.push(*byte);
            match &mut present {
                None => present = Some(Match { a: (i - 1, i - 1), b: (j - 1, j - 1) }),
                Some(found) if found.a.0 == i && found.b.0 == j => {
                    (found.a.0, found.b.0) = (i - 1, j - 1);
                }
                Some(_) => ends = true,
            }
            ends |= present.is_some_and(|found| found.a.0 == 0 || found.b.0 == 0);
            (i, j) = (i - 1, j - 1);
        } else {
            if table.shortens_first(i, j) {
                i -= 1;
            } else {
                j -= 1;
            }
            ends = present.is_some();
        }
        if ends {
            matches.extend(present.take());
        }
    }
    text.reverse();
    (text, matches)
}

impl Lcs {
    /// Writes the reply.
    pub(super) fn encode(&self, a: &[u8], b: &[u8], to: &mut Encoder<'_>) {
        let cells = (a.len() + 1).saturating_mul(b.len() + 1);
        if cells.saturating_mul(size_of::<u32>()) > self.table_bytes_max {
            return to.error(b"ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len");
        }
        let table = Table::of(a, b);
        let length = i64::from(table.length);
        match self.what {
            What::Length => to.integer(length),
            What::Text => to.bulk(&trace(a, b, &table).0),
            What::Places => {
                let (_, matches) = trace(a, b, &table);
                to.map(2);
                to.name("matches");
                self.encode_matches(&matches, to);
                to.name("len");
                to.integer(length);
            }
        }
    }

    fn encode_matches(&self, matches: &[Match], to: &mut Encoder<'_>) {
        let len = |found: &Match| (found.a.1 - found.a.0 + 1) as u64;
        let listed: Vec<&Match> = matches.iter().filter(|found| len(found) >= self.match_len_min).collect();
        to.array(listed.len());
        for found in listed {
            to.array(2 + usize::from(self.with_match_len));
            for (first, last) in [found.a, found.b] {
                to.array(2);
                to.integer(first as i64);
                to.integer(last as i64);
            }
            if self.with_match_len {
                to.integer(len(found) as i64);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_subsequence_and_its_places_are_those_of_redis() {
        let (a, b) = (b"ohmytext", b"mynewtext");
        let table = Table::of(a, b);
        let (text, matches) = trace(a, b, &table);
        assert_eq!(text, b"mytext");
        assert_eq!(matches, [Match { a: (4, 7), b: (5, 8) }, Match { a: (2, 3), b: (0, 1) }]);
        assert_eq!(table.length, 6);
        assert_eq!(trace(b"", b"x", &Table::of(b"", b"x")), (vec![], vec![]));
    }
}

//! The demands of the running test on the machine, from the table `tests/demands.txt`.
//!
//! The test framework names each test's thread after the test, and the table lists beginnings of such names.

use std::path::PathBuf;

const TABLE: &str = include_str!("../demands.txt");
const MEMORY: &str = "/dev/shm";
/// Free bytes that it must have. A container often has only 64 MiB there.
const MEMORY_FREE_BYTES_MIN: u64 = 8 << 30;
/// Fifths of a processor that a test takes with one node, with several, and with a load that never waits.
const SINGLE_FIFTHS: usize = 2;
const CLUSTER_FIFTHS: usize = 3;
const HEAVY_FIFTHS: usize = 5;

/// The rows of the table that match one test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Demand {
    is_alone: bool,
    is_heavy: bool,
    /// Whether no node of the test fails while others run.
    pub(crate) is_calm: bool,
}

impl Demand {
    /// Returns the demands of the test that owns this thread.
    pub(crate) fn of_this_test() -> Self {
        Self::of(TABLE, std::thread::current().name().unwrap_or_default())
    }

    fn of(table: &str, test: &str) -> Self {
        let rows = table.lines().filter_map(|line| line.split_once(' '));
        let has = |wanted| rows.clone().any(|(kind, start)| kind == wanted && test.starts_with(start));
        let is_alone = has("alone");
        Self { is_alone, is_heavy: has("heavy"), is_calm: has("calm") && !has("faults") }
    }

    /// Returns the fifths of a processor that the test takes; `usize::MAX` stands for the whole machine.
    pub(crate) fn fifths(self, has_cluster: bool) -> usize {
        match self {
            Self { is_alone: true, .. } => usize::MAX,
            Self { is_heavy: true, .. } => HEAVY_FIFTHS,
            _ if has_cluster => CLUSTER_FIFTHS,
            _ => SINGLE_FIFTHS,
        }
    }

    /// Returns the parent of the nodes' folders. In memory, no sync waits for the writes of a compiler.
    pub(crate) fn parent_folder(self) -> PathBuf {
        let free = rustix::fs::statvfs(MEMORY).map_or(0, |stat| stat.f_bavail.saturating_mul(stat.f_frsize));
        let is_in_memory = (self.is_calm || self.is_alone) && free >= MEMORY_FREE_BYTES_MIN;
        if is_in_memory { MEMORY.into() } else { std::env::temp_dir() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_apply_to_the_tests_whose_names_they_begin() {
        let of =
            |test| Demand::of("# calm b::\ncalm a::\nfaults a::kill\nheavy a::big\nalone b::quick", test);
        let found = ["a::x", "a::kills", "a::big", "b::quick", "b::a::x"].map(of);
        assert_eq!(found.map(|it| it.is_calm), [true, false, true, false, false]);
        assert_eq!(found.map(|it| it.fifths(true)), [3, 3, 5, usize::MAX, 3]);
    }

    #[test]
    fn thread_of_a_test_has_its_name() {
        assert_eq!(std::thread::current().name(), Some("demand::tests::thread_of_a_test_has_its_name"));
    }
}

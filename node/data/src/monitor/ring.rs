//! The newest lines of a stream, within a limit of bytes. Lines are numbered from 0, so that a reader can
//! count those that it has missed.

use std::collections::VecDeque;

use caskade_base::pool::kept::Holder;

use crate::message::MonitorLine;

/// Bytes of lines that a node keeps of its own commands, and for each of its monitors.
// docs/limits.md#administration-and-monitoring: MONITOR lines that wait for one connection | lines are
// dropped and counted
const RING_BYTES_MAX: usize = 4 << 20;
/// Bytes that a line takes beside its text.
const OVERHEAD_BYTES: usize = 96;

/// Lines, oldest first.
#[derive(Debug, Default)]
pub(super) struct Ring {
    lines: VecDeque<MonitorLine>,
    /// Number of the oldest line.
    first: u64,
    memory: Holder,
}

/// Returns the bytes that a line counts for in limits.
pub(super) fn bytes_of(line: &MonitorLine) -> usize {
    line.text.len() + OVERHEAD_BYTES
}

impl Ring {
    /// Creates a ring that has only as many lines as its holder may have.
    pub(super) fn within(memory: Holder) -> Self {
        Self { lines: VecDeque::new(), first: 0, memory }
    }

    fn is_overfull(&self) -> bool {
        let bytes = self.memory.bytes();
        bytes > RING_BYTES_MAX || !self.memory.may_have(bytes)
    }

    /// Appends a line. Returns how many old lines it dropped for that.
    pub(super) fn push(&mut self, line: MonitorLine) -> u64 {
        let first = self.first;
        self.memory.set(self.memory.bytes() + bytes_of(&line));
        self.lines.push_back(line);
        while self.is_overfull() && self.pop().is_some() {}
        self.first - first
    }

    /// Removes the oldest line.
    pub(super) fn pop(&mut self) -> Option<MonitorLine> {
        let line = self.lines.pop_front()?;
        self.memory.set(self.memory.bytes() - bytes_of(&line));
        self.first += 1;
        Some(line)
    }

    /// Returns the number of the oldest line, and that of the next line to be appended.
    pub(super) fn bounds(&self) -> (u64, u64) {
        (self.first, self.first + self.lines.len() as u64)
    }

    /// Returns the lines from this number on.
    pub(super) fn from(&self, number: u64) -> impl Iterator<Item = &MonitorLine> {
        self.lines.range(number.saturating_sub(self.first).min(self.lines.len() as u64) as usize..)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }
}

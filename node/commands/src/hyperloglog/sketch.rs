//! The bytes of a HyperLogLog, in Redis's layout.
//!
//! ```text
//! header:  | HYLL | 0: dense, 1: sparse | unused 3 | count 8, little-endian; its highest bit: outdated |
//! dense:   6 bits for each register, from the lowest bit of the first byte
//! sparse:  runs of equal registers; lengths and ranks are stored less one
//!          00llllll: zeros      01llllll llllllll: zeros      1rrrrrll: a rank
//! ```
//!
//! Clients can write any bytes, so runs that do not add up to all registers are an error.

use std::ops::Range;

use bytes::Bytes;
use caskade_kv::Stop;

use super::estimate::REGISTERS;

const HEADER_LEN: usize = 16;
const ENCODING_AT: usize = 4;
const COUNT_AT: usize = 8;
const OUTDATED: u8 = 0x80;
const DENSE_LEN: usize = HEADER_LEN + REGISTERS * 6 / 8;
/// Length beyond which a sketch becomes dense: the default of Redis's `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3000;
/// Highest rank of a run. A higher one makes the sketch dense.
const RUN_RANK_MAX: u8 = 32;
/// Most registers in a run of a rank.
const RANK_RUN_MAX: usize = 4;
/// Most registers in a run of zeros that takes one byte.
const SHORT_RUN_MAX: usize = 64;
/// Steps of the search for runs to join after a change. With another number, the bytes differ from Redis's.
const JOIN_STEPS: usize = 5;

fn corrupted() -> Stop {
    "INVALIDOBJ Corrupted HLL object detected".into()
}

/// Registers with one value.
#[derive(Clone, Debug)]
struct Run {
    rank: u8,
    len: usize,
    /// Its place in the sketch.
    bytes: Range<usize>,
}

/// Appends the bytes of a run; none if it is empty.
fn encode_run(to: &mut Vec<u8>, rank: u8, len: usize) {
    match (rank, len) {
        (_, 0) => {}
        (0, ..=SHORT_RUN_MAX) => to.push(len as u8 - 1),
        (0, _) => to.extend((0x4000 | (len as u16 - 1)).to_be_bytes()),
        _ => to.push(0x80 | (rank - 1) << 2 | (len as u8 - 1)),
    }
}

/// A string with a valid header.
#[derive(Clone, Debug)]
pub(super) struct Sketch(Vec<u8>);

impl Default for Sketch {
    fn default() -> Self {
        let mut bytes = b"HYLL\x01".to_vec();
        bytes.resize(HEADER_LEN, 0);
        encode_run(&mut bytes, 0, REGISTERS);
        Self(bytes)
    }
}

impl Sketch {
    pub(super) fn of(value: &[u8]) -> Result<Self, Stop> {
        match (value.first_chunk(), value.len()) {
            (Some(b"HYLL\0"), DENSE_LEN) | (Some(b"HYLL\x01"), HEADER_LEN..) => Ok(Self(value.to_vec())),
            _ => Err("WRONGTYPE Key is not a valid HyperLogLog string value.".into()),
        }
    }

    pub(super) fn into_bytes(self) -> Bytes {
        self.0.into()
    }

    pub(super) fn is_dense(&self) -> bool {
        self.0[ENCODING_AT] == 0
    }

    pub(super) fn known_count(&self) -> Option<u64> {
        let count = u64::from_le_bytes(*self.0[COUNT_AT..].first_chunk()?);
        (self.0[HEADER_LEN - 1] & OUTDATED == 0).then_some(count)
    }

    pub(super) fn remember_count(&mut self, count: u64) {
        self.0[COUNT_AT..HEADER_LEN].copy_from_slice(&count.to_le_bytes());
    }

    pub(super) fn forget_count(&mut self) {
        self.0[HEADER_LEN - 1] |= OUTDATED;
    }

    fn run_at(&self, at: usize) -> Option<Run> {
        let first = *self.0.get(at)?;
        let low_bits = usize::from(first & 0x3f);
        let (rank, len, size) = match first >> 6 {
            0 => (0, low_bits, 1),
            1 => (0, low_bits << 8 | usize::from(*self.0.get(at + 1).unwrap_or(&0)), 2),
            _ => ((first >> 2 & 0x1f) + 1, low_bits & 3, 1),
        };
        Some(Run { rank, len: len + 1, bytes: at..self.0.len().min(at + size) })
    }

    fn runs(&self) -> impl Iterator<Item = Run> {
        std::iter::successors(self.run_at(HEADER_LEN), |run| self.run_at(run.bytes.end))
    }

    /// Returns the runs as PFDEBUG DECODE shows them.
    pub(super) fn runs_as_text(&self) -> String {
        let texts = self.runs().take(REGISTERS).map(|Run { rank, len, bytes }| match (rank, bytes.len()) {
            (0, 1) => format!("z:{len}"),
            (0, _) => format!("Z:{len}"),
            _ => format!("v:{rank},{len}"),
        });
        texts.collect::<Vec<_>>().join(" ")
    }

    /// Raises each of the registers to the one of this sketch.
    pub(super) fn merge_into(&self, mut registers: &mut [u8]) -> Result<(), Stop> {
        if self.is_dense() {
            // Unpacked apart from the comparison, so that the compiler can use vector instructions for that.
            let mut own = [0; REGISTERS];
            for ([a, b, c, d, e, f], ranks) in
                self.0[HEADER_LEN..].as_chunks().0.iter().zip(own.as_chunks_mut().0)
            {
                let bits = u64::from_le_bytes([*a, *b, *c, 0, *d, *e, *f, 0]);
                let bits = bits & 0x0000_0fff_0000_0fff | bits << 4 & 0x0fff_0000_0fff_0000;
                *ranks = (bits & 0x003f_003f_003f_003f | bits << 2 & 0x3f00_3f00_3f00_3f00).to_le_bytes();
            }
            registers.iter_mut().zip(&own).for_each(|(rank, own)| *rank = (*rank).max(*own));
            return Ok(());
        }
        for run in self.runs() {
            let ranks = registers.split_off_mut(..run.len).ok_or_else(corrupted)?;
            if run.rank > 0 {
                ranks.iter_mut().for_each(|rank| *rank = run.rank.max(*rank));
            }
        }
        if registers.is_empty() { Ok(()) } else { Err(corrupted()) }
    }

    pub(super) fn registers(&self) -> Result<Vec<u8>, Stop> {
        let mut registers = vec![0; REGISTERS];
        self.merge_into(&mut registers).map(|()| registers)
    }

    pub(super) fn make_dense(&mut self) -> Result<(), Stop> {
        if !self.is_dense() {
            let registers = self.registers()?;
            self.0.truncate(HEADER_LEN);
            self.0[ENCODING_AT] = 0;
            for ranks in registers.chunks(4) {
                let bits = ranks.iter().rev().fold(0, |bits, rank| bits << 6 | u32::from(*rank));
                self.0.extend(&bits.to_le_bytes()[..3]);
            }
        }
        Ok(())
    }

    /// Raises a register to a rank. Returns whether it was lower.
    pub(super) fn raise(&mut self, register: usize, rank: u8) -> Result<bool, Stop> {
        if !self.is_dense() {
            if rank <= RUN_RANK_MAX
                && let Some(is_raised) = self.raise_in_runs(register, rank)?
            {
                return Ok(is_raised);
            }
            self.make_dense()?;
        }
        // Four registers fill three bytes.
        let (group, shift) = (&mut self.0[HEADER_LEN + register / 4 * 3..][..3], register % 4 * 6);
        let bits = u32::from_le_bytes([group[0], group[1], group[2], 0]);
        let gain = u32::from(rank).saturating_sub(bits >> shift & 0x3f);
        group.copy_from_slice(&(bits + (gain << shift)).to_le_bytes()[..3]);
        Ok(gain > 0)
    }

    /// Raises a register of a sparse sketch; `None` if that would become too long.
    fn raise_in_runs(&mut self, register: usize, rank: u8) -> Result<Option<bool>, Stop> {
        let (mut run, mut before) = (self.run_at(HEADER_LEN).ok_or_else(corrupted)?, register);
        let mut previous_at = HEADER_LEN;
        while before >= run.len {
            (before, previous_at) = (before - run.len, run.bytes.start);
            run = self.run_at(run.bytes.end).ok_or_else(corrupted)?;
        }
        if run.rank >= rank {
            return Ok(Some(false));
        }
        let mut pieces = Vec::new();
        for (rank, len) in [(run.rank, before), (rank, 1), (run.rank, run.len - before - 1)] {
            encode_run(&mut pieces, rank, len);
        }
        let growth = pieces.len().saturating_sub(run.bytes.len());
        if growth > 0 && self.0.len() + growth > SPARSE_BYTES_MAX {
            return Ok(None);
        }
        self.0.splice(run.bytes, pieces);
        self.join_runs(previous_at);
        Ok(Some(true))
    }

    /// Joins neighbouring runs of one rank, from this byte on.
    fn join_runs(&mut self, mut at: usize) {
        for _ in 0..JOIN_STEPS {
            let Some(run) = self.run_at(at) else { return };
            let fits =
                |next: &Run| run.rank > 0 && next.rank == run.rank && run.len + next.len <= RANK_RUN_MAX;
            match self.run_at(run.bytes.end).filter(fits) {
                Some(next) => {
                    // The length is in the lowest bits.
                    self.0[at] += next.len as u8;
                    self.0.remove(next.bytes.start);
                }
                None => at = run.bytes.end,
            }
        }
    }
}

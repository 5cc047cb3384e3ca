//! The grid on which Redis stores positions.
//!
//! A grid of level n has 2^n columns and rows. The number of a cell alternates the bits of both, so the
//! finest cells within any cell are one range of scores.

use std::ops::Range;

/// The level of the cells that are scores.
pub(super) const LEVEL_MAX: u32 = 26;
/// The longitude at which the map ends, in degrees.
const EAST_EDGE: f64 = 180.0;
/// The latitude at which a square Mercator map ends.
const NORTH_EDGE: f64 = 85.051_128_78;

/// A place on the earth, in degrees.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Position {
    /// Returns the centre of a score's cell. Any score has one, since ZADD can write to the same key.
    pub(super) fn of_score(score: f64) -> Self {
        // Beyond 64 bits, the number is that of Redis on x86-64.
        let number =
            if score < 0.0 { score as i64 as u64 } else { u64::try_from(score as u128).unwrap_or(0) };
        let cell = Cell { level: LEVEL_MAX, column: even_bits(number >> 1), row: even_bits(number) };
        let centre = |span: Range<f64>, max: f64| ((span.start + span.end) / 2.0).clamp(-max, max);
        Self {
            longitude: centre(cell.longitudes(), EAST_EDGE),
            latitude: centre(cell.latitudes(), NORTH_EDGE),
        }
    }

    pub(super) fn is_on_map(self) -> bool {
        self.longitude.abs() <= EAST_EDGE && self.latitude.abs() <= NORTH_EDGE
    }

    /// Returns the standard geohash, whose grid reaches the poles. Its last digit is always 0, as in Redis.
    pub(super) fn geohash(self) -> Vec<u8> {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let number = Cell { row: index(self.latitude, 90.0, LEVEL_MAX), ..Cell::finest(self) }.number();
        (0..10).map(|place| DIGITS[(number >> (47 - 5 * place)) as usize % 32]).chain(*b"0").collect()
    }
}

fn even_bits(number: u64) -> u64 {
    (0..32).fold(0, |bits, place| bits | (number >> (2 * place) & 1) << place)
}

/// Returns the column or row of an angle between `-max` and `max`.
fn index(degrees: f64, max: f64, level: u32) -> u64 {
    ((degrees + max) / (2.0 * max) * f64::from(1 << level)) as u64
}

/// A cell of a grid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    level: u32,
    column: u64,
    row: u64,
}

impl Cell {
    pub(super) fn of(position: Position, level: u32) -> Self {
        let column = index(position.longitude, EAST_EDGE, level);
        Self { level, column, row: index(position.latitude, NORTH_EDGE, level) }
    }

    pub(super) fn finest(position: Position) -> Self {
        Self::of(position, LEVEL_MAX)
    }

    /// Returns the cell that is so many columns to the east and rows to the north. The grid wraps around.
    pub(super) fn moved(self, east: i64, north: i64) -> Self {
        let moved =
            |index: u64, by| if by == 0 { index } else { index.wrapping_add_signed(by) % (1 << self.level) };
        Self { column: moved(self.column, east), row: moved(self.row, north), ..self }
    }

    fn number(self) -> u64 {
        let spread = |bits: u64| (0..32).fold(0, |number, place| number | (bits >> place & 1) << (2 * place));
        spread(self.column) << 1 | spread(self.row)
    }

    /// Returns the scores of the positions in it.
    pub(super) fn scores(self) -> Range<f64> {
        let score = |number: u64| (number << (2 * (LEVEL_MAX - self.level))) as f64;
        score(self.number())..score(self.number() + 1)
    }

    pub(super) fn longitudes(self) -> Range<f64> {
        self.span(self.column, EAST_EDGE)
    }

    pub(super) fn latitudes(self) -> Range<f64> {
        self.span(self.row, NORTH_EDGE)
    }

    fn span(self, index: u64, max: f64) -> Range<f64> {
        let edge = |index: u64| index as f64 / f64::from(1 << self.level) * (2.0 * max) - max;
        edge(index)..edge(index + 1)
    }
}

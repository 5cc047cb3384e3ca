//! Distances on the earth, the areas that searches cover, and their cells.
//!
//! Redis's constants and its choice of cells are kept: they decide the order of an unsorted reply, and which
//! members ANY finds.

use super::cell::{Cell, LEVEL_MAX, Position};

const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// Half of the equator on the Mercator map.
const HALF_MAP_M: f64 = 20_037_726.37;
/// A cell and its neighbours, as steps to the east and north, in the order in which they are searched.
const AROUND: [(i64, i64); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

fn meridian_distance_m(from: Position, to: Position) -> f64 {
    EARTH_RADIUS_M * (to.latitude.to_radians() - from.latitude.to_radians()).abs()
}

/// Returns the distance along a great circle, by the haversine formula.
pub(super) fn distance_m(from: Position, to: Position) -> f64 {
    let half_sine = |from: f64, to: f64| ((to.to_radians() - from.to_radians()) / 2.0).sin();
    let (east, north) = (half_sine(from.longitude, to.longitude), half_sine(from.latitude, to.latitude));
    if east == 0.0 {
        return meridian_distance_m(from, to);
    }
    let cosines = from.latitude.to_radians().cos() * to.latitude.to_radians().cos();
    // Rounding can exceed 1 for opposite points.
    2.0 * EARTH_RADIUS_M * (north * north + cosines * east * east).sqrt().min(1.0).asin()
}

/// The area around the centre of a search, in metres.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

impl Shape {
    /// Returns the distance of a position from the centre, if it is within the area.
    pub(super) fn distance_within_m(self, centre: Position, position: Position) -> Option<f64> {
        match self {
            Self::Circle { radius } => Some(distance_m(centre, position)).filter(|metres| *metres <= radius),
            Self::Box { width, height } => {
                let is_within = meridian_distance_m(position, centre) <= height / 2.0
                    && distance_m(position, Position { longitude: centre.longitude, ..position })
                        <= width / 2.0;
                is_within.then(|| distance_m(centre, position))
            }
        }
    }

    /// Returns up to nine distinct cells that cover the area.
    pub(super) fn cells(self, centre: Position) -> Vec<Cell> {
        let (east_m, north_m, reach_m) = match self {
            Self::Circle { radius } => (radius, radius, radius),
            Self::Box { width, height } => (width / 2.0, height / 2.0, (width / 2.0).hypot(height / 2.0)),
        };
        let rise = (north_m / EARTH_RADIUS_M).to_degrees();
        let (south, north) = (centre.latitude - rise, centre.latitude + rise);
        // The area spans the most degrees at its edge towards the nearer pole.
        let widest = if centre.latitude < 0.0 { south } else { north };
        let spread = (east_m / EARTH_RADIUS_M / widest.to_radians().cos()).to_degrees();
        let (west, east) = (centre.longitude - spread, centre.longitude + spread);
        let mut level = level_for(reach_m, centre.latitude);
        let cell = Cell::of(centre, level);
        let is_too_fine = cell.moved(0, 1).latitudes().end < north
            || cell.moved(0, -1).latitudes().start > south
            || cell.moved(1, 0).longitudes().end < east
            || cell.moved(-1, 0).longitudes().start > west;
        level -= u32::from(is_too_fine && level > 1);
        let cell = Cell::of(centre, level);
        let (longitudes, latitudes) = (cell.longitudes(), cell.latitudes());
        let mut cells = Vec::with_capacity(AROUND.len());
        for (columns, rows) in AROUND {
            let is_beyond = columns < 0 && longitudes.start < west
                || columns > 0 && longitudes.end > east
                || rows < 0 && latitudes.start < south
                || rows > 0 && latitudes.end > north;
            let neighbour = cell.moved(columns, rows);
            if (level == 1 || !is_beyond) && !cells.contains(&neighbour) {
                cells.push(neighbour);
            }
        }
        cells
    }
}

/// Returns the level whose cells are usually wider than this distance. Cells narrow towards the poles.
fn level_for(reach_m: f64, latitude: f64) -> u32 {
    let doublings = (0..32).take_while(|times| reach_m * 2f64.powi(*times) < HALF_MAP_M).count() as u32;
    let coarser = 1 + u32::from(latitude.abs() > 66.0) + u32::from(latitude.abs() > 80.0);
    doublings.saturating_sub(coarser).clamp(1, LEVEL_MAX)
}

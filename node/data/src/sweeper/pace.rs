//! The steps and pauses by which the sweeper leaves the disk and the log to clients.

use crate::partition::Swept;

/// Anchors and scraps that one step judges.
pub(super) const STEP_ROOTS: usize = 64;
/// Pause for each root that was judged, in microseconds: a busy node judges at most 5,000 a second.
pub(super) const ROOT_PAUSE_US: u64 = 200;
/// Pause for each removed record, in microseconds: at most 50,000 pages a second are freed.
const RECORD_PAUSE_US: u64 = 20;
/// Pause for each page number that was looked up, in microseconds.
const PROBE_PAUSE_US: u64 = 1;
/// Pause for each stretch that a survey has read, in microseconds: it takes about a third of a cloud volume.
pub(super) const STRETCH_PAUSE_US: u64 = 4_000;
/// Shortest pause, in microseconds. Shorter ones are added up.
pub(super) const PAUSE_US_MIN: u64 = 5_000;

pub(super) fn pause_of_freeing_us(swept: &Swept) -> u64 {
    swept.records as u64 * RECORD_PAUSE_US + swept.probes as u64 * PROBE_PAUSE_US
}

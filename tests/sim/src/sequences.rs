//! Searches all short sequences of stops, crashes, starts and plans in which disks are lost
//! (docs/design/replication.md#absences).
//!
//! The search is breadth-first, on one partition. The committed state and its decisions are the real ones,
//! and [`model`] reduces each disk to a set of writes. After each event, every acknowledged write must be on
//! as many disks as the cluster has copies, counting the lost ones. From each state, a start of all remaining
//! nodes must serve every write, and end every plan.
//!
//! Some clusters also have [`records`], which the real module `recovery` decides about.

mod model;
mod records;
mod shape;
mod stores;

use std::collections::HashSet;
use std::fmt;

pub use self::model::Layout;
use self::model::{Event, Model};
use crate::run::Failed;

/// The clusters, and the depths that take seconds.
pub const LAYOUTS: [Layout; 8] = [
    THREE,
    Layout { name: "three nodes and a join", grows: true, depth: 4, ..THREE },
    Layout { name: "four nodes", weights: &[100; 4], depth: 4, ..THREE },
    Layout { writes_alone: false, ..PAIR },
    Layout {
        name: "five nodes with three copies",
        weights: &[100; 5],
        copies: 3,
        losses: 2,
        depth: 3,
        ..THREE
    },
    Layout { name: "three nodes, with records", has_records: true, depth: 5, ..THREE },
    Layout { name: "two nodes and a witness, with records", has_records: true, depth: 5, ..PAIR },
    Layout { name: "three copies, with records", has_records: true, copies: 3, depth: 4, ..THREE },
];

const THREE: Layout = Layout {
    name: "three nodes",
    weights: &[100; 3],
    copies: 2,
    losses: 1,
    grows: false,
    has_records: false,
    writes_alone: true,
    depth: 6,
};
const PAIR: Layout = Layout { name: "two nodes and a witness", weights: &[100, 100, 0], ..THREE };

/// Result of a search that found no fault.
#[derive(Clone, Copy, Debug)]
pub struct Searched {
    /// The cluster, with the length of the longest sequences.
    pub layout: Layout,
    /// Number of the different states.
    pub states: usize,
}

impl fmt::Display for Searched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: all sequences up to depth {} are clean, {} states",
            self.layout.name, self.layout.depth, self.states
        )
    }
}

/// Searches one cluster.
///
/// # Errors
/// A violation, with one of the shortest sequences that lead to it.
pub fn search(layout: Layout) -> Result<Searched, Failed> {
    #[cfg(debug_assertions)]
    caskade_engine::mutation::use_partitions(1);
    let first = Model::new(layout);
    let mut seen = HashSet::from([first.shape()]);
    let mut recovered = HashSet::new();
    let mut level: Vec<(Model, Vec<Event>)> = vec![(first, Vec::new())];
    for depth in 1..=layout.depth {
        for (model, path) in std::mem::take(&mut level) {
            for event in model.events() {
                let path = [&path[..], &[event]].concat();
                let failed = |why: String| Failed {
                    why: format!("{}: {why}", layout.name),
                    trace: path.iter().map(|event| format!("{event:?}")).collect(),
                };
                let mut next = model.clone();
                next.play(event).map_err(failed)?;
                if seen.insert(next.shape()) {
                    next.clone().recover(&mut recovered).map_err(failed)?;
                    level.extend((depth < layout.depth).then_some((next, path)));
                }
            }
        }
    }
    Ok(Searched { layout, states: seen.len() })
}

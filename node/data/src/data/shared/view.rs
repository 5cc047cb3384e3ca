//! The committed state that this node has applied, as its requests read it: without a lock.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use caskade_engine::slots::PARTITIONS;

use crate::cluster::state::ClusterState;
use crate::id::{Epoch, Incarnation, NodeId};

/// A committed state, with the parts that every request needs.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) state: Arc<ClusterState>,
    /// Incarnation under which this node holds its roles; `None`: it holds no role.
    pub(crate) takes_part: Option<Incarnation>,
    /// The live primary of each partition.
    pub(crate) primaries: Vec<Option<NodeId>>,
}

/// The newest [`View`]. Only the part of the data plane that follows the committed state replaces it.
#[derive(Debug)]
pub(crate) struct Committed(ArcSwap<View>);

impl Default for Committed {
    /// Creates the view of a node that knows no cluster.
    fn default() -> Self {
        let primaries = vec![None; usize::from(PARTITIONS)];
        Self(ArcSwap::from_pointee(View { state: Arc::default(), takes_part: None, primaries }))
    }
}

impl Committed {
    /// Returns the newest view, for a short use.
    pub(crate) fn load(&self) -> Guard<Arc<View>> {
        self.0.load()
    }

    /// Returns the newest view, for a use that may wait.
    pub(crate) fn load_full(&self) -> Arc<View> {
        self.0.load_full()
    }

    /// Replaces the view.
    pub(crate) fn replace(&self, view: View) {
        self.0.store(Arc::new(view));
    }

    /// Returns the committed state that this node has applied.
    pub(crate) fn state(&self) -> Arc<ClusterState> {
        self.0.load().state.clone()
    }

    /// Returns the epoch of that state.
    pub(crate) fn epoch(&self) -> Epoch {
        self.0.load().state.epoch
    }
}

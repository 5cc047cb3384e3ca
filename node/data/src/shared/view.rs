//! The committed state that this node has applied, as its requests read it: without a lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use caskade_base::id::{Epoch, Incarnation, NodeId, Partition};
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::absence::Absences;
use caskade_cluster::state::reassembly::FeedGaps;
use caskade_engine::slots::PARTITIONS;
use caskade_kv::Correction;
use tokio::sync::watch;

use crate::partition::{fingerprint_of_losses, version};

/// A committed state, with the parts that every request needs.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) state: Arc<ClusterState>,
    /// Its absences, decoded.
    pub(crate) absences: Absences,
    /// Its gaps in the feed, decoded.
    pub(crate) feed_gaps: FeedGaps,
    /// Its correction of cluster time, decoded.
    pub(crate) correction: Correction,
    /// Incarnation under which this node holds its roles; `None`: it holds no role.
    pub(crate) takes_part: Option<Incarnation>,
    /// The live primary of each partition, unless that awaits the merge of other copies.
    pub(crate) primaries: Vec<Option<NodeId>>,
}

/// The newest [`View`]. Only the part of the data plane that follows the committed state replaces it.
#[derive(Debug)]
pub(crate) struct Committed {
    view: ArcSwap<View>,
    /// The fingerprint of the losses that its state shows.
    losses: AtomicU16,
    /// See [`Self::generation_start`]; 0: none.
    generations: Box<[AtomicU64]>,
    /// Lower bound of these, which only tests raise.
    assumed_start: AtomicU64,
    /// [`View::takes_part`] of the newest view.
    pub(crate) takes_part: watch::Sender<Option<Incarnation>>,
}

impl Default for Committed {
    /// Creates the view of a node that knows no cluster.
    fn default() -> Self {
        let primaries = vec![None; usize::from(PARTITIONS)];
        let view = View {
            state: Arc::default(),
            absences: Absences::default(),
            feed_gaps: FeedGaps::new(),
            correction: Correction::NONE,
            takes_part: None,
            primaries,
        };
        Self {
            generations: (0..PARTITIONS).map(|_| AtomicU64::new(0)).collect(),
            assumed_start: AtomicU64::new(0),
            takes_part: watch::Sender::new(None),
            losses: fingerprint_of_losses(&view.state).into(),
            view: ArcSwap::from_pointee(view),
        }
    }
}

impl Committed {
    /// Returns the newest view, for a short use.
    pub(crate) fn load(&self) -> Guard<Arc<View>> {
        self.view.load()
    }

    /// Returns the newest view, for a use that may wait.
    pub(crate) fn load_full(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// Replaces the view.
    pub(crate) fn replace(&self, view: View) {
        self.losses.store(fingerprint_of_losses(&view.state), Ordering::Release);
        self.note_generations(&view.state);
        let takes_part: Option<Incarnation> = view.takes_part;
        self.view.store(Arc::new(view));
        self.takes_part.send_if_modified(|former| std::mem::replace(former, takes_part) != takes_part);
    }

    fn note_generations(&self, state: &ClusterState) {
        let given_up = if state.not_returned().is_empty() { Vec::new() } else { state.given_up() };
        for ((partition, entry), start) in state.partitions().zip(&self.generations) {
            let unmerged = entry.replicas.iter().flat_map(|replica| &replica.unmerged);
            let term = unmerged.chain(given_up.get(usize::from(partition))).map(|it| it.first_term).max();
            let first = version(term.unwrap_or(0), 0);
            start.store(first.max(self.assumed_start.load(Ordering::Relaxed)), Ordering::Release);
        }
    }

    /// Lets all records count as those of an older generation, whose copies may return.
    pub(crate) fn assume_give_up(&self) {
        self.assumed_start.store(u64::MAX, Ordering::Relaxed);
        self.note_generations(&self.state());
    }

    /// Returns the first version of a partition's generation, while a copy of an older one may be merged.
    pub(crate) fn generation_start(&self, partition: Partition) -> Option<u64> {
        Some(self.generations[usize::from(partition)].load(Ordering::Acquire)).filter(|start| *start > 0)
    }

    /// Returns the fingerprint of the losses that the newest view shows.
    pub(crate) fn losses(&self) -> u16 {
        self.losses.load(Ordering::Acquire)
    }

    /// Returns the committed state that this node has applied.
    pub(crate) fn state(&self) -> Arc<ClusterState> {
        self.view.load().state.clone()
    }

    /// Returns the epoch of that state.
    pub(crate) fn epoch(&self) -> Epoch {
        self.view.load().state.epoch
    }
}

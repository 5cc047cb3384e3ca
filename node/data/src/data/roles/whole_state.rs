//! Records the last state that each copy of this node has had whole (rule R5).
//!
//! A copy that is no longer in-sync takes new writes before those that it has missed. Its collections return
//! to this state if a give-up promotes it meanwhile. Invariant: the node notes the state before the copy
//! takes such a write. With a weak `sync` the note is durable, because one power failure opens a gap there.

use caskade_engine::SyncPolicy;
use caskade_engine::replicated::Store;
use caskade_engine::slots::PARTITIONS;
use parking_lot::Mutex;

use crate::cluster::absence::Absences;
use crate::cluster::state::ClusterState;
use crate::data::numbers;
use crate::data::shared::Shared;
use crate::host::blocking;
use crate::id::Partition;
use crate::partition::DataBug;
use crate::recovery::{RecordVersion, WholeState};

/// Name of the engine's metadata entry.
const NAME: &str = "whole-states";
/// First bytes of the entry. A number for each partition follows.
const MAGIC: [u8; 8] = *b"CASKWHL1";
/// The numbers of the states that have no version.
const PRESENT: u64 = u64::MAX;
const NEVER: u64 = u64::MAX - 1;

/// The last whole state of each partition.
#[derive(Debug)]
pub(super) struct WholeStates(Mutex<Vec<WholeState>>);

impl WholeStates {
    /// Loads the note. Without one, each copy that was in-sync counts as whole in its present state. Blocks.
    pub(super) fn load(engine: &Store) -> Self {
        let decode = |bytes: &[u8]| numbers::decode(MAGIC, bytes, PARTITIONS.into());
        let numbers = numbers::read_metadata(engine, NAME, decode).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the last whole states of this node's copies");
            None
        });
        if numbers.is_some() && engine.sync_policy() == SyncPolicy::Always {
            // This process does not update it. A stale note makes a collection return further than it must.
            drop(engine.remove_metadata(NAME));
        }
        let numbers = numbers.filter(|_| !DataBug::RestartForgetsWholeState.is_planted());
        let state = |number| match number {
            PRESENT => WholeState::Present,
            NEVER => WholeState::Never,
            version => WholeState::UpTo(RecordVersion(version)),
        };
        let numbers = numbers.unwrap_or_else(|| vec![PRESENT; PARTITIONS.into()]);
        Self(Mutex::new(numbers.into_iter().map(state).collect()))
    }

    pub(super) fn of(&self, partition: Partition) -> WholeState {
        self.0.lock()[usize::from(partition)]
    }

    pub(super) fn all(&self) -> Vec<WholeState> {
        self.0.lock().clone()
    }

    /// Follows a state that registers this process, before any copy takes its role there. Blocks.
    pub(super) fn follow(&self, shared: &Shared, state: &ClusterState, absences: &Absences) {
        let engine = &shared.engine;
        let former = self.all();
        let next = Vec::from_iter((0..).zip(&former).map(|(partition, whole)| {
            let stored = || RecordVersion(engine.partition_stats(partition).highest_version);
            whole.follow(state, absences, shared.node, partition, stored)
        }));
        if next != former && engine.sync_policy() != SyncPolicy::Always {
            let number = |state: &WholeState| match state {
                WholeState::Present => PRESENT,
                WholeState::Never => NEVER,
                WholeState::UpTo(version) => version.0,
            };
            let bytes = numbers::encode(MAGIC, next.iter().map(number));
            if let Err(error) = blocking(|| engine.write_metadata(NAME, &bytes)) {
                tracing::warn!(%error, "cannot update `store/{NAME}.kept`; no data was changed");
            }
        }
        *self.0.lock() = next;
    }
}

//! Records the last state that each copy of this node has had whole (rule R5).
//!
//! A copy that is no longer in-sync takes new writes before those that it has missed. Its collections return
//! to this state if a give-up promotes it meanwhile. Invariant: the node notes the state before the copy
//! takes such a write, and the note outlasts a restart.

use caskade_base::host::blocking;
use caskade_base::id::Partition;
use caskade_base::sealed;
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::absence::Absences;
use caskade_engine::replicated::Store;
use caskade_engine::slots::PARTITIONS;
use parking_lot::Mutex;

use crate::partition::DataBug;
use crate::recovery::{RecordVersion, WholeState};
use crate::shared::Shared;
use crate::shared::metadata::read_metadata;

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
        let decode = |bytes: &[u8]| sealed::decode_numbers(MAGIC, bytes, PARTITIONS.into());
        let numbers = read_metadata(engine, NAME, decode).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the last whole states of this node's copies");
            None
        });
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
        self.replace(engine, next);
    }

    fn replace(&self, engine: &Store, next: Vec<WholeState>) {
        // A join then needs no sync. Such a copy counts as whole in its present state at its next absence.
        let needs_note = |(old, new): (&WholeState, &WholeState)| {
            old != new && (*old, *new) != (WholeState::Never, WholeState::Present)
        };
        if self.all().iter().zip(&next).any(needs_note) {
            let number = |state: &WholeState| match state {
                WholeState::Present => PRESENT,
                WholeState::Never => NEVER,
                WholeState::UpTo(version) => version.0,
            };
            let bytes = sealed::encode_numbers(MAGIC, next.iter().map(number));
            if let Err(error) = blocking(|| engine.write_metadata(NAME, &bytes)) {
                tracing::warn!(%error, "cannot update `store/{NAME}.kept`; no data was changed");
            }
        }
        *self.0.lock() = next;
    }
}

#[cfg(test)]
mod tests {
    use caskade_engine::Options;

    use super::*;

    #[test]
    fn state_of_a_copy_that_catches_up_outlasts_a_restart_with_the_default_sync() {
        let dir = tempfile::tempdir().unwrap();
        let (engine, _) = Store::open(Options::new(dir.path())).unwrap();
        for state in [WholeState::UpTo(RecordVersion(7)), WholeState::Present, WholeState::Never] {
            WholeStates::load(&engine).replace(&engine, vec![state; PARTITIONS.into()]);
            assert_eq!(WholeStates::load(&engine).of(3), state);
        }
    }
}

//! Reads the state from the topology files of a node that does not run. Invariant: it changes no file.

use std::path::Path;

use openraft::EntryPayload;

use super::error::TopologyError;
use super::log_file;
use super::log_store::LOG_NAME;
use super::state_machine::StateMachine;
use crate::state::ClusterState;

/// Returns the state after the last entry of the log in `dir`. That entry may not be known to be committed: a
/// node acts on a commit before it has recorded it durably. Blocks.
///
/// # Errors
/// A file is missing, damaged, or of a newer release.
pub fn last_state(dir: &Path) -> Result<ClusterState, TopologyError> {
    let path = dir.join(LOG_NAME);
    let bytes = std::fs::read(&path).map_err(|error| TopologyError::io("read", &path, error))?;
    let (log, _) = log_file::replay(&path, &bytes)?;
    let machine = StateMachine::open(dir)?;
    if log.purged.is_some_and(|purged| purged.index >= machine.next_index()) {
        return Err(TopologyError::damaged(&path, 0, "no snapshot has the entries before its first one"));
    }
    let mut state = ClusterState::clone(&machine.watch().borrow());
    for (_, stored) in log.entries.range(machine.next_index()..) {
        if let EntryPayload::Normal(proposal) = &stored.entry.payload {
            proposal.apply(stored.entry.log_id.leader_id.term, &mut state);
        }
    }
    Ok(state)
}

//! Recognises the files of a newer release, before a start changes anything.
//!
//! A release keeps its new layouts back until the cluster uses its peer protocol. So that version also shows
//! whether this build can read the store. Invariant: this module only reads, and never reports damage.

use std::path::Path;

use openraft::EntryPayload;

use super::error::TopologyError;
use super::log_file;
use super::log_store::{LOG_NAME, VOTE_NAME, read_vote};
use super::state_machine::StateMachine;
use crate::state::{Change, ClusterState, ProtocolVersion};

/// Returns whether the topology log in `dir` has a layout that this build does not know, or has committed a
/// version of the peer protocol above `supported`. Blocks.
pub fn is_of_newer_release(dir: &Path, supported: ProtocolVersion) -> bool {
    uses_protocol_above(dir, supported).unwrap_or_else(
        |error| matches!(error, TopologyError::Format { found, expected, .. } if found >= expected),
    )
}

fn uses_protocol_above(dir: &Path, supported: ProtocolVersion) -> Result<bool, TopologyError> {
    let path = dir.join(LOG_NAME);
    let bytes = std::fs::read(&path).map_err(|error| TopologyError::io("read", &path, error))?;
    let (log, _) = log_file::replay(&path, &bytes)?;
    read_vote(&dir.join(VOTE_NAME))?;
    let machine = StateMachine::open(dir)?;
    let mut state = ClusterState::clone(&machine.watch().borrow());

    let entries = log.entries.range(machine.next_index()..).map(|(_, stored)| &stored.entry);
    let committed = entries.take_while(|entry| Some(entry.log_id) <= log.committed);
    let proposals = Vec::from_iter(committed.filter_map(|entry| match &entry.payload {
        EntryPayload::Normal(proposal) => Some((entry.log_id.leader_id.term, proposal)),
        _ => None,
    }));
    // A change can be void, which only applying it shows. An ordinary start has none to apply.
    let may_exceed = |change: &Change| match change {
        Change::RaiseProtocol(version) => *version > supported,
        Change::Found { founder, .. } => founder.protocol > supported,
        other => matches!(other, Change::TakeOver(_)),
    };
    let last = proposals.iter().rposition(|(_, proposal)| proposal.changes.iter().any(may_exceed));
    for (term, proposal) in proposals.iter().take(last.map_or(0, |last| last + 1)) {
        proposal.apply(*term, &mut state);
    }
    Ok(state.protocol_version > supported)
}

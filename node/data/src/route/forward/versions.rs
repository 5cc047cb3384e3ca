//! Keeps calls, collections and databases out of a cluster that still uses version 1 of the peer protocol,
//! and patches out of one below version 4.
//!
//! The entry node refuses them, so none of their records is written or sent. A primary takes them from any
//! node, because its own committed state may lag.

use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::ClusterState;
use caskade_engine::slots::is_reserved;
use caskade_engine::spaces::is_internal;
use caskade_kv::{Action, Failure, Operation, PageRequest, Step, is_head};

use crate::shared::Shared;

/// Returns whether a node of protocol 1 would misread the operation, or a record that it writes.
#[inline]
pub(super) fn needs_protocol_2(Operation { key, action }: &Operation) -> bool {
    match action {
        Action::Transaction(transaction) => {
            transaction.steps.iter().any(step_needs_it) || transaction.keys().any(|key| is_of_a_database(key))
        }
        Action::Call(_) | Action::Pages(_) | Action::ReadRecord | Action::Stamp { .. } | Action::Once(_) => {
            true
        }
        Action::Set { user_flags, .. } if is_head(*user_flags) => true,
        _ => is_of_a_database(key),
    }
}

fn step_needs_it(step: &Step) -> bool {
    match step {
        Step::One(operation) => needs_protocol_2(operation),
        Step::Load { entries, .. } => entries.iter().any(|(_, entry)| is_head(entry.user_flags)),
        _ => false,
    }
}

#[inline]
fn is_of_a_database(key: &[u8]) -> bool {
    is_reserved(key) && !is_internal(key)
}

/// Replaces reads of records of any type by reads of strings, the only type of protocol 1.
fn read_strings(action: &mut Action) {
    match action {
        Action::ReadRecord => *action = Action::Read,
        Action::Transaction(transaction) => {
            for step in &mut transaction.steps {
                if let Step::One(operation) = step {
                    read_strings(&mut operation.action);
                }
            }
        }
        _ => {}
    }
}

/// Gives an operation a form that all members decode.
///
/// # Errors
/// It has none.
pub(super) fn fit_to_protocol(state: &ClusterState, operation: &mut Operation) -> Result<(), Failure> {
    if let Action::Pages(request) = &operation.action
        && matches!(**request, PageRequest::Patch { .. })
        && !state.uses_protocol_4()
    {
        let text = "a patch needs version 4 of the peer protocol; nothing was done; upgrade all nodes";
        return Err(Failure::Refused(text.into()));
    }
    if state.uses_protocol_2() || planted(Mutation::HeadUnderProtocol1) {
        return Ok(());
    }
    read_strings(&mut operation.action);
    if needs_protocol_2(operation) { Err(refusal(state)) } else { Ok(()) }
}

/// Checks a step of the driver, whose writes reach the primaries as records and pass no router.
///
/// # Errors
/// A member may be unable to decode these records or their events.
pub(in crate::route) fn check_step(shared: &Shared, step: &Step) -> Result<(), Failure> {
    if !step_needs_it(step) || !step.writes() {
        return Ok(());
    }
    let state = &shared.view.load().state;
    if state.uses_protocol_2() || planted(Mutation::HeadUnderProtocol1) {
        Ok(())
    } else {
        Err(refusal(state))
    }
}

fn refusal(state: &ClusterState) -> Failure {
    let names = state.names_without_protocol_2();
    let remedy = match names.is_empty() {
        true => "retry".to_owned(),
        false => format!("upgrade these nodes, or remove their setting protocol_max: {}", names.join(", ")),
    };
    Failure::Refused(format!(
        "this command needs version 2 of the peer protocol, and the cluster uses version 1; nothing was \
         done; {remedy}"
    ))
}

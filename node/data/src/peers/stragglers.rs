//! Keeps the commands that a standstill has not waited for away from its keys.
//!
//! A standstill waits only for the nodes that are up when it begins. Invariant (rule R34): until it ends, a
//! primary serves no other node's request on the keys that it has stopped. That node retries.

use caskade_base::databases::Numbering;
use caskade_base::id::NodeId;
use caskade_engine::spaces::{Database, Space, space_of};
use caskade_kv::{Action, Operation, TwoPhase};

use crate::message::Request;
use crate::partition::DataBug;
use crate::shared::Shared;

/// Returns whether a standstill has stopped the clients of a stored database.
fn stops(held: &Numbering, stored: Database) -> bool {
    held.flush.as_ref().is_none_or(|flush| !flush.is_long || flush.covers(stored))
}

fn stops_key(held: &Numbering, key: &[u8]) -> bool {
    matches!(space_of(key), Space::Keys(stored) if stops(held, stored))
}

fn stops_operation(held: &Numbering, Operation { key, action }: &Operation) -> bool {
    let is_stopped = |key: &bytes::Bytes| stops_key(held, key);
    match action {
        Action::TwoPhase(_, TwoPhase::Acquire { keys, .. } | TwoPhase::Hide { keys, .. }) => {
            keys.iter().any(is_stopped)
        }
        // The standstill itself waits for the end of transactions.
        Action::TwoPhase(..) => false,
        Action::Transaction(transaction) => transaction.keys().any(is_stopped),
        Action::Once(once) => once.transaction().is_some_and(|it| it.keys().any(is_stopped)),
        _ => is_stopped(key),
    }
}

fn stops_request(held: &Numbering, request: &Request) -> bool {
    match request {
        Request::Execute(operation) => stops_operation(held, operation),
        Request::Read(all) | Request::Write(all) => all.iter().any(|it| stops_operation(held, it)),
        Request::Look(looks) => looks.iter().any(|(key, _)| stops_key(held, key)),
        Request::KeysPage { .. } | Request::KeysInOrder { .. } => stops(held, 0),
        Request::KeysPageOf { listing, .. } => stops(held, listing.namespace.stored),
        Request::KeysInOrderOf { namespace, .. } => stops(held, namespace.stored),
        Request::Delegate(_) | Request::CountOf { .. } | Request::Census(_) => true,
        _ => false,
    }
}

impl Shared {
    /// Returns whether the request of a peer must wait for the end of a standstill.
    #[inline]
    pub(super) fn is_straggler(&self, from: NodeId, request: &Request) -> bool {
        self.must_wait(from, |held| stops_request(held, request))
    }

    /// Does the same for an operation that this node repeats. It may have become the primary meanwhile.
    pub(crate) fn is_own_straggler(&self, operation: &Operation) -> bool {
        self.must_wait(self.node, |held| stops_operation(held, operation))
    }

    #[inline]
    fn must_wait(&self, from: NodeId, is_stopped: impl FnOnce(&Numbering) -> bool) -> bool {
        let Some(held) = self.databases.held() else { return false };
        let Some(since) = held.standstill_since() else { return false };
        let state = self.state();
        let has_settled = state.is_up(from) && state.member(from).is_some_and(|member| member.since <= since);
        let is_author = || held.author.as_ref().is_some_and(|author| author.starts_with(&from.to_string()));
        !has_settled && !is_author() && is_stopped(&held) && !DataBug::ServesStragglers.is_planted()
    }
}

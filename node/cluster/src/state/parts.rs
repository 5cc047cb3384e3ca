//! Parts that the committed state gains from version 2 of the peer protocol on
//! (docs/design/cluster.md#growth-of-the-state).
//!
//! A part is a document with a number, of the cluster or of one member. Its text is one value in bincode. A
//! build that does not know a number keeps the text as it is, in memory and in its snapshots.
//!
//! Invariants: the layout of a number never changes, and no number is used twice. A state of version 1 has no
//! part. The parts of a member end with its membership.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::documents::{DOCUMENT_BYTES_MAX, Document, DocumentName};
use caskade_base::id::{Epoch, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ClusterState;

/// Number of the cluster's lineage.
pub(super) const LINEAGE: u16 = 1;
/// Number of the terms with which the last stretches of the lineage began.
pub(super) const FIRST_TERMS: u16 = 2;
/// Number of a member's last starts.
pub(super) const STARTS: u16 = 3;
/// Number of a member's copies from a lost branch that are not merged yet.
pub(super) const BRANCH_COPIES: u16 = 4;
/// Number of the terms with which partitions began empty.
pub(super) const EMPTIED: u16 = 5;
/// Number of the sizes of the homes.
pub(super) const HOMES: u16 = 6;
/// Number of the absences of copies.
pub(super) const ABSENCES: u16 = 7;
/// Number of the versions from which the last failovers continued.
pub(super) const FAILOVERS: u16 = 8;
/// Number of the bounds with which the last takeover gave copies up.
pub(super) const GIVEN_UP: u16 = 9;
/// Number of the former member whose place a member has taken.
pub(super) const PREDECESSOR: u16 = 10;
/// Number of the terms that began with a gap in the feed of changes.
pub(super) const FEED_GAPS: u16 = 11;
/// Number of the copies for which partitions wait after a directory went back.
pub(super) const AWAITED: u16 = 14;
/// Number of the correction of cluster time.
pub(super) const CORRECTION: u16 = 15;
// `DocumentName::DATABASES` has number 16. The front ends write it, in JSON.
// `DocumentName::LIMITS` has number 17, and `DocumentName::PAUSE` number 21.
/// Number of the members that run on one kernel.
pub(super) const KERNELS: u16 = 18;

/// Returns the text of a part with this value.
pub(super) fn text_of<T: Serialize>(value: &T) -> Bytes {
    // Lists and maps of numbers always encode.
    bincode::serde::encode_to_vec(value, bincode::config::standard()).unwrap_or_default().into()
}

impl ClusterState {
    /// Returns the epoch of the newest change of a document that decides the outcome of requests. The
    /// numbering of the databases is left out, because it changes only while all nodes hold their requests.
    pub fn shared_epoch(&self) -> Epoch {
        let names = [
            DocumentName::Users,
            DocumentName::Libraries,
            DocumentName::Settings,
            DocumentName::LIMITS,
            DocumentName::PAUSE,
        ];
        names.iter().filter_map(|name| Some(self.documents.get(name)?.since)).max().unwrap_or(0)
    }

    /// Returns the value of a part; the default if the state lacks it.
    pub(super) fn part<T: DeserializeOwned + Default>(&self, number: u16, node: Option<NodeId>) -> T {
        let config = bincode::config::standard().with_limit::<{ 16 * DOCUMENT_BYTES_MAX }>();
        let document = self.documents.get(&DocumentName::Part { number, node });
        let value = document.and_then(|part| bincode::serde::decode_from_slice(&part.text, config).ok());
        value.map(|(value, _)| value).unwrap_or_default()
    }

    /// Replaces the value of a part.
    pub(super) fn set_part<T: Serialize>(
        &mut self,
        number: u16,
        node: Option<NodeId>,
        value: &T,
        since: Epoch,
    ) {
        let document = Document { since, text: text_of(value) };
        Arc::make_mut(&mut self.documents).insert(DocumentName::Part { number, node }, document);
    }

    /// Removes a part.
    pub(super) fn remove_part(&mut self, number: u16, node: Option<NodeId>) {
        Arc::make_mut(&mut self.documents).remove(&DocumentName::Part { number, node });
    }

    /// Returns the members that have a part of this number, each with the epoch of the part's last change.
    pub(super) fn members_with_part(&self, number: u16) -> impl Iterator<Item = (NodeId, Epoch)> {
        let parts = self.documents.range(DocumentName::Part { number, node: Some(NodeId::default()) }..);
        parts.map_while(move |(name, part)| match name {
            DocumentName::Part { number: found, node } if *found == number => Some(((*node)?, part.since)),
            _ => None,
        })
    }

    /// Removes all parts of a node that is no longer a member.
    pub(super) fn forget_parts(&mut self, former: NodeId) {
        let is_its =
            |name: &DocumentName| matches!(name, DocumentName::Part { node, .. } if *node == Some(former));
        Arc::make_mut(&mut self.documents).retain(|name, _| !is_its(name));
    }
}

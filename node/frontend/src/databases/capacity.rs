//! The limits of the databases, as the front ends show and change them.

use std::time::Duration;

use caskade_api::capacity::DatabaseLimit;
use caskade_base::documents::DocumentName;
use caskade_data::{Limit, Plane};

use super::moves;
use crate::node::Node;

/// Attempts of a change that other changes overtake.
const CHANGE_TRIES: usize = 8;
/// Longest wait of each for the end of a swap or a flush.
const HOLD_WAIT: Duration = Duration::from_secs(1);

/// Returns the limit of one database; without one, 0 bytes and no eviction, as Redis reports that.
pub(crate) fn limit_of(plane: &Plane, number: u16) -> DatabaseLimit {
    plane.capacity().limits().into_iter().find(|limit| limit.database == number).unwrap_or_default()
}

/// Sets or removes the limit of a database, and waits until that holds on every node.
///
/// # Errors
/// The text states whether the limit has changed.
pub(crate) async fn set_limit(node: &dyn Node, number: u16, limit: Option<Limit>) -> Result<(), String> {
    let capacity = node.plane().capacity();
    let directory = node.plane().directory();
    for _ in 0..CHANGE_TRIES {
        // Under a hold, another node may have acknowledged a swap that this one lacks.
        let free = tokio::time::timeout(HOLD_WAIT, directory.wait_for(|numbering| !numbering.is_held));
        let Ok(numbering) = free.await else { continue };
        // A limit of the spare database would reject or evict the writes of the mover.
        if limit.is_some() {
            moves::check_access(&numbering.databases, number, None).map_err(|bar| bar.to_string())?;
        }
        let document = node.document(DocumentName::LIMITS);
        let text = capacity.with_limit(&document, (&numbering.databases, number), limit);
        let written = node.write_document(DocumentName::LIMITS, document.since, text.into()).await;
        let unknown = "the coordinator did not confirm the limit; it may or may not have changed; repeat the \
                       command; `caskctl status` shows which nodes are down";
        if written.map_err(|_| unknown)? {
            // The limit holds already. The reply also waits for its first count, by which eviction begins.
            capacity.confirm_all(node.document(DocumentName::LIMITS).since).await;
            return Ok(());
        }
    }
    Err("other changes of the databases take long; nothing was changed; retry".to_owned())
}

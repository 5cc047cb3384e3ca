//! Finds the pages that a former head has named.
//!
//! A page is known by its checksum, so any copy may answer, however short its history is.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_engine::Version;
use caskade_engine::spaces::{Space, TreeId, page_key};
use caskade_kv::Failure;
use caskade_kv::collection::Pointer;

use super::LookBack;

/// Bytes of pages after which an answer ends.
const ANSWER_BYTES: usize = 2 << 20;

impl LookBack {
    /// Returns the first of these pages, by number and checksum; `None` for one that this node does not find.
    /// `version` is that of the head.
    ///
    /// # Errors
    /// The disk failed.
    pub async fn pages(
        self: Arc<Self>,
        (partition, id): (Partition, TreeId),
        version: Version,
        pages: Vec<(u64, u64)>,
    ) -> Result<Vec<Option<Bytes>>, Failure> {
        let spools = Arc::clone(&self.spools);
        self.look_up(move |shared| {
            let keys: Vec<Bytes> =
                pages.iter().map(|(number, _)| page_key(partition, id, *number).into()).collect();
            shared.engine.read_near_in(&spools, (partition, &keys), version, ANSWER_BYTES, |index, page| {
                pages.get(index).is_some_and(|(_, checksum)| Pointer::has_checksum(page, *checksum))
            })
        })
        .await
    }

    /// Returns whether this node's copy of a partition has keys of another database than 0.
    pub fn has_types(&self, partition: Partition) -> bool {
        let spaces = self.shared.engine.spaces(partition);
        spaces.iter().any(|(space, _)| matches!(space, Space::Keys(1..)))
    }
}

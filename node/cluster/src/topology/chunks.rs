//! The transfer of a snapshot in chunks, because a snapshot can exceed one message.

use serde::{Deserialize, Serialize};

use super::codec;
use super::types::{LogId, Snapshot, SnapshotMeta, StoredMembership, Vote};

/// Bytes of a snapshot in one message.
pub(super) const CHUNK_BYTES: usize = 1 << 20;

/// A part of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Chunk {
    /// The sender's vote.
    pub(super) vote: Vote,
    last_log_id: Option<LogId>,
    last_membership: StoredMembership,
    position: Position,
    data: Vec<u8>,
    is_last: bool,
}

/// A place in the bytes of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// Differs between snapshots whose bytes differ.
    snapshot: String,
    offset: u64,
}

impl Chunk {
    /// Returns the chunks of `snapshot`, in order.
    pub(super) fn split(vote: Vote, snapshot: &Snapshot) -> impl Iterator<Item = Self> {
        let Snapshot { meta, snapshot: bytes } = snapshot;
        let name = format!("{}-{:08x}", meta.last_log_id.map_or(0, |id| id.index), crc32fast::hash(bytes));
        (0..).step_by(CHUNK_BYTES).zip(bytes.chunks(CHUNK_BYTES)).map(move |(offset, data)| Self {
            vote,
            last_log_id: meta.last_log_id,
            last_membership: meta.last_membership.clone(),
            position: Position { snapshot: name.clone(), offset: offset as u64 },
            data: data.to_vec(),
            is_last: offset + data.len() == bytes.len(),
        })
    }

    /// Rejects a chunk of a snapshot that could not be decoded, before it fills the receiver's memory.
    pub(super) fn check_size(&self) -> Result<(), String> {
        if self.position.offset.saturating_add(self.data.len() as u64) > codec::BYTES_MAX as u64 {
            return Err(format!("the snapshot exceeds {} bytes", codec::BYTES_MAX));
        }
        Ok(())
    }
}

/// The chunks of one snapshot that have arrived.
#[derive(Default)]
pub(super) struct Assembly {
    snapshot: String,
    bytes: Vec<u8>,
}

impl Assembly {
    /// Adds `chunk`, and returns the snapshot if that completes it. A sender may repeat a chunk.
    ///
    /// # Errors
    /// The expected and the received position, if chunks are missing before this one.
    pub(super) fn add(&mut self, chunk: Chunk) -> Result<Option<Snapshot>, (Position, Position)> {
        let Chunk { last_log_id, last_membership, position, data, is_last, .. } = chunk;
        let arrived = if position.snapshot == self.snapshot { self.bytes.len() as u64 } else { 0 };
        if position.offset > arrived {
            return Err((Position { offset: arrived, ..position.clone() }, position));
        }
        self.snapshot = position.snapshot;
        self.bytes.truncate(position.offset as usize);
        self.bytes.extend(data);
        let meta = SnapshotMeta { last_log_id, last_membership };
        Ok(is_last.then(|| Snapshot { meta, snapshot: std::mem::take(self).bytes }))
    }
}

//! The files of the topology log: reads those of release 13ac6ed, and writes those of release 8164da6.
//!
//! ```text
//! log       | magic 8 | version u32 = 1 | created u64 | crc u32 of what precedes it | record | record | ...
//! record    | magic 4 | crc u32 of the rest | length u32 | durable u64 | body: length bytes |
//! snapshot  | magic 8 | version u32 = 1 | crc u32 of version, length, body | length u64 | body |
//! ```
//! The two releases differ in the magics of the files, and in the changes and the state within the bodies
//! ([`super::layout`]). Numbers are little-endian. A record that is not whole is a torn tail, unless
//! `created` or the `durable` of a later record is above its offset: then the log is rejected as damaged.

use std::collections::BTreeMap;

use caskade_base::id::NodeId;
use caskade_cluster::state::Change;
use openraft::vote::leader_id_adv::CommittedLeaderId;
use openraft::{EmptyNode, Membership};
use serde::{Deserialize, Serialize};

use super::layout::{self, Proposal, State, decode, encode};

const OLD_LOG_MAGIC: &[u8] = b"CASKTLOG";
const OLD_SNAPSHOT_MAGIC: &[u8] = b"CASKSNAP";
const NEW_LOG_MAGIC: &[u8] = b"CKADTLOG";
const NEW_SNAPSHOT_MAGIC: &[u8] = b"CKADTSNP";
const VERSION: [u8; 4] = 1_u32.to_le_bytes();
/// Bytes of the header of either file.
const HEADER_BYTES: usize = 24;
/// Offset of `created` in the header of a log.
const CREATED_AT: usize = 12;
const RECORD_MAGIC: [u8; 4] = [0xc7, b'T', b'R', 0x1d];
const RECORD_HEADER_BYTES: usize = 20;

type Leader = CommittedLeaderId<u64, NodeId>;
pub(super) type LogId = openraft::LogId<Leader>;
type SnapshotMeta = openraft::SnapshotMeta<Leader, Membership<NodeId, EmptyNode>>;

/// An entry with changes of type `C`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry<C> {
    pub(super) log_id: LogId,
    pub(super) payload: Payload<C>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Payload<C> {
    Blank,
    Normal(Proposal<C>),
    Membership(Membership<NodeId, EmptyNode>),
}

/// The body of a record.
#[derive(Serialize, Deserialize)]
pub(super) enum Record<C> {
    Entry(Entry<C>),
    /// Entries from this index on are void.
    Truncate(u64),
    /// A snapshot contains the entries up to this one.
    Purge(LogId),
    Committed(Option<LogId>),
}

/// The log that results from the records of release 13ac6ed.
#[derive(Default)]
pub(super) struct Log {
    pub(super) entries: BTreeMap<u64, Entry<layout::Change>>,
    pub(super) purged: Option<LogId>,
    pub(super) committed: Option<LogId>,
}

/// A snapshot of release 13ac6ed.
#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) meta: SnapshotMeta,
    pub(super) state: State,
}

/// Returns whether these are the bytes of a log of release 13ac6ed, whole or damaged.
pub(super) fn is_old_log(bytes: &[u8]) -> bool {
    bytes.starts_with(OLD_LOG_MAGIC)
}

impl Log {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let created = bytes.get(CREATED_AT..).and_then(<[u8]>::first_chunk).copied().map(u64::from_le_bytes);
        let created = created.filter(|created| bytes.starts_with(&log_header(OLD_LOG_MAGIC, *created)));
        let created = created.ok_or("its header does not match its checksum")?;
        let (mut log, mut offset) = (Self::default(), HEADER_BYTES);
        while let Some((_, body)) = record_at(bytes, offset) {
            match decode(body).map_err(|what| format!("at byte {offset}: {what}"))? {
                Record::Entry(entry) => drop(log.entries.insert(entry.log_id.index, entry)),
                Record::Truncate(from) => drop(log.entries.split_off(&from)),
                Record::Purge(up_to) => log.purged = log.purged.max(Some(up_to)),
                Record::Committed(committed) => log.committed = committed,
            }
            offset += RECORD_HEADER_BYTES + body.len();
        }
        let later = (offset..bytes.len()).filter_map(|at| record_at(bytes, at));
        if later.map(|(durable, _)| durable).fold(created, u64::max) > offset as u64 {
            return Err(format!("the record at byte {offset} was synced, and is not whole"));
        }
        Ok(log)
    }
}

impl Snapshot {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let body = bytes.get(HEADER_BYTES..);
        let body = body.filter(|body| bytes.starts_with(&snapshot_header(OLD_SNAPSHOT_MAGIC, body)));
        let (meta, state): (SnapshotMeta, Vec<u8>) =
            decode(body.ok_or("its header does not match its body")?)?;
        Ok(Self { meta, state: decode(&state)? })
    }
}

/// Returns the field `durable` and the body of the record at this offset, if a whole one begins there.
fn record_at(bytes: &[u8], offset: usize) -> Option<(u64, &[u8])> {
    let (crc, checked) = bytes.get(offset..)?.strip_prefix(&RECORD_MAGIC)?.split_first_chunk()?;
    let (length, rest) = checked.split_first_chunk()?;
    let (durable, rest) = rest.split_first_chunk()?;
    let body = rest.get(..u32::from_le_bytes(*length) as usize)?;
    (*crc == checksum(&[length, durable, body])).then_some((u64::from_le_bytes(*durable), body))
}

/// Returns the snapshot file of release 8164da6 with this state.
pub(super) fn new_snapshot(meta: &SnapshotMeta, state: &State) -> Result<Vec<u8>, String> {
    let body = encode(&(meta, state.encode_as_second_release()?))?;
    Ok([snapshot_header(NEW_SNAPSHOT_MAGIC, &body), body].concat())
}

/// Returns the log file of release 8164da6 with the entries after those of the snapshot.
pub(super) fn new_log(in_snapshot: Option<LogId>, later: Vec<Entry<Change>>) -> Result<Vec<u8>, String> {
    let entries = later.into_iter().map(Record::Entry);
    let records = in_snapshot.map(Record::Purge).into_iter().chain(entries);
    log_file(NEW_LOG_MAGIC, records.chain([Record::Committed(in_snapshot)]))
}

/// Returns a log file whose records are all covered by `created`.
pub(super) fn log_file<C: Serialize>(
    magic: &[u8],
    records: impl IntoIterator<Item = Record<C>>,
) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    for record in records {
        let body = encode(&record)?;
        let (length, durable) = ((body.len() as u32).to_le_bytes(), 0_u64.to_le_bytes());
        bytes.extend([&RECORD_MAGIC[..], &checksum(&[&length, &durable, &body]), &length, &durable].concat());
        bytes.extend(body);
    }
    Ok([log_header(magic, (HEADER_BYTES + bytes.len()) as u64), bytes].concat())
}

fn log_header(magic: &[u8], created: u64) -> Vec<u8> {
    let created = created.to_le_bytes();
    [magic, &VERSION, &created, &checksum(&[magic, &VERSION, &created])].concat()
}

fn snapshot_header(magic: &[u8], body: &[u8]) -> Vec<u8> {
    let length = (body.len() as u64).to_le_bytes();
    [magic, &VERSION, &checksum(&[&VERSION, &length, body]), &length].concat()
}

fn checksum(parts: &[&[u8]]) -> [u8; 4] {
    let mut crc = crc32fast::Hasher::new();
    parts.iter().for_each(|part| crc.update(part));
    crc.finalize().to_le_bytes()
}

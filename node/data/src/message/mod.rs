//! Layout of the data plane's messages to peers.
//!
//! Replication frames are encoded by hand, because every write passes here; all other messages are bincode,
//! in which records have the layout of replication frames.
//!
//! ```text
//! replicate:  kind=1 | position | record ...
//! position:   partition u16 | term u32 | epoch u64 | assigned u64 | session u64 | begins u64 | previous u64
//! record:     version u64 | expiry u64 | user flags u64 | has value u8 | key length u16 | value length u32
//!             | key | value
//! digest:     kind=2 | position
//! clean:      kind=3 | position | up to u64 | transfers from u64
//! timed:      kind=4 | position | time u64 | record ...                                    (protocol 2)
//! any of them: kind+128 | position | unpublished u32 | as above                          (protocol 5)
//! answer:     status u8 | digest u64, of a digest frame only | disk u8
//! ```
//! Integers are little-endian. From the first release on, every change of the layout adds a version to
//! [`caskade_cluster::state::protocol`]; nodes send the old form while the old version is in use.

mod bulk;
pub(super) mod census;
pub(super) mod record_bytes;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use caskade_base::channels::Message;
use caskade_base::databases::Namespace;
use caskade_base::disk::DiskState;
use caskade_base::id::{Epoch, NodeId, Partition, Term};
use caskade_base::tracking::Invalidation;
use caskade_engine::inheritance::{Extent, Offer, Rank};
use caskade_engine::slots::all_partitions;
use caskade_engine::{HEAD, Record, USER_FLAGS_MAX};
use caskade_kv::{Failure, Once, Operation, Outcome, Wait};
use serde::{Deserialize, Serialize};

use super::capacity::{CapacityRequest, Report};
use super::moment::{MomentAnswer, MomentRequest};
use crate::partition::{Looks, Place, Rejection, Seen};
use crate::walk::key_range::KeyRange;

/// Upper bound of the bytes of a request, a bulk message or their answers.
pub(super) const MESSAGE_BYTES_MAX: usize = 80 << 20;
/// Bytes of records in one bulk message, unless a single record is larger. So few that reading and storing
/// them delays requests only for a short time.
pub(super) const BULK_BYTES: usize = 64 << 10;
const KIND_REPLICATE: u8 = 1;
const KIND_DIGEST: u8 = 2;
const KIND_CLEAN: u8 = 3;
const KIND_TIMED: u8 = 4;
const HAS_UNPUBLISHED: u8 = 128;
const POSITION_LEN: usize = 2 + 4 + 8 + 8 + 8 + 8 + 8;
const RECORD_HEADER_LEN: usize = 8 + 8 + 8 + 1 + 2 + 4;

/// Place of a frame in the order of a partition's writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) partition: Partition,
    pub(super) term: Term,
    /// Epoch of the sender's committed state.
    pub(super) epoch: Epoch,
    /// Epoch in which the copy was assigned to the receiver.
    pub(super) assigned: Epoch,
    pub(super) session: u64,
    /// Sequence after which the session begins.
    pub(super) begins: u64,
    /// Last sequence of the frame before it.
    pub(super) previous: u64,
    /// Number of the sequences up to `previous` that the primary has not published. Protocol 5.
    pub(super) unpublished: Option<u32>,
}

impl Position {
    /// Returns the bytes of a frame up to its content.
    fn head_bytes(&self) -> usize {
        1 + POSITION_LEN + self.unpublished.map_or(0, |count| size_of_val(&count))
    }

    /// Returns the place in the session.
    pub(super) fn place(&self) -> Place {
        let Self { assigned, session, begins, previous, .. } = *self;
        Place { assigned, session, begins, previous }
    }
}

/// A frame of the replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReplicationFrame {
    /// The next write: its records, at least one, whose sequences follow `previous`, and its time in the
    /// history.
    Replicate(Position, Vec<Record>, Option<u64>),
    /// Request for the digest after all writes before the frame.
    Digest(Position),
    /// Mark of the version up to which the partition is clean, and the first session whose transfers stay
    /// open.
    Clean(Position, u64, u64),
}

impl ReplicationFrame {
    /// Encodes the frame of a write.
    pub(super) fn replicate(position: Position, records: &[Record], time_ms: Option<u64>) -> Bytes {
        let len = |record: &Record| {
            RECORD_HEADER_LEN + record.key.len() + record.value.as_ref().map_or(0, Bytes::len)
        };
        let head_len = position.head_bytes() + time_ms.map_or(0, |time_ms| size_of_val(&time_ms));
        let mut out = BytesMut::with_capacity(head_len + records.iter().map(len).sum::<usize>());
        put_head(&mut out, if time_ms.is_some() { KIND_TIMED } else { KIND_REPLICATE }, position);
        if let Some(time_ms) = time_ms {
            out.put_u64_le(time_ms);
        }
        records.iter().for_each(|record| put_record(&mut out, record));
        debug_assert_eq!(out.len(), out.capacity(), "a frame that grows is copied");
        out.freeze()
    }

    /// Encodes a request for a digest.
    pub(super) fn digest(position: Position) -> Bytes {
        let mut out = BytesMut::with_capacity(position.head_bytes());
        put_head(&mut out, KIND_DIGEST, position);
        out.freeze()
    }

    /// Encodes a mark of the version up to which the partition is clean, and of the first session whose
    /// transfers stay open.
    pub(super) fn clean(position: Position, up_to: u64, transfers_from: u64) -> Bytes {
        let mut out = BytesMut::with_capacity(position.head_bytes() + 16);
        put_head(&mut out, KIND_CLEAN, position);
        out.put_u64_le(up_to);
        out.put_u64_le(transfers_from);
        out.freeze()
    }

    /// Decodes a frame. Returns `None` if the bytes are not a frame of this protocol.
    pub(super) fn decode(mut body: Bytes) -> Option<Self> {
        let kind = body.try_get_u8().ok()?;
        let position = take_position(&mut body, kind & HAS_UNPUBLISHED != 0)?;
        let kind = kind & !HAS_UNPUBLISHED;
        match kind {
            KIND_REPLICATE | KIND_TIMED => {
                let time_ms = if kind == KIND_TIMED { Some(body.try_get_u64_le().ok()?) } else { None };
                let mut records = vec![take_record(&mut body)?];
                while !body.is_empty() {
                    records.push(take_record(&mut body)?);
                }
                Some(Self::Replicate(position, records, time_ms))
            }
            KIND_CLEAN if body.len() == 16 => {
                let up_to = body.try_get_u64_le().ok()?;
                Some(Self::Clean(position, up_to, body.try_get_u64_le().ok()?))
            }
            KIND_DIGEST if body.is_empty() => Some(Self::Digest(position)),
            _ => None,
        }
    }
}

fn put_head(out: &mut BytesMut, kind: u8, position: Position) {
    out.put_u8(kind | position.unpublished.map_or(0, |_| HAS_UNPUBLISHED));
    out.put_u16_le(position.partition);
    out.put_u32_le(position.term);
    out.put_u64_le(position.epoch);
    out.put_u64_le(position.assigned);
    out.put_u64_le(position.session);
    out.put_u64_le(position.begins);
    out.put_u64_le(position.previous);
    position.unpublished.into_iter().for_each(|count| out.put_u32_le(count));
}

fn take_position(body: &mut Bytes, has_unpublished: bool) -> Option<Position> {
    let partition = body.try_get_u16_le().ok()?;
    if !all_partitions().contains(&partition) {
        return None;
    }
    Some(Position {
        partition,
        term: body.try_get_u32_le().ok()?,
        epoch: body.try_get_u64_le().ok()?,
        assigned: body.try_get_u64_le().ok()?,
        session: body.try_get_u64_le().ok()?,
        begins: body.try_get_u64_le().ok()?,
        previous: body.try_get_u64_le().ok()?,
        unpublished: if has_unpublished { Some(body.try_get_u32_le().ok()?) } else { None },
    })
}

fn put_record(out: &mut BytesMut, record: &Record) {
    let value = record.value.as_deref().unwrap_or_default();
    out.put_u64_le(record.version);
    out.put_u64_le(record.expiry_ms);
    out.put_u64_le(record.user_flags);
    out.put_u8(u8::from(record.value.is_some()));
    out.put_u16_le(record.key.len() as u16);
    out.put_u32_le(value.len() as u32);
    out.put_slice(&record.key);
    out.put_slice(value);
}

fn take_record(body: &mut Bytes) -> Option<Record> {
    let version = body.try_get_u64_le().ok()?;
    let expiry_ms = body.try_get_u64_le().ok()?;
    let user_flags = body.try_get_u64_le().ok().filter(|flags| *flags <= HEAD | USER_FLAGS_MAX)?;
    let has_value = body.try_get_u8().ok()?;
    let key_len = usize::from(body.try_get_u16_le().ok()?);
    let value_len = body.try_get_u32_le().ok()? as usize;
    if has_value > 1 || body.len() < key_len + value_len || (has_value == 0 && value_len > 0) {
        return None;
    }
    let key = body.split_to(key_len);
    let value = body.split_to(value_len);
    Some(Record { key, version, expiry_ms, user_flags, value: (has_value == 1).then_some(value) })
}

/// Encodes the answer to a replication frame. `disk` is the state of the answering node's disk.
///
/// ```text
/// | status u8 | digest u64, if one was asked for | disk u8 |
/// ```
pub(super) fn replication_answer(result: Result<Option<u64>, Rejection>, disk: DiskState) -> Bytes {
    let status = match result {
        // The answer to nearly every write needs no allocation.
        Ok(None) if disk == DiskState::Ok => return Bytes::from_static(&[0, DiskState::Ok as u8]),
        Ok(None) => 0,
        Ok(Some(digest)) => {
            let mut out = BytesMut::with_capacity(10);
            out.put_u8(0);
            out.put_u64_le(digest);
            out.put_u8(disk as u8);
            return out.freeze();
        }
        Err(Rejection::Stale) => 1,
        Err(Rejection::Behind) => 2,
        Err(Rejection::Gap) => 3,
        Err(Rejection::Failed) => 4,
        Err(Rejection::NoRoom) => 5,
    };
    Bytes::copy_from_slice(&[status, disk as u8])
}

/// Decodes the answer to a replication frame, and the state of the answering node's disk if the answer has
/// it. An unknown status counts as a failure.
pub(super) fn read_replication_answer(
    mut body: Bytes,
) -> (Result<Option<u64>, Rejection>, Option<DiskState>) {
    let result = match body.try_get_u8() {
        Ok(0) => Ok(body.try_get_u64_le().ok()),
        Ok(1) => Err(Rejection::Stale),
        Ok(2) => Err(Rejection::Behind),
        Ok(3) => Err(Rejection::Gap),
        Ok(5) => Err(Rejection::NoRoom),
        _ => Err(Rejection::Failed),
    };
    let disk = body.try_get_u8().ok().and_then(DiskState::from_byte);
    (result, disk)
}

/// A record by partition, position and version.
pub type DamagedRecord = (Partition, u64, u64);

/// Damage of one partition on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamagedPartition {
    /// Which partition.
    pub partition: Partition,
    /// Live keys of the copy.
    pub keys: u64,
    /// The store was damaged when it was opened, and the node is the primary: any key may be missing.
    pub lacks: bool,
    /// Of such a copy: live keys whose record is from before the damage was found, and which may be older
    /// than it should be.
    pub uncertain_keys: u64,
    /// Records that are known, and damaged on all copies that answer.
    pub records_total: u64,
    /// Version and position of the first of them, and their keys where these are readable.
    pub records: Vec<(u64, u64, Option<Bytes>)>,
}

/// A request to a partition's primary, or to every node that is a primary.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Executes one operation.
    Execute(Operation),
    /// Returns keys of a partition, from a position in key-hash space on.
    KeysPage { partition: Partition, from: u64, limit: u32 },
    /// Keeps the numbers of the later variants.
    Unused1,
    /// Returns live keys and bytes of each partition that the receiver is primary of.
    Sizes,
    /// Returns the record of this position and version, for a copy on which it is damaged.
    Fetch { partition: Partition, position: u64, version: u64 },
    /// Returns the first keys of a range in partitions that the receiver is primary of.
    KeysInOrder { partitions: Vec<Partition>, range: KeyRange, limit: u32 },
    /// Keeps the numbers of the later variants.
    Unused2,
    /// Asks for the damage of these partitions on the receiver, or of all if none is named.
    Damage { partitions: Vec<Partition> },
    /// Deletes the keys of these damaged records (partition, position, version), in partitions that the
    /// receiver is primary of.
    RemoveDamaged { records: Vec<DamagedRecord> },
    /// Returns records of a partition that are newer than a version.
    Changes(ChangesQuery),
    /// Gives a message to the subscribers on the receiver, and counts them.
    Publish(Message),
    /// Waits for a change of keys that the receiver is primary of: those of the sender's
    /// [`Request::NoteReads`], and all with these prefixes. Ends the calls of earlier sessions.
    Listen { session: u64, prefixes: Vec<Bytes> },
    /// Notes that the sender reads these keys next. Answered at once.
    NoteReads { keys: Vec<Bytes> },
    /// Executes operations that each read one key. Answered at once.
    Read(Arc<Vec<Operation>>),
    /// Counts the keys of those of these partitions, ascending, that the receiver serves. Protocol 2.
    CountOf { partitions: Vec<Partition>, counted: Counted },
    /// Appends a group without records; the answer is a count of 1 if that succeeded. Protocol 2.
    Probe,
    /// Does one step of a moment. Protocol 2.
    Moment(MomentRequest),
    /// Returns the commands of the receiver's clients after a cursor, and keeps it recording. Protocol 2.
    Monitor(Option<MonitorCursor>),
    /// As `KeysPage`, for any database and type. Protocol 2.
    KeysPageOf { listing: Listing, partition: Partition, from: u64, limit: u32 },
    /// As `KeysInOrder`, for any database. The range and the answer have the client's names. Protocol 2.
    KeysInOrderOf { namespace: Namespace, partitions: Vec<Partition>, range: KeyRange, limit: u32 },
    /// Waits until the receiver has the numbering of the databases of this epoch, and has finished its
    /// commands under earlier ones; the answer is a count then. Protocol 2.
    Settle { since: Epoch },
    /// Reports a line of blocked clients. Answered with its turn, or when it is replaced. Protocol 2.
    Wait(Wait),
    /// Passes words to the receiver's Redis front end, and returns its answer. Protocol 2.
    FrontEnd(Vec<Bytes>),
    /// Reads keys with their stamps, or checks these. Answered at once. Protocol 2.
    Look(Looks),
    /// Stops primaries so that their next terms begin empty; the answer is a count of them. Protocol 2.
    Empty(Emptying),
    /// Executes writes of different keys, whose partitions have the same copies. Protocol 2.
    Write(Arc<Vec<Operation>>),
    /// As `Publish`, for messages of a transaction. `places`: the hash of each of its keys, and the version
    /// of that key's partition when it was locked. Protocol 3.
    Announce { messages: Vec<Message>, places: Vec<(u64, u64)> },
    /// Concerns the limits of the databases. Protocol 3.
    Capacity(CapacityRequest),
    /// Passes the history of an in-sync copy on to the sender, whose own begins at `since_ms`. A primary
    /// names its newest version. The answer is a count if nothing is left to do. Protocol 5.
    Bequeath { partition: Partition, term: Term, since_ms: u64, up_to: Option<u64> },
    /// A script that is going to write here has seen this time, in microseconds. Protocol 5.
    ShownTime(u64),
    /// Concerns the messages of the sender. Protocol 5.
    Publisher(crate::subscribers::publishers::Notice),
    /// Execute a piece of a pipeline in a group of this node, with its receipt. Protocol 6.
    Delegate(Box<Once>),
    /// Asks the broker to send messages to all nodes. Protocol 7.
    Relay(Arc<crate::subscribers::batch::Batch>),
    /// Messages from the broker of the state with this epoch. The answer has their counts. Protocol 7.
    Relayed { epoch: Epoch, batch: Arc<crate::subscribers::batch::Batch> },
    /// Passes an encoded request about messages on to a node that the sender may not reach. Protocol 7.
    Via { to: NodeId, request: Bytes },
    /// As `Settle`, for the pause of the clients. Protocol 7.
    SettlePause { since: Epoch },
    /// Does one step of a census. Protocol 7.
    Census(census::CensusRequest),
}

/// The partitions that a flush asks one node to empty.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Emptying {
    pub(crate) partitions: Vec<Partition>,
    /// The flushed database, if the others must stay.
    pub(crate) only: Option<u16>,
    /// Cluster time after which the request is void.
    pub(crate) until_ms: u64,
}

/// The keys that a walk lists. The default is all of stored database 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// Their database.
    pub namespace: Namespace,
    /// The flags of a head of their type, or 0 for strings; `None`: they have any type.
    pub type_flags: Option<u64>,
}

/// The numbers of the keys of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseSize {
    /// All live keys.
    pub keys: u64,
    /// The live keys with an expiry.
    pub expiring: u64,
}

/// The sizes of the stored databases that have keys.
pub type DatabaseSizes = BTreeMap<u16, DatabaseSize>;

/// The keys that a request counts.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Counted {
    /// All live keys of stored database 0.
    Live,
    /// Those of them with an expiry.
    Expiring,
    /// Both, in each database.
    Databases,
}

/// Answer to a [`Request`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// To `Execute`.
    Outcome(Outcome),
    /// To `Execute`, `KeysPage` and `KeysInOrder`: the operation failed for good. To `Fetch`: the record may
    /// be whole, but cannot be read at present.
    Failed(Failure),
    /// The answering node is not the serving primary, or not yet, or no longer: nothing was done.
    NotPrimary {
        /// Epoch of the state it has applied. A requester with a newer state retries soon, because this node
        /// will apply that state, too.
        epoch: Epoch,
    },
    /// To `KeysPage`.
    Keys { keys: Vec<Bytes>, next: Option<u64> },
    /// To `Publish` and `NoteReads`; to `RemoveDamaged` the records whose keys are deleted.
    Count(u64),
    /// To `Sizes`: partition, keys, bytes.
    Sizes(Vec<(Partition, u64, u64)>),
    /// To `Fetch`: `None` if the record is damaged on the answering node, too, or absent.
    Record(#[serde(with = "record_bytes::optional")] Option<Record>),
    /// To `KeysInOrder`.
    KeysInOrder { keys: Vec<Bytes>, next: Option<Bytes> },
    /// Of `Damage`: partitions that are damaged, and those that were named; places in data files, in words.
    Damage { partitions: Vec<DamagedPartition>, places: Vec<String> },
    /// To `Changes`.
    Changes(NewRecords),
    /// To `Listen`.
    Invalidated(Invalidation),
    /// To `Execute` and to walks: a transaction over several partitions has locked keys: nothing was done.
    Locked,
    /// To `Read`: the results of its first operations. `None`, or no element: this operation has no result
    /// at once, and must be sent by `Execute`.
    Read(Vec<Option<Result<Outcome, Failure>>>),
    /// To `CountOf`: the counted partitions, ascending, and the sum of their keys.
    CountOf { partitions: Vec<Partition>, count: u64 },
    /// To `Moment`.
    Moment(MomentAnswer),
    /// To `Monitor`.
    Monitor(MonitorPage),
    /// To `CountOf` by databases: the counted partitions, ascending, and the sums of their keys.
    SizesOf { partitions: Vec<Partition>, sizes: DatabaseSizes },
    /// To `FrontEnd`.
    Words(Vec<Bytes>),
    /// To `Look`, for its first keys.
    Seen(Vec<Seen>),
    /// To `Write`: a result for each operation. `None`: nothing was done; it must be sent by `Execute`.
    Written(Vec<Option<Result<Outcome, Failure>>>),
    /// To `Announce`: the number of the subscribers of each message.
    Counts(Vec<u64>),
    /// To a round of `Capacity`.
    Capacity(Box<Report>),
    /// To `Relay`.
    Relayed(Box<crate::subscribers::batch::Relayed>),
    /// To `Census`.
    Census(Box<census::CensusAnswer>),
}

/// A place in the commands that a node records for monitors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MonitorCursor {
    /// The recording: the start of its process, and its number there.
    pub(crate) recording: (u64, u64),
    /// Number of the next line.
    pub(crate) line: u64,
}

/// A recorded command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MonitorLine {
    /// Wall clock of the node, in microseconds since 1970.
    pub(crate) at_us: u64,
    pub(crate) text: Bytes,
}

/// Recorded commands, oldest first.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MonitorPage {
    pub(crate) lines: Vec<MonitorLine>,
    /// Lines between the cursor and these, which the node no longer has.
    pub(crate) dropped: u64,
    pub(crate) next: MonitorCursor,
}

/// A primary's request to a replica during a transfer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Bulk {
    pub(super) partition: Partition,
    pub(super) term: Term,
    /// Epoch in which the copy was assigned to the receiver.
    pub(super) assigned: Epoch,
    /// Session of the transfer.
    pub(super) session: u64,
    pub(super) action: BulkAction,
}

/// Action of a [`Bulk`] request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum BulkAction {
    /// Keeps the numbers of the later variants.
    Unused,
    /// Returns the keys of the records at these positions.
    Keys(Vec<u64>),
    /// Stores these records; the highest version wins. Rejected if the transfer is closed.
    Store(#[serde(with = "record_bytes")] Vec<Record>),
    /// Returns the records at these positions, including tombstones, as many as fit.
    Records(Vec<u64>),
    /// Lists a bounded number of records, from this position on. Protocol 2.
    InventoryPage { from: u64 },
    /// Stores these records like `Store`, with their times in the history. Protocol 2.
    StoreTimed {
        #[serde(with = "record_bytes")]
        records: Vec<Record>,
        times_ms: Vec<u64>,
    },
    /// Performs a step by which the replica inherits the primary's history. Protocol 2.
    Inherit(InheritStep),
    /// Lists the records at these positions, and those above a version. Protocol 4.
    Newest { after: u64, positions: Vec<u64> },
    /// Asks an unmerged copy which keys it knows to be deleted without a tombstone. Protocol 5.
    Forgotten,
    /// Fetches like `Records` the newest records up to a version, also replaced ones. The positions ascend.
    /// Protocol 5.
    Former { up_to: u64, positions: Vec<u64> },
    /// Asks for the room of a copy, without bytes if it returns; answered by `Stored` or `NoRoom`.
    /// Protocol 5.
    Reserve { bytes: u64, records: u64 },
    /// Asks an unmerged copy for the highest version that its side's primaries after this term began with.
    /// Protocol 7.
    ContinuedFrom(Term),
}

/// A step by which a replica inherits the history of its primary: see [`caskade_engine::inheritance`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum InheritStep {
    /// Asks whether the replica keeps a history.
    Begin,
    /// Compares an offer with the replica's history, which drops the versions that only it has.
    Compare(OfferedVersions),
    /// Adds former records to the history; each has the times of its write and of its end.
    Add {
        #[serde(with = "record_bytes")]
        records: Vec<Record>,
        times_ms: Vec<(u64, u64)>,
    },
    /// Declares the history of the copy that is syncing since this epoch complete from `since_ms` on.
    /// `store_ms` repeats the answer to `Begin`.
    End { syncing_since: Epoch, since_ms: u64, store_ms: u64 },
    /// Declares that an in-sync replica has other writes than the primary: it claims no past until `End`.
    Doubt,
}

/// An [`Offer`] in few bytes: each version and time is the difference to the one before it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OfferedVersions {
    since_ms: u64,
    up_to: u64,
    ranks: [(u128, u64); 2],
    steps: Vec<(u64, i64)>,
}

impl From<&Offer> for OfferedVersions {
    fn from(Offer { extent, first, last, versions }: &Offer) -> Self {
        let before = [(0, 0)].iter().chain(versions);
        let step = |(this, before): (&(u64, u64), &(u64, u64))| {
            (this.0.wrapping_sub(before.0), this.1.wrapping_sub(before.1).cast_signed())
        };
        let (ranks, steps) = ([first, last].map(|rank| (rank.key, rank.age)), versions.iter().zip(before));
        Self { since_ms: extent.since_ms, up_to: extent.up_to, ranks, steps: steps.map(step).collect() }
    }
}

impl From<OfferedVersions> for Offer {
    fn from(OfferedVersions { since_ms, up_to, ranks, steps }: OfferedVersions) -> Self {
        let [first, last] = ranks.map(|(key, age)| Rank { key, age });
        let versions = steps.into_iter().scan((0_u64, 0_u64), |sum, (version, time_ms)| {
            *sum = (sum.0.wrapping_add(version), sum.1.wrapping_add_signed(time_ms));
            Some(*sum)
        });
        Self { extent: Extent { since_ms, up_to }, first, last, versions: versions.collect() }
    }
}

/// Answer to a [`Bulk`] request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum BulkAnswer {
    /// Position, version, whether it is a tombstone; ascending.
    Inventory(Vec<(u64, u64, bool)>),
    /// The requested keys.
    Keys(Vec<Bytes>),
    Stored,
    /// Nothing was done, for this reason.
    Refused(String),
    /// All records at the first `positions` of the requested positions.
    Records {
        #[serde(with = "record_bytes")]
        records: Vec<Record>,
        positions: u32,
    },
    /// As `Inventory`: all records from the requested position up to `next`; `None`: up to the end.
    InventoryPage {
        entries: Vec<(u64, u64, bool)>,
        next: Option<u64>,
    },
    /// To [`InheritStep::Begin`]: the replica keeps changes from `from_ms` on, and its store has lost none
    /// since `store_ms`.
    KeepsHistory {
        from_ms: u64,
        store_ms: u64,
    },
    /// To [`InheritStep::Begin`]: the replica's node keeps no history.
    KeepsNoHistory,
    /// To [`InheritStep::Compare`]: indices of the versions that the replica lacks, whether it has dropped
    /// others, and the time from which on the histories are equal if neither is the case.
    Compared {
        missing: Vec<u32>,
        has_dropped: bool,
        equal_since_ms: u64,
    },
    /// To [`BulkAction::Newest`]: the records, unless they are too many, and the copy's highest version.
    Newest {
        entries: Option<Vec<(u64, u64, bool)>>,
        highest: u64,
    },
    /// To [`BulkAction::Forgotten`]: the copy has had every record of its side up to `own`, and every record
    /// of the primary's side up to `shared`.
    Forgotten {
        own: u64,
        shared: u64,
    },
    NoRoom,
    /// To [`BulkAction::ContinuedFrom`]: that version; `u64::MAX` if the copy knows of no failover.
    ContinuedFrom(u64),
}

/// A reader's request for the changes of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesQuery {
    /// The partition.
    pub partition: Partition,
    /// Version up to which the reader has all changes; `None`: the newest one.
    pub after: Option<u64>,
    /// Upper bound of the records of the page.
    pub count: NonZeroU32,
    /// Time to wait for a change if there is none, in milliseconds.
    pub wait_ms: u64,
}

/// Records of a partition in the order of their versions, tombstones included.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRecords {
    /// The records.
    #[serde(with = "record_bytes")]
    pub records: Vec<Record>,
    /// Version up to which these are all new records: the next page begins after it.
    pub up_to: u64,
    /// Digest of the live keys at that version, if it is the newest; `None`: there are newer records.
    pub digest: Option<u64>,
    /// Version after which the node knows every change: see [`caskade_api::feed`].
    pub horizon: u64,
}

#[cfg(test)]
mod tests;

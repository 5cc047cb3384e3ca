//! A mirror of a cluster in an object store: it sends new records as segments, and keeps only an index.
//!
//! It continues the chain of the newest backup, or of an interrupted command. It reads that chain first: that
//! builds the index, and finds damage. A partition with a damaged segment is copied again. A chain that is
//! long, or mostly dead, is not continued.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use caskade_engine::options::Budget;
use caskade_engine::slots::{Partition, all_partitions, partition_of};
use caskade_engine::{Record, Version};
use parking_lot::Mutex;

use super::super::bucket::{Bucket, Put};
use super::super::create::Contents;
use super::super::description::{Description, PartitionState};
use super::super::trees::Broken;
use super::catalog::{Catalog, publish};
use super::index::Index;
use super::manifest::{Chain, Manifest, Origin, Partitions, SEGMENTS, Segment};
use super::notes::{self, Activity, Claim, Found, Note, Progress};
use super::objects::Objects;
use super::replay::Replay;
use super::segment;
use crate::mirror::Mirror;

/// Bytes at which a segment ends.
const SEGMENT_BYTES: usize = 8 << 20;
/// Bytes of one partition that make a segment of their own, so that a restore reads them together.
const ALONE_BYTES: usize = 4 << 20;
/// Bytes of blocks that wait for their segment: room for each partition that is being copied, and a segment.
/// Beyond them, the copy waits.
const WAITING_BYTES_MAX: usize = 8 * ALONE_BYTES + SEGMENT_BYTES;
/// Maximum number of backups whose segments form one chain. A restore reads all of them at one time. The next
/// backup begins a new chain.
const RUNS_MAX: u32 = 32;
/// Dead bytes that a chain may have beyond as many as it has live ones. Beyond them, a new chain begins.
const DEAD_BYTES_MAX: u64 = 1 << 20;
/// Progress is saved when one in this many segments is new: a note names all of them.
const SAVE_SHARE: usize = 64;

/// Blocks of one partition.
#[derive(Default)]
struct Blocks {
    bytes: Vec<u8>,
    record_bytes: u64,
}

/// The blocks that wait for their segment.
#[derive(Default)]
struct Waiting {
    blocks: BTreeMap<Partition, Blocks>,
    bytes: usize,
}

impl Waiting {
    /// Returns whether a segment is due after new blocks of this partition.
    fn is_due(&self, partition: Partition) -> bool {
        self.bytes >= WAITING_BYTES_MAX || self.is_large(partition)
    }

    fn is_large(&self, partition: Partition) -> bool {
        self.blocks.get(&partition).is_some_and(|blocks| blocks.bytes.len() >= ALONE_BYTES)
    }

    fn remove(&mut self, partition: Partition) -> Option<(Partition, Blocks)> {
        self.blocks.remove_entry(&partition).inspect(|(_, blocks)| self.bytes -= blocks.bytes.len())
    }

    /// Takes the blocks of the lowest partitions, for one segment.
    fn take_lowest(&mut self) -> Vec<(Partition, Blocks)> {
        let (mut taken, before) = (Vec::new(), self.bytes);
        while let Some(&lowest) = self.blocks.keys().next().filter(|_| before - self.bytes < SEGMENT_BYTES) {
            taken.extend(self.remove(lowest));
        }
        taken
    }
}

/// The segments in the store.
struct Sent {
    claim: Claim,
    progress: Progress,
    /// Number of segments that this command wrote, and of those that its note lacks.
    new: usize,
    unsaved: usize,
    /// Whether blocks were lost, or the command has ended: no further segment may follow.
    is_closed: bool,
}

struct Shared {
    bucket: Arc<Bucket>,
    indexes: Vec<Mutex<Index>>,
    waiting: Mutex<Waiting>,
    /// Held while a segment is sent, so that the blocks of a partition keep their order. Taken before
    /// `waiting`.
    sent: Mutex<Sent>,
    /// Notes of the interrupted commands whose progress this one replaces.
    replaced: Vec<String>,
}

#[derive(Clone)]
pub(super) struct Sink(Arc<Shared>);

impl Sink {
    /// Begins a backup. Returns the earlier backups too. The caller must [close](Sink::close) it.
    pub(super) fn open(
        bucket: &Arc<Bucket>,
        origin: Origin,
    ) -> anyhow::Result<(Self, Vec<(u32, Description)>)> {
        Catalog::read(bucket)?.check_cluster(bucket, &origin.cluster_id)?;
        let mut claim = Claim::begin(bucket, Note { activity: Activity::Writing, ..Note::default() })?;
        let load = || {
            let (notes, catalog) = (notes::read(bucket)?, Catalog::read(bucket)?);
            let follows = catalog.backups.last().map(|(_, newest)| newest.description.identity());
            let chain = chain_to_continue(&catalog, &notes, follows.as_ref(), origin);
            let mut progress = Progress { follows, chain };
            let indexes = read_sound(bucket, &mut progress.chain, &notes, &mut claim)?;
            let replaced = notes.into_iter().filter(|it| it.is_abandoned && it.note.progress.is_some());
            anyhow::Ok((catalog, progress, indexes, replaced.map(|found| found.name).collect()))
        };
        let (catalog, progress, indexes, replaced) = load().inspect_err(|_| claim.end(None))?;
        let sent = Mutex::new(Sent { claim, progress, new: 0, unsaved: 0, is_closed: false });
        let shared =
            Shared { bucket: Arc::clone(bucket), indexes, waiting: Mutex::default(), sent, replaced };
        Ok((Self(Arc::new(shared)), catalog.descriptions()))
    }

    /// Sends all blocks that wait. Returns the figures and the segments of the records.
    pub(super) fn finish(&self) -> anyhow::Result<(Contents, Chain)> {
        let mut sent = self.0.sent.lock();
        self.send_all(&mut sent)?;
        let mut contents =
            Contents { partitions: Vec::new(), keys: 0, bytes: 0, by_database: Default::default() };
        for index in &self.0.indexes {
            let index = index.lock();
            contents.partitions.push(PartitionState { version: index.highest_version, digest: index.digest });
            (contents.keys, contents.bytes) = (contents.keys + index.keys, contents.bytes + index.bytes);
            for (stored, keys) in &index.by_database {
                *contents.by_database.entry(*stored).or_default() += keys;
            }
        }
        Ok((contents, sent.progress.chain.clone()))
    }

    /// Reads a finished chain back, and returns its collections that lack a page.
    pub(super) fn broken(&self, chain: &Chain, description: &Description) -> anyhow::Result<Broken> {
        // Strings need no download.
        if !self.0.indexes.iter().any(|index| index.lock().has_types) {
            return Ok(Broken::default());
        }
        let objects = Objects::open(&self.0.bucket, chain.objects(), Budget::default())?;
        let replay = Replay::read(&objects, chain, || self.0.sent.lock().claim.renew())?;
        ensure!(replay.damaged.is_empty(), "a segment is damaged or missing in the object store");
        Broken::find(&replay, description)
    }

    /// Completes the backup, and returns its number.
    pub(super) fn publish(&self, manifest: &Manifest) -> anyhow::Result<u32> {
        publish(&self.0.bucket, &self.0.sent.lock().claim, manifest, None)
    }

    /// Ends the claim. Of a backup that is not complete it leaves the progress, for the next command.
    pub(super) fn close(&self, is_complete: bool) {
        let mut sent = self.0.sent.lock();
        // Whatever fails here, the next command copies again or a purge removes.
        if is_complete {
            self.0.replaced.iter().for_each(|name| drop(self.0.bucket.remove(name)));
        } else {
            drop(self.send_all(&mut sent));
        }
        sent.is_closed = true;
        let left = Note { progress: Some(sent.progress.clone()), ..Note::default() };
        sent.claim.end((!is_complete && sent.new > 0).then_some(left));
    }

    fn send_all(&self, sent: &mut Sent) -> anyhow::Result<()> {
        loop {
            let blocks = self.0.waiting.lock().take_lowest();
            if blocks.is_empty() {
                return Ok(());
            }
            self.send(sent, blocks)?;
        }
    }

    /// Writes blocks as a segment.
    fn send(&self, sent: &mut Sent, blocks: Vec<(Partition, Blocks)>) -> anyhow::Result<()> {
        ensure!(!sent.is_closed, "an earlier segment was not written");
        let (mut content, mut record_bytes, mut partitions) = (segment::begin(), 0, Partitions::default());
        for (partition, blocks) in blocks {
            content.extend_from_slice(&blocks.bytes);
            record_bytes += blocks.record_bytes;
            partitions.0.insert(partition);
        }
        let put = Put::of("", "segment", &content);
        let sum = hex::encode(put.sum);
        let written =
            self.0.bucket.put(Put { name: &format!("{SEGMENTS}{sum}"), ..put }, || Ok(&content[..]));
        written.inspect_err(|_| sent.is_closed = true)?;
        let chain = &mut sent.progress.chain;
        chain.segments.push(Segment { sum, bytes: put.bytes, record_bytes, partitions });
        chain.runs += u32::from(sent.new == 0);
        (sent.new, sent.unsaved) = (sent.new + 1, sent.unsaved + 1);
        Ok(())
    }

    fn index(&self, partition: Partition) -> anyhow::Result<&Mutex<Index>> {
        self.0
            .indexes
            .get(usize::from(partition))
            .with_context(|| format!("there is no partition {partition}"))
    }
}

/// Returns the chain of an interrupted command that `follows` the same backup, or else of the newest one.
fn chain_to_continue(catalog: &Catalog, notes: &[Found], follows: Option<&String>, origin: Origin) -> Chain {
    let saved = notes.iter().filter_map(|found| found.note.progress.as_ref());
    let saved = saved.filter(|it| it.follows.as_ref() == follows && origin.continues(&it.chain.origin));
    let saved = saved.map(|it| &it.chain).max_by_key(|chain| (chain.runs, chain.segments.len()));
    let newest =
        catalog.backups.iter().rev().find_map(|(_, it)| Some((it.chain.as_ref()?, it.description.bytes)));
    let newest =
        newest.filter(|(chain, bytes)| origin.continues(&chain.origin) && is_worth_continuing(chain, *bytes));
    Chain { origin, ..saved.or(newest.map(|(chain, _)| chain)).cloned().unwrap_or_default() }
}

fn is_worth_continuing(chain: &Chain, live_bytes: u64) -> bool {
    let bytes: u64 = chain.segments.iter().map(|segment| segment.record_bytes).sum();
    chain.runs < RUNS_MAX && bytes <= 2 * live_bytes + DEAD_BYTES_MAX
}

/// Reads a chain, and returns its index. Drops the partitions with a segment that is damaged or doomed.
fn read_sound(
    bucket: &Arc<Bucket>,
    chain: &mut Chain,
    notes: &[Found],
    claim: &mut Claim,
) -> anyhow::Result<Vec<Mutex<Index>>> {
    let doomed = notes::doomed(notes);
    let forget = |chain: &mut Chain, segments: &[Segment]| {
        let has = |partition: &Partition| segments.iter().any(|it| it.partitions.0.contains(partition));
        let partitions: Vec<_> = all_partitions().filter(has).collect();
        partitions.iter().for_each(|partition| chain.forget(*partition));
        partitions
    };
    let unsure = chain.segments.iter().filter(|segment| doomed.contains(&segment.object().name));
    forget(chain, &Vec::from_iter(unsure.cloned()));
    let objects = Objects::open(bucket, chain.objects(), Budget::default())?;
    let replay = Replay::read(&objects, chain, || claim.renew())?;
    let damaged = forget(chain, &replay.damaged);
    let parts = all_partitions().zip(replay.parts);
    let indexes =
        parts.map(|(partition, it)| if damaged.contains(&partition) { Index::default() } else { it.index });
    Ok(indexes.map(Mutex::new).collect())
}

impl Mirror for Sink {
    fn highest_version(&self, partition: Partition) -> Version {
        self.index(partition).map_or(0, |index| index.lock().highest_version)
    }

    fn digest(&self, partition: Partition) -> u64 {
        self.index(partition).map_or(0, |index| index.lock().digest)
    }

    fn apply(&self, mut records: Vec<Record>) -> anyhow::Result<()> {
        let Some(partition) = records.first().map(|record| partition_of(&record.key)) else { return Ok(()) };
        let is_due = {
            let mut index = self.index(partition)?.lock();
            records.retain(|record| index.add(record));
            if records.is_empty() {
                return Ok(());
            }
            let encoded = segment::encode(partition, &records)?;
            let mut waiting = self.0.waiting.lock();
            waiting.bytes += encoded.len();
            let blocks = waiting.blocks.entry(partition).or_default();
            blocks.bytes.extend_from_slice(&encoded);
            blocks.record_bytes += records.iter().map(Record::stored_bytes).sum::<u64>();
            waiting.is_due(partition)
        };
        if !is_due {
            return self.0.sent.try_lock().map_or(Ok(()), |mut sent| sent.claim.renew());
        }
        let mut sent = self.0.sent.lock();
        let blocks = match &mut *self.0.waiting.lock() {
            waiting if waiting.is_large(partition) => Vec::from_iter(waiting.remove(partition)),
            waiting if waiting.is_due(partition) => waiting.take_lowest(),
            // Another thread has sent a segment meanwhile.
            _ => return Ok(()),
        };
        self.send(&mut sent, blocks)?;
        if sent.unsaved * SAVE_SHARE >= sent.progress.chain.segments.len() {
            let progress = sent.progress.clone();
            sent.claim.save(Some(progress))?;
            sent.unsaved = 0;
        }
        Ok(())
    }

    fn clear(&self, partition: Partition) -> anyhow::Result<()> {
        let mut index = self.index(partition)?.lock();
        let mut sent = self.0.sent.lock();
        sent.progress.chain.forget(partition);
        self.0.waiting.lock().remove(partition);
        *index = Index::default();
        Ok(())
    }

    /// Tombstones stay: they hide the records of earlier segments, until a new chain begins.
    fn mark_clean(&self, _partition: Partition, _up_to: Version) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chain_ends_when_it_is_long_or_mostly_dead() {
        let chain = |runs, record_bytes| {
            let segment =
                Segment { sum: String::new(), bytes: 1, record_bytes, partitions: Partitions::default() };
            Chain { segments: vec![segment; 2], runs, origin: Origin::default() }
        };
        assert!(is_worth_continuing(&chain(RUNS_MAX - 1, 1 << 30), 1 << 30));
        assert!(!is_worth_continuing(&chain(RUNS_MAX, 1 << 30), 1 << 30));
        assert!(!is_worth_continuing(&chain(2, (1 << 30) + DEAD_BYTES_MAX), 1 << 30));
    }
}

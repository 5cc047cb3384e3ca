//! The hot keys that many wide transactions of this node share: the [`Crowd`].
//!
//! Two wide groups on skewed keys meet in dozens of partitions, and at each meeting one gives up hundreds of
//! locks. So a queue remembers the hot keys of its last wide groups, and work on any of them joins it. The
//! groups of such queues pass a [gate](super::gate) one at a time, on all nodes.
//!
//! Invariants (rule R26): a crowd is only a hint, on which no result depends. It leaves a queue whose group
//! is slow, and returns to a backlog when that group has ended.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_engine::slots::partition_of;
use caskade_kv::sized;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// Number of the different keys above which a group is wide.
const WIDE_KEYS: u64 = 32;
/// The same number for pipelines that meet those of other nodes. Without these, the gate's round trip would
/// only slow a small group down.
const CONTENDED_WIDE_KEYS: u64 = 8;
/// Time after which a crowd ends, unless a further wide group renews it.
const CROWD_TIME: Duration = Duration::from_secs(1);
/// Weight of one use of a hot key, and the part of all weights that fades with each group.
const USE_WEIGHT: usize = 8;

/// The keys that a group names more than once.
pub(crate) struct HotKeys {
    /// The partition of the one that it names most often.
    pub(crate) hottest: Partition,
    /// By the hash of each: its weight and its partition.
    weights: BTreeMap<u64, (usize, Partition)>,
}

impl HotKeys {
    /// Returns `None` unless the keys are of a wide group, and one of them is named twice.
    pub(crate) fn of<'a>(keys: impl Iterator<Item = &'a Bytes>, is_contended: bool) -> Option<Self> {
        let mut uses: BTreeMap<u64, (usize, &Bytes)> = BTreeMap::new();
        keys.for_each(|key| uses.entry(xxh3_64(key)).or_insert((0, key)).0 += 1);
        let is_wide: bool =
            uses.len() as u64 > sized(if is_contended { CONTENDED_WIDE_KEYS } else { WIDE_KEYS }, 2);
        uses.retain(|_, (count, _)| is_wide && *count > 1);
        let hottest: Partition = partition_of(uses.values().max()?.1);
        let weigh =
            |(hash, (count, key)): (u64, (usize, &Bytes))| (hash, (USE_WEIGHT * count, partition_of(key)));
        Some(Self { hottest, weights: uses.into_iter().map(weigh).collect() })
    }

    fn overlap(&self, other: &Self) -> bool {
        self.weights.keys().any(|hash| other.weights.contains_key(hash))
    }

    /// Adds the fading weights of earlier groups. One group is too small a sample for all nodes to agree.
    fn add_earlier(&mut self, earlier: &Self) {
        for (hash, (weight, partition)) in earlier.weights.iter().filter(|(_, it)| it.0 > USE_WEIGHT) {
            self.weights.entry(*hash).or_insert((0, *partition)).0 += weight - weight / USE_WEIGHT;
        }
        self.hottest = self.weights.values().max().map_or(self.hottest, |(_, partition)| *partition);
    }
}

/// The members that the next group waits for, and the end of that wait.
///
/// The clients of a group send their next pipelines soon after their replies. A group that began at once
/// would miss them, and two halves of the crowd would alternate for ever.
#[derive(Clone, Copy)]
pub(crate) struct Gathering {
    pub(crate) members: usize,
    pub(crate) until: Instant,
}

/// The hot keys of a queue's last wide groups.
struct Noted {
    keys: HotKeys,
    queue: u64,
    gathering: Gathering,
    since: Instant,
    until: Instant,
}

/// The hot keys of this node, if it has any.
#[derive(Default)]
pub(crate) struct Crowd(Option<Noted>);

impl Crowd {
    fn present(&self) -> Option<&Noted> {
        self.0.as_ref().filter(|it| Instant::now() < it.until)
    }

    /// Notes a wide group, unless another queue has lately done so. Two would share the work for ever.
    ///
    /// A queue that `has_more_work` on the same keys takes the crowd all the same. Its groups would otherwise
    /// run without the gate, and slow the others down until each of those has lost the crowd too.
    pub(crate) fn renew(&mut self, queue: u64, mut keys: HotKeys, gathering: Gathering, has_more_work: bool) {
        let now: Instant = Instant::now();
        let yields = |it: &Noted| it.since + CROWD_TIME <= now || (has_more_work && keys.overlap(&it.keys));
        if self.0.as_ref().is_none_or(|it| it.queue == queue || yields(it)) {
            self.present().inspect(|earlier| keys.add_earlier(&earlier.keys));
            self.0 = Some(Noted { keys, queue, gathering, since: now, until: now + CROWD_TIME });
        }
    }

    /// Lets it last although its work runs on another node.
    pub(crate) fn prolong(&mut self) {
        self.0.iter_mut().for_each(|it| it.until = Instant::now() + CROWD_TIME);
    }

    /// Takes it away from a queue whose group is slow.
    pub(crate) fn change_queue(&mut self, slow: u64, fresh: u64) {
        self.0.iter_mut().filter(|it| it.queue == slow).for_each(|it| it.queue = fresh);
    }

    /// Returns its queue, if the keys with these hashes include a hot one.
    pub(crate) fn queue_of(&self, hashes: &[u64]) -> Option<u64> {
        let noted: &Noted = self.present()?;
        hashes.iter().any(|hash| noted.keys.weights.contains_key(hash)).then_some(noted.queue)
    }

    /// Returns the partition of its gate, and its queue.
    pub(crate) fn place(&self) -> Option<(Partition, u64)> {
        self.present().map(|it| (it.keys.hottest, it.queue))
    }

    /// Returns the gate and the gathering of a queue's next group, if that queue has the crowd.
    pub(crate) fn turn_of(&self, queue: u64) -> Option<(Partition, Gathering)> {
        self.present().filter(|it| it.queue == queue).map(|it| (it.keys.hottest, it.gathering))
    }
}

//! Chooses the way of a request, and the *pieces* in which a pipeline runs. Pure: no I/O, no clock.
//!
//! A pipeline needs order, but no atomicity, so it may be cut anywhere. Invariants (rule R26): a piece ends
//! before a command that would wait for long. Only writes and scripts make a piece take locks.

use bytes::Bytes;
use caskade_base::id::{NodeId, Partition};
use caskade_kv::Failure;
use smallvec::SmallVec;

/// Number of the writes that cost less one by one than as a transaction.
const FEW_WRITES: usize = 2;
/// Number of the commands that take less time one by one than as a transaction that waits for its turn.
const FEW_CONTENDED: usize = 3;

/// The way in which a request, or a piece of a pipeline, is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// One operation of this node as the primary. It waits here while no primary is known.
    Here,
    /// One operation of this primary.
    Forward(NodeId),
    /// In one operation with the other writes of its key that wait on this node.
    KeyQueue,
    /// Reads at their primaries, and a check that their keys have not changed meanwhile.
    ValidatedRead,
    /// A transaction of the driver.
    Locked,
}

/// The effect of a command on its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    Write,
    /// It may read and write any further keys.
    Script,
    /// It sends a message, and may write its keys.
    Message,
}

impl Kind {
    /// Returns whether no primary can execute it.
    fn needs_driver(self) -> bool {
        matches!(self, Self::Script | Self::Message)
    }
}

/// A command, as far as its way depends on it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Command<'a> {
    pub(super) kind: Kind,
    /// The partitions of its known keys, each once.
    pub(super) partitions: &'a [Partition],
    /// Its key, if it is a single step on a single key.
    pub(super) key: Option<&'a Bytes>,
    /// Whether it is a command of collections.
    pub(super) is_call: bool,
    /// Whether it is known to take long.
    pub(super) is_long: bool,
}

/// The knowledge by which this node routes a single command.
pub(super) trait Primaries {
    /// Returns the primary of a partition, if that is another node.
    fn other_primary(&self, partition: Partition) -> Option<NodeId>;
    /// Returns whether a write of this key would wait for earlier ones on this node.
    fn has_writes(&self, key: &Bytes, is_call: bool) -> bool;
}

/// The state of partitions and keys, as far as this node knows it.
pub(super) trait Placement: Primaries {
    /// Returns whether a partition has a primary, and has lately answered in time.
    fn is_prompt(&self, partition: Partition) -> bool;
    /// Returns whether transactions of this node have lately had to wait for their turn in a partition.
    fn is_contended(&self, partition: Partition) -> bool;
    /// Returns whether a collection is so busy on this node that its writes should share their pages.
    fn is_busy(&self, key: &Bytes) -> bool;
    /// Returns whether this node holds the only copy of every partition.
    fn is_sole(&self) -> bool;
    fn has_lease(&self) -> bool;
}

/// Returns the way of a command that runs alone.
#[inline]
pub(super) fn way_of(command: &Command<'_>, placement: &impl Primaries) -> Way {
    let (&[partition], false) = (command.partitions, command.is_long || command.kind.needs_driver()) else {
        return Way::Locked;
    };
    let elsewhere = placement.other_primary(partition);
    let is_queued = |key| elsewhere.is_some() || placement.has_writes(key, command.is_call);
    if command.kind == Kind::Write && command.key.is_some_and(is_queued) {
        return Way::KeyQueue;
    }
    elsewhere.map_or(Way::Here, Way::Forward)
}

/// Returns whether a command of a pipeline may be tried on this node at once, so that later ones need not
/// wait for its answer: it reads, or the log of the only copies orders it.
#[inline]
pub(super) fn starts_here(command: &Command<'_>, placement: &impl Placement) -> bool {
    let is_busy = || command.is_call && command.key.is_some_and(|key| placement.is_busy(key));
    command.partitions.len() <= 1 && (command.kind == Kind::Read || placement.is_sole() && !is_busy())
}

/// Returns whether the commands behind a write with this failure must not run. Redis has no such failures, so
/// programs do not expect the write to be missing.
pub fn stops_pipeline(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused(_) | Failure::Unknown(_)) && !failure.is_beyond_limit()
}

/// Returns how many of the first commands of a pipeline run together, and how.
pub(super) fn next_piece<'a>(
    mut commands: impl Iterator<Item = Command<'a>>,
    placement: &impl Placement,
) -> (usize, Way) {
    let Some(first) = commands.next() else { return (0, Way::Here) };
    let is_ready = |it: &Command<'_>| !it.is_long && it.partitions.iter().all(|it| placement.is_prompt(*it));
    let mut ready: SmallVec<Command<'_>, 16> = SmallVec::from([first]);
    // Without a lease only single reads may succeed, from this node's copies.
    if is_ready(&first) && placement.has_lease() {
        ready.extend(commands.take_while(is_ready));
    }
    match cut(&ready, placement) {
        (0 | 1, _) => (1, way_of(&first, placement)),
        piece => piece,
    }
}

/// Returns the first piece of commands of which none has to wait. There is at least one.
fn cut(commands: &[Command<'_>], placement: &impl Placement) -> (usize, Way) {
    let first = &commands[0];
    let reads = commands.iter().take_while(|it| it.kind == Kind::Read).count();
    let is_near = |it: &&Command<'_>| {
        !it.kind.needs_driver() && it.partitions.len() == 1 && it.partitions == first.partitions
    };
    let near = &commands[..commands.iter().take_while(is_near).count()];
    let body = up_to_last_write(commands);
    // A primary reads strings for less without a transaction.
    let is_one_operation = match body.len() {
        0 => near.len() == reads && near.iter().any(|it| it.is_call),
        writes => near.len() >= writes,
    };
    if is_one_operation {
        return of_one_partition(near, placement);
    }
    if reads > 0 {
        return (reads, Way::ValidatedRead);
    }
    // Reads are checked when all locks are held, and a script adds locks while it runs.
    let place_of = |kind| body.iter().position(|it| it.kind == kind);
    let mixed_from = place_of(Kind::Read).zip(place_of(Kind::Script)).map(|(read, script)| read.max(script));
    let body = up_to_last_write(&body[..mixed_from.unwrap_or(body.len())]);
    let is_contended = |it: &Command<'_>| it.partitions.iter().any(|it| placement.is_contended(*it));
    let is_few = body.iter().filter(|it| it.kind != Kind::Read).count() <= FEW_WRITES
        || body.len() <= FEW_CONTENDED && body.iter().any(is_contended);
    if near.len() >= body.len() || is_few && body.iter().all(|it| it.kind != Kind::Script) {
        return of_one_partition(near, placement);
    }
    (body.len(), Way::Locked)
}

fn up_to_last_write<'a, 'b>(commands: &'a [Command<'b>]) -> &'a [Command<'b>] {
    &commands[..commands.iter().rposition(|it| it.kind != Kind::Read).map_or(0, |last| last + 1)]
}

/// Returns the piece of commands that the sequence of one partition orders.
fn of_one_partition(commands: &[Command<'_>], placement: &impl Placement) -> (usize, Way) {
    let Some(first) = commands.first() else { return (0, Way::Locked) };
    let has_one_key = first.key.is_some() && commands.iter().all(|it| it.key == first.key);
    if has_one_key && commands.iter().any(|it| it.kind == Kind::Write) {
        return (commands.len(), Way::KeyQueue);
    }
    (commands.len(), placement.other_primary(first.partitions[0]).map_or(Way::Here, Way::Forward))
}

#[cfg(test)]
mod tests;

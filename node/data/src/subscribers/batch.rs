//! Messages on their way from a client to the subscribers: in the outbox of its node, and between nodes.

use std::collections::{BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::channels::Message;
use caskade_base::id::{Epoch, NodeId, Partition, Term};
use caskade_base::pool::Grant;
use caskade_kv::Failure;
use futures::future::{BoxFuture, MaybeDone};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Time that another node has to confirm a notice, and for which a transaction keeps its locks for its
/// messages.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Time that a node has to confirm a batch. It exceeds a lease, so a node that hangs is down before it ends.
/// Then this node ends the receivers.
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// Upper bound of the keys by which a node checks the order of messages.
pub(super) const PLACES_MAX: usize = 4096;
/// Upper bound of the bytes of the messages that share a call.
pub(super) const ANNOUNCED_BYTES_MAX: usize = 1 << 20;

/// Messages on their way. It ends with the number of the subscribers of each; dropping it stops nothing.
pub(crate) type Sending = MaybeDone<BoxFuture<'static, Result<Vec<u64>, Failure>>>;

/// Messages of one transaction, piece or write, with the places of `Request::Announce`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub(super) messages: Vec<Message>,
    pub(super) places: Vec<(u64, u64)>,
    /// Of keyspace events: the partition of their keys, and the term of the primary that sends them.
    pub(super) source: Option<(Partition, Term)>,
}

/// The announcements that an entry node sends together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(super) entry: NodeId,
    /// The start of the entry node's process, and the number of this batch in it.
    pub(super) id: (u64, u64),
    pub(super) announcements: Vec<Announcement>,
}

/// The result of a relay.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Relayed {
    /// The number of the subscribers of each message.
    pub(super) counts: Vec<u64>,
    /// The epoch of the broker's state.
    pub(super) epoch: Epoch,
    /// The nodes that are up in that state, and have not confirmed the batch.
    pub(super) silent: BTreeSet<NodeId>,
}

/// The messages that wait for the broker.
#[derive(Debug, Default)]
pub(crate) struct Outbox(pub(super) Mutex<Queue>);

#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) waiting: VecDeque<(Announcement, Waiter)>,
    /// Their bytes in memory.
    pub(super) bytes: u64,
    /// Whether a task sends them.
    pub(super) is_sending: bool,
    /// The time at which the batch in flight has left.
    pub(super) sent_at: Option<Instant>,
    /// Whether a write was answered while it waited for that batch.
    pub(super) has_stalled: bool,
    /// The id of the newest batch.
    pub(super) newest: Option<(u64, u64)>,
    /// The way on which the broker was reached last, and the time at which that way was first taken.
    pub(super) way: Option<(usize, Instant)>,
}

/// The client of an announcement.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) messages: usize,
    pub(super) memory: Grant,
    /// Present if it relies on the declaration of its channels, which this node must not withdraw meanwhile.
    /// The channels of keyspace events are always declared.
    pub(super) declaration: Option<Arc<()>>,
    /// Time after which its batch is not repeated any more.
    pub(super) deadline: Instant,
    pub(super) counts: oneshot::Sender<Vec<u64>>,
}

pub(super) fn bytes_of(message: &Message) -> usize {
    size_of::<Message>() + message.channel.len() + message.text.len()
}

/// Divides messages into announcements that fit into a call.
pub(super) fn announcements_of(mut messages: &[Message], places: &[(u64, u64)]) -> Vec<Announcement> {
    let mut announcements = Vec::new();
    while !messages.is_empty() {
        let mut bytes = 0;
        let fitting = messages.iter().take_while(|it| {
            bytes += bytes_of(it);
            bytes <= ANNOUNCED_BYTES_MAX
        });
        let (some, rest) = messages.split_at(fitting.count().max(1));
        let places = places[..places.len().min(PLACES_MAX)].to_vec();
        announcements.push(Announcement { messages: some.to_vec(), places, source: None });
        messages = rest;
    }
    announcements
}

/// Returns the number of the subscribers of each message.
///
/// # Errors
/// [`Failure::Unknown`]: a subscriber may have missed one.
pub(crate) async fn sent(mut sending: Sending) -> Result<Vec<u64>, Failure> {
    (&mut sending).await;
    Pin::new(&mut sending).take_output().unwrap_or_else(|| Err(unconfirmed()))
}

pub(super) fn unconfirmed() -> Failure {
    Failure::Unknown(
        "a node did not confirm the messages in time; the command may or may not have taken effect, and some \
         subscribers may have its messages; `caskctl status` shows which nodes cannot be reached"
            .to_owned(),
    )
}

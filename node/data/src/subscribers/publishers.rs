//! Notices the messages that a node has committed and not sent.
//!
//! Before a node commits a transaction with messages, it *declares* their channels to all nodes, once for
//! each channel. If it then ends without a goodbye, they end the subscribers of these channels. Other
//! subscribers stay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::channels::{Channels, Message};
use caskade_base::id::{Epoch, Incarnation, NodeId};
use caskade_cluster::state::ClusterState;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Upper bound of the bytes of a set of channels. A larger one stands for all channels.
const CHANNEL_BYTES_MAX: usize = 32 << 10;

/// Some channels, or all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChannelSet {
    /// Whether each is sharded, and its name.
    names: BTreeSet<(bool, Bytes)>,
    bytes: usize,
}

impl ChannelSet {
    pub(crate) fn of<'a>(messages: impl IntoIterator<Item = &'a Message>) -> Self {
        let mut set = Self::default();
        messages.into_iter().for_each(|message| set.insert(message.sharded, &message.channel));
        set
    }

    fn is_all(&self) -> bool {
        self.bytes > CHANNEL_BYTES_MAX
    }

    fn insert(&mut self, is_sharded: bool, name: &[u8]) {
        if !self.is_all() && self.names.insert((is_sharded, Bytes::copy_from_slice(name))) {
            self.bytes += size_of::<(bool, Bytes)>() + name.len();
        }
        if self.is_all() {
            self.names.clear();
        }
    }

    fn add(&mut self, other: &Self) {
        other.names.iter().for_each(|(is_sharded, name)| self.insert(*is_sharded, name));
        self.bytes = self.bytes.max(other.bytes);
    }

    pub(super) fn end_receivers(self, channels: &Channels) {
        if self.is_all() {
            return channels.end_subscribers(std::time::Duration::ZERO);
        }
        for (sharded, channel) in self.names {
            channels.end_receivers(&Message { sharded, channel, text: Bytes::new() });
        }
    }
}

/// The incarnation of a member, and the epoch in which it has got its status.
pub(crate) type Life = (Incarnation, Epoch);

pub(super) fn life_of(state: &ClusterState, node: NodeId) -> Option<Life> {
    state.member(node).map(|member| (member.announcement.incarnation, member.since))
}

/// A message of a node about its messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Notice {
    /// Its transactions may publish on these channels.
    Declare(Life, ChannelSet),
    /// The receiver may have missed a message of these channels.
    Unsent(ChannelSet),
    /// It has sent all messages and events, and stops.
    Goodbye,
    /// It is the broker in the state of this epoch, and has reported its gaps. Protocol 7.
    Greeting(Epoch),
    /// Keyspace events may have left the order of their writes. Protocol 7.
    LateEvents,
}

/// The declarations of this node and of the others.
#[derive(Debug, Default)]
pub(crate) struct Publishers {
    /// The channels that the nodes of this state have confirmed.
    own: Mutex<Option<(Epoch, ChannelSet)>>,
    others: Mutex<BTreeMap<NodeId, (Life, ChannelSet)>>,
    /// The members that have said goodbye, and are still up.
    stopping: Mutex<BTreeSet<NodeId>>,
    /// Each commit holds a clone until it has sent its messages.
    pub(super) commits: Arc<()>,
}

impl Publishers {
    /// Returns the declaration that these messages need.
    pub(crate) fn declaration(
        &self,
        state: &ClusterState,
        node: NodeId,
        messages: &[Message],
    ) -> Option<Notice> {
        let mut own = self.own.lock();
        own.take_if(|(epoch, _)| *epoch != state.epoch);
        let (_, declared) = own.get_or_insert_with(|| (state.epoch, ChannelSet::default()));
        let is_declared = |it: &Message| declared.names.contains(&(it.sharded, it.channel.clone()));
        let life =
            life_of(state, node).filter(|_| !declared.is_all() && !messages.iter().all(is_declared))?;
        Some(Notice::Declare(life, ChannelSet::of(messages)))
    }

    /// Notes that all nodes of a state have that declaration.
    pub(crate) fn confirm(&self, epoch: Epoch, messages: &[Message]) {
        if let Some((_, declared)) = self.own.lock().as_mut().filter(|(of, _)| *of == epoch) {
            declared.add(&ChannelSet::of(messages));
        }
    }

    /// Counts a commit with messages as open while the result lives.
    pub(crate) fn open_commit(&self) -> Arc<()> {
        Arc::clone(&self.commits)
    }

    /// Forgets the declarations of this node, unless a commit is open. Returns whether it may say goodbye.
    pub(super) fn withdraw(&self) -> bool {
        let mut own = self.own.lock();
        let is_idle = Arc::strong_count(&self.commits) == 1;
        own.take_if(|_| is_idle);
        is_idle
    }

    /// Follows [`Notice::Declare`].
    pub(super) fn add_declaration(&self, from: NodeId, life: Life, more: &ChannelSet, channels: &Channels) {
        let mut others = self.others.lock();
        let (known, declared) = others.entry(from).or_default();
        if *known < life {
            *known = life;
            std::mem::take(declared).end_receivers(channels);
        }
        declared.add(more);
    }

    /// Follows [`Notice::Goodbye`].
    pub(super) fn note_goodbye(&self, from: NodeId) {
        self.others.lock().remove(&from);
        self.stopping.lock().insert(from);
    }

    /// Returns the nodes that have ended between two states without a goodbye. Forgets the other goodbyes.
    pub(super) fn take_failed(&self, former: &ClusterState, state: &ClusterState) -> Vec<NodeId> {
        let mut stopping = self.stopping.lock();
        let has_failed = |node: &NodeId| {
            // A node may skip states, and with them a whole life of another one.
            let was_up = former.is_up(*node) || state.member(*node).is_some() && !state.is_up(*node);
            life_of(former, *node) != life_of(state, *node) && !stopping.remove(node) && was_up
        };
        former.members.keys().copied().filter(has_failed).collect()
    }

    /// Ends the subscribers of the channels whose publishers have ended.
    pub(crate) fn follow(&self, state: &ClusterState, channels: &Channels) {
        let mut others = self.others.lock();
        let ended =
            others.extract_if(.., |node, (life, _)| life_of(state, *node).is_none_or(|now| now > *life));
        ended.for_each(|(_, (_, declared))| declared.end_receivers(channels));
    }
}

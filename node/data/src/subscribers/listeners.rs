//! The nodes that listen to the changes of keys that this node is primary of, for their clients that cache
//! values.
//!
//! A listening node keeps unanswered calls here, and this node answers one for each change. Answers to one
//! node arrive in their order. So the node knows of a change before any client of it reads the new value
//! here. The last call is answered with "all keys", because later changes could not be reported.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use caskade_base::id::{NodeId, Partition};
use caskade_base::pool::Pool;
use caskade_base::tracking::{Invalidation, prefix_of, shortest};
use caskade_cluster::net::{Responder, wire};
use caskade_engine::slots::{PARTITIONS, partition_of};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::message::Answer;

/// Keys that listening nodes have read, over all partitions. Beyond it, a partition is reported as changed.
const READ_KEYS_MAX: usize = 1 << 20;
/// Bytes of the pool for each such key, which takes a sixteenth of that.
const POOL_BYTES_PER_KEY: u64 = 1024;

/// A node that listens.
#[derive(Default)]
struct Listener {
    /// Number of its present series of calls. Calls of earlier ones are from a broken link.
    session: u64,
    calls: VecDeque<Responder>,
    /// Prefixes of the keys of which it wants all changes.
    prefixes: BTreeSet<Bytes>,
}

impl Listener {
    fn report(&mut self, invalid: Invalidation) {
        let Some(call) = self.calls.pop_front() else { return };
        let invalid = if self.calls.is_empty() { Invalidation::All } else { invalid };
        call.send(wire::encode(&Answer::Invalidated(invalid)).into());
    }
}

/// The listening nodes, and the keys that they have read.
pub(crate) struct Listeners {
    nodes: Mutex<BTreeMap<NodeId, Listener>>,
    /// Hash of a key and a node that has read it since it changed, for each partition.
    reads: Vec<Mutex<BTreeSet<(u64, NodeId)>>>,
    reads_len: AtomicUsize,
    pool: Arc<Pool>,
    /// Whether a node has ever listened.
    has_any: AtomicBool,
}

impl Listeners {
    /// Creates the table of a node, whose bound follows the size of its pool.
    pub(crate) fn beside(pool: &Arc<Pool>) -> Self {
        Self {
            pool: Arc::clone(pool),
            nodes: Mutex::default(),
            reads: (0..PARTITIONS).map(|_| Mutex::default()).collect(),
            reads_len: AtomicUsize::default(),
            has_any: AtomicBool::default(),
        }
    }

    /// Returns whether no node has listened since the start.
    pub(crate) fn is_idle(&self) -> bool {
        !self.has_any.load(Ordering::Acquire)
    }

    /// Keeps a call of a listening node until there is a change to report. Only the first call of a session
    /// has its prefixes.
    pub(crate) fn add(&self, node: NodeId, session: u64, prefixes: Vec<Bytes>, call: Responder) {
        let mut nodes = self.nodes.lock();
        let listener = nodes.entry(node).or_default();
        if session > listener.session {
            *listener = Listener { session, calls: VecDeque::new(), prefixes: shortest(prefixes) };
        }
        if session == listener.session {
            listener.calls.push_back(call);
        }
        self.has_any.store(true, Ordering::Release);
    }

    /// Notes that a node reads these keys next.
    pub(crate) fn note_reads(&self, node: NodeId, keys: &[Bytes]) {
        let most = READ_KEYS_MAX.min((self.pool.size() / POOL_BYTES_PER_KEY) as usize);
        for key in keys {
            let partition = partition_of(key);
            let Some(reads) = self.reads.get(usize::from(partition)) else { continue };
            let is_new = reads.lock().insert((xxh3_64(key), node));
            if is_new && self.reads_len.fetch_add(1, Ordering::Relaxed) >= most {
                self.report_partition(partition);
            }
        }
    }

    /// Reports changed keys of a partition, before their new values can be read.
    pub(crate) fn report(&self, partition: Partition, keys: &[Bytes]) {
        let Some(reads) = self.reads.get(usize::from(partition)) else { return };
        let mut by_node: BTreeMap<NodeId, Vec<Bytes>> = BTreeMap::new();
        {
            let mut reads = reads.lock();
            for key in keys {
                let hash = xxh3_64(key);
                let all_nodes = (hash, NodeId::from_bytes([0; 32]))..=(hash, NodeId::from_bytes([255; 32]));
                for (_, node) in reads.extract_if(all_nodes, |_| true) {
                    self.reads_len.fetch_sub(1, Ordering::Relaxed);
                    by_node.entry(node).or_default().push(key.clone());
                }
            }
        }
        let mut nodes = self.nodes.lock();
        for (node, listener) in nodes.iter_mut() {
            let wanted = |key: &&Bytes| prefix_of(key, &listener.prefixes).is_some();
            let mut invalid: BTreeSet<Bytes> = keys.iter().filter(wanted).cloned().collect();
            invalid.extend(by_node.remove(node).into_iter().flatten());
            if !invalid.is_empty() {
                listener.report(Invalidation::Keys(invalid.into_iter().collect()));
            }
        }
    }

    /// Reports that any key of a partition may have changed.
    pub(crate) fn report_partition(&self, partition: Partition) {
        let Some(reads) = self.reads.get(usize::from(partition)) else { return };
        let reads = std::mem::take(&mut *reads.lock());
        self.reads_len.fetch_sub(reads.len(), Ordering::Relaxed);
        let readers: BTreeSet<NodeId> = reads.into_iter().map(|(_, node)| node).collect();
        for (node, listener) in self.nodes.lock().iter_mut() {
            if readers.contains(node) || !listener.prefixes.is_empty() {
                listener.report(Invalidation::Partitions(vec![partition]));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::MESSAGE_BYTES_MAX;

    type Heard = Arc<Mutex<Vec<Invalidation>>>;

    fn listen(listeners: &Listeners, node: NodeId, session: u64, prefixes: &[&str], heard: &Heard) {
        let heard = Arc::clone(heard);
        let call = Responder::new(move |body| {
            let answer = body.map(|body| wire::decode::<Answer, MESSAGE_BYTES_MAX>(&body));
            if let Some(Ok(Answer::Invalidated(invalid))) = answer {
                heard.lock().push(invalid);
            }
        });
        let prefixes = prefixes.iter().map(|prefix| Bytes::copy_from_slice(prefix.as_bytes())).collect();
        listeners.add(node, session, prefixes, call);
    }

    #[test]
    fn node_hears_of_the_keys_that_it_has_read_once_and_of_everything_at_its_last_call() {
        let (listeners, node, heard) =
            (Listeners::beside(&Arc::default()), NodeId::from_bytes([1; 32]), Heard::default());
        let (a, b) = (Bytes::from("{t}a"), Bytes::from("{t}b"));
        let partition = partition_of(&a);
        (0..3).for_each(|_| listen(&listeners, node, 1, &[], &heard));
        listeners.note_reads(node, std::slice::from_ref(&a));
        listeners.report(partition, &[a.clone(), b.clone()]);
        listeners.report(partition, std::slice::from_ref(&a));
        assert_eq!(*heard.lock(), [Invalidation::Keys(vec![a.clone()])]);
        listeners.note_reads(node, &[a.clone(), b.clone()]);
        listeners.report_partition(partition);
        listeners.note_reads(node, std::slice::from_ref(&b));
        listeners.report(partition, &[b]);
        assert_eq!(heard.lock()[1..], [Invalidation::Partitions(vec![partition]), Invalidation::All]);
        assert_eq!(listeners.reads_len.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn prefixes_of_the_first_call_hold_for_its_session_also_if_they_overlap() {
        let (listeners, node, heard) =
            (Listeners::beside(&Arc::default()), NodeId::from_bytes([1; 32]), Heard::default());
        listen(&listeners, node, 1, &["ab", "a", "abd", "c1", "c3"], &heard);
        (0..9).for_each(|_| listen(&listeners, node, 1, &[], &heard));
        for key in ["", "a", "abc", "ac", "b", "c", "c2", "c31", "d"].map(Bytes::from) {
            listeners.report(partition_of(&key), &[key]);
        }
        assert_eq!(*heard.lock(), ["a", "abc", "ac", "c31"].map(|key| Invalidation::Keys(vec![key.into()])));
    }

    #[test]
    fn calls_of_a_broken_link_are_not_used() {
        let (listeners, node) = (Listeners::beside(&Arc::default()), NodeId::from_bytes([1; 32]));
        let (old, new) = (Heard::default(), Heard::default());
        (0..3).for_each(|_| listen(&listeners, node, 5, &["x"], &old));
        (0..3).for_each(|_| listen(&listeners, node, 6, &["a"], &new));
        listen(&listeners, node, 5, &["x"], &old);
        let (a, x) = (Bytes::from("a1"), Bytes::from("x1"));
        listeners.report(partition_of(&a), std::slice::from_ref(&a));
        listeners.report(partition_of(&x), std::slice::from_ref(&x));
        assert_eq!((old.lock().len(), new.lock().clone()), (0, vec![Invalidation::Keys(vec![a])]));
    }
}

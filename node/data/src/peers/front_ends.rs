//! Questions among the Redis front ends of all nodes, about what each keeps by itself: scripts, subscribers
//! and clients. The data plane only carries the words.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::{Epoch, Incarnation, NodeId};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::uses::USED;
use crate::message::{Answer, Request};
use crate::shared::Shared;

/// Longest wait for another node's answer: about the time after which a silent node counts as down. A later
/// node is left out.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(3);

/// Answers a question at once.
type Answering = dyn Fn(&[Bytes]) -> Vec<Bytes> + Send + Sync;

/// The front ends of the other nodes, and the one of this node that answers them.
pub struct FrontEnds {
    pub(crate) shared: Arc<Shared>,
    own: Mutex<Option<Arc<Answering>>>,
}

impl FrontEnds {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), own: Mutex::default() }
    }

    /// Sets what answers the other nodes. Until then they get no words.
    pub fn answer_by(&self, answer: impl Fn(&[Bytes]) -> Vec<Bytes> + Send + Sync + 'static) {
        *self.own.lock() = Some(Arc::new(answer));
    }

    pub(crate) fn answer(&self, words: &[Bytes]) -> Vec<Bytes> {
        if let [kind, keys @ ..] = words
            && kind == USED
        {
            self.shared.count_samples(keys);
            return Vec::new();
        }
        let own = self.own.lock().clone();
        own.map(|answer| answer(words)).unwrap_or_default()
    }

    /// Returns the answers of the other nodes that are up and answer in time; none under version 1 of the
    /// peer protocol.
    pub async fn ask(&self, words: Vec<Bytes>) -> Vec<Vec<Bytes>> {
        self.ask_each(words).await.into_iter().filter_map(|(_, answer)| answer).collect()
    }

    /// Sends a change to the same nodes. Returns those that have not confirmed it.
    pub async fn tell(&self, words: Vec<Bytes>) -> Vec<NodeId> {
        let answers = self.ask_each(words).await.into_iter();
        answers.filter(|(_, answer)| answer.is_none()).map(|(node, _)| node).collect()
    }

    /// Returns the incarnation under which this node holds its roles. It changes after each absence, during
    /// which no node has told this one anything.
    pub fn incarnations(&self) -> watch::Receiver<Option<Incarnation>> {
        self.shared.view.takes_part.subscribe()
    }

    /// Returns the epoch of this node's committed state.
    pub fn epoch(&self) -> Epoch {
        self.shared.state().epoch
    }

    /// Returns the other nodes that are up.
    pub fn others_up(&self) -> Vec<NodeId> {
        self.shared.others_up()
    }

    /// Returns the answer of one node; `None` if it does not come in time.
    pub async fn ask_node(&self, node: NodeId, words: Vec<Bytes>) -> Option<Vec<Bytes>> {
        self.ask_these(vec![node], words).await.pop()?.1
    }

    /// Returns each other node that is up with its answer, if that comes in time.
    pub async fn ask_each(&self, words: Vec<Bytes>) -> Vec<(NodeId, Option<Vec<Bytes>>)> {
        self.ask_these(self.others_up(), words).await
    }

    pub(crate) async fn ask_these(
        &self,
        nodes: Vec<NodeId>,
        words: Vec<Bytes>,
    ) -> Vec<(NodeId, Option<Vec<Bytes>>)> {
        let request = Request::FrontEnd(words);
        let ask = |node: &NodeId| tokio::time::timeout(ANSWER_TIME_MAX, self.shared.ask(*node, &request));
        let answers = join_all(nodes.iter().map(ask)).await;
        let words = |answer| if let Answer::Words(words) = answer { Some(words) } else { None };
        nodes.into_iter().zip(answers.into_iter().map(|answer| answer.ok().and_then(words))).collect()
    }
}

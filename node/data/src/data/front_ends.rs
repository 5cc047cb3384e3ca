//! Questions among the Redis front ends of all nodes, about what each keeps by itself: scripts, subscribers
//! and clients. The data plane only carries the words.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;

use super::message::{Answer, Request};
use super::shared::Shared;

/// Longest wait for another node's answer: about the time after which a silent node counts as down.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(3);

/// Answers a question at once.
type Answering = dyn Fn(&[Bytes]) -> Vec<Bytes> + Send + Sync;

/// The front ends of the other nodes, and the one of this node that answers them.
pub struct FrontEnds {
    shared: Arc<Shared>,
    own: Mutex<Option<Arc<Answering>>>,
}

impl FrontEnds {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), own: Mutex::default() }
    }

    /// Sets what answers the other nodes. Until then they get no words.
    pub fn answer_by(&self, answer: impl Fn(&[Bytes]) -> Vec<Bytes> + Send + Sync + 'static) {
        *self.own.lock() = Some(Arc::new(answer));
    }

    pub(super) fn answer(&self, words: &[Bytes]) -> Vec<Bytes> {
        let own = self.own.lock().clone();
        own.map(|answer| answer(words)).unwrap_or_default()
    }

    /// Returns the answers of the other nodes that are up and answer in time; none under version 1 of the
    /// peer protocol.
    pub async fn ask(&self, words: Vec<Bytes>) -> Vec<Vec<Bytes>> {
        if !self.shared.state().uses_protocol_2() {
            return Vec::new();
        }
        let request = Request::FrontEnd(words);
        let ask = |node| tokio::time::timeout(ANSWER_TIME_MAX, self.shared.ask(node, &request));
        let answers = join_all(self.shared.others_up().into_iter().map(ask)).await;
        let words = |answer| if let Answer::Words(words) = answer { Some(words) } else { None };
        answers.into_iter().flatten().filter_map(words).collect()
    }
}

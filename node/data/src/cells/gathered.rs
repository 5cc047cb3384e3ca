//! The results of the writes that a peer has sent in one call. They leave together, after the last one.

use std::sync::Arc;

use caskade_base::exchange::abandoned;
use caskade_cluster::net::{Responder, wire};
use parking_lot::Mutex;

use crate::message::Answer;

/// The answer to one call, which is sent when its last [`Share`] is dropped.
struct Gathered {
    /// For each write, what its share has sent.
    results: Vec<Option<Option<caskade_kv::Answer>>>,
    reply: Option<Responder>,
}

impl Drop for Gathered {
    fn drop(&mut self) {
        // A write whose share was dropped unused may have been ordered (rule R7).
        let results = self.results.drain(..).map(|sent| sent.unwrap_or_else(|| Some(Err(abandoned()))));
        if let Some(reply) = self.reply.take() {
            reply.send(wire::encode(&Answer::Written(results.collect())).into());
        }
    }
}

/// The place of one write's result in a common answer.
pub(crate) struct Share {
    gathered: Arc<Mutex<Gathered>>,
    index: usize,
}

impl Share {
    /// Divides the answer to a call among so many writes.
    pub(crate) fn of(reply: Responder, count: usize) -> impl Iterator<Item = Self> {
        let gathered = Arc::new(Mutex::new(Gathered { results: vec![None; count], reply: Some(reply) }));
        (0..count).map(move |index| Self { gathered: Arc::clone(&gathered), index })
    }

    /// Sets the result; `None`: nothing was done, and the peer is to send this write alone.
    pub(crate) fn send(self, result: Option<caskade_kv::Answer>) {
        self.gathered.lock().results[self.index] = Some(result);
    }
}

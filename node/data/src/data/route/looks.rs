//! The rounds of [reads at one moment](super::stamps) share their calls: one for each primary, at the end of
//! the thread's batch. A primary answers at once, so no round waits for another one.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::reads::READS_MAX;
use crate::data::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::data::shared::Shared;
use crate::exchange::{self, Sleeper};
use crate::id::NodeId;
use crate::net::{Class, wire};
use crate::partition::{Looks, Seen};

/// A call that is not sent yet.
struct Unsent {
    /// Its primary, and whether it checks keys instead of reading them.
    kind: (NodeId, bool),
    keys: usize,
    rounds: Vec<(Looks, oneshot::Sender<Vec<Seen>>)>,
}

/// The looks that this node forwards.
pub(super) struct LookCalls {
    shared: Arc<Shared>,
    unsent: Mutex<Vec<Unsent>>,
}

impl LookCalls {
    pub(super) fn new(shared: &Arc<Shared>) -> Arc<Self> {
        Arc::new(Self { shared: Arc::clone(shared), unsent: Mutex::default() })
    }

    /// Adds looks to the next call of their kind. Returns the answers to the first ones, unless the call
    /// fails.
    pub(super) fn add(self: &Arc<Self>, kind: (NodeId, bool), looks: Looks) -> oneshot::Receiver<Vec<Seen>> {
        let ((sender, seen), keys, mut unsent) = (oneshot::channel(), looks.count(), self.unsent.lock());
        match unsent.iter_mut().find(|call| call.kind == kind && call.keys + keys <= READS_MAX) {
            Some(call) => {
                call.keys += keys;
                call.rounds.push((looks, sender));
            }
            None => unsent.push(Unsent { kind, keys, rounds: vec![(looks, sender)] }),
        }
        drop(unsent);
        exchange::wake(self);
        seen
    }

    fn send(&self, Unsent { kind: (primary, _), rounds, .. }: Unsent) {
        let request = Request::Look(Looks::of(rounds.iter().flat_map(|(looks, _)| looks.iter())));
        self.shared.peers.call_with(primary, Class::Requests, wire::encode(&request).into(), move |answer| {
            if let Ok(Ok(Answer::Seen(seen))) =
                answer.map(|body| wire::decode::<Answer, MESSAGE_BYTES_MAX>(&body))
            {
                let mut seen = seen.into_iter();
                for (looks, sender) in rounds {
                    // The receiver is gone after its time-out.
                    drop(sender.send(seen.by_ref().take(looks.count()).collect()));
                }
            }
        });
    }
}

impl Sleeper for LookCalls {
    fn wake(&self) {
        let unsent = std::mem::take(&mut *self.unsent.lock());
        exchange::batch(|| unsent.into_iter().for_each(|call| self.send(call)));
    }
}

//! The owner of the reads that are more than one operation at a primary: [`Reader`].

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use caskade_base::id::NodeId;
use caskade_cluster::net::{Class, wire};
use tokio::sync::oneshot;

use crate::cells::metering::{has_room_for, keep_seen};
use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::partition::{Looks, Seen};
use crate::route::forward::outbox::{Order, Outbox};
use crate::route::forward::router::Router;
use crate::shared::Shared;

/// The unsent rounds by their primary, and by whether they check keys instead of reading them.
type Rounds = Outbox<(NodeId, bool), Looks, oneshot::Sender<Vec<Seen>>>;

/// Reads keys without locks.
pub(crate) struct Reader {
    pub(in crate::route) shared: Arc<Shared>,
    pub(crate) router: Arc<Router>,
    /// The setting `pair_stale_reads`.
    pub(crate) is_stale_in_pair: AtomicBool,
    /// A primary answers at once, so no round waits for another one of its call.
    rounds: Arc<Rounds>,
}

impl Reader {
    pub(crate) fn new(router: &Arc<Router>) -> Arc<Self> {
        let shared = Arc::clone(&router.shared);
        let rounds = Rounds::new(Order::Any, move |call| {
            let request = Request::Look(Looks::of(call.requests.iter().flat_map(Looks::iter)));
            let pool = Arc::clone(&shared.pool);
            shared.peers.call_with(
                call.to.0,
                Class::Requests,
                wire::encode(&request).into(),
                move |answer| {
                    let body = answer.ok().filter(|body| has_room_for(&pool, body));
                    if let Some(Ok(Answer::Seen(mut seen))) =
                        body.map(|body| wire::decode::<Answer, MESSAGE_BYTES_MAX>(&body))
                    {
                        keep_seen(&pool, &mut seen);
                        let mut seen = seen.into_iter();
                        for (looks, sender) in call.requests.iter().zip(call.receivers) {
                            // The receiver is gone after its time-out.
                            drop(sender.send(seen.by_ref().take(looks.count()).collect()));
                        }
                    }
                },
            );
        });
        Arc::new(Self {
            shared: Arc::clone(&router.shared),
            router: Arc::clone(router),
            is_stale_in_pair: AtomicBool::new(false),
            rounds,
        })
    }

    /// Starts a round at another node. Returns the answers to the first looks, unless the call fails.
    pub(super) fn send_looks(
        &self,
        primary: NodeId,
        checks: bool,
        looks: Looks,
    ) -> oneshot::Receiver<Vec<Seen>> {
        let (sender, seen) = oneshot::channel();
        self.rounds.add((primary, checks), looks.count(), looks, sender);
        seen
    }
}

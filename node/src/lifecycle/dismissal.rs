//! Ends the clients of a node that leaves its cluster, while it is still a member. Afterwards no primary
//! would take their requests, or the confirmations of their pops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caskade_base::id::NodeId;
use caskade_cluster::state::ClusterState;
use tokio::sync::watch;

use super::{Lifecycle, Refusal};

/// Time that the connections get to end. The front ends close them earlier.
const CONNECTIONS_TIMEOUT: Duration = Duration::from_secs(10);

/// The progress of that end.
#[derive(Debug, Default)]
pub(super) struct Dismissal {
    /// Whether it has begun. Each front end holds a receiver until its connections have ended.
    has_begun: watch::Sender<bool>,
    is_done: AtomicBool,
}

impl Lifecycle {
    /// Returns a flag for a front end, which `stopping` or the dismissal sets.
    pub(crate) fn or_dismissed(&self, mut stopping: watch::Receiver<bool>) -> watch::Receiver<bool> {
        let mut dismissed = self.dismissal.has_begun.subscribe();
        let (sender, either) = watch::channel(false);
        self.host.spawn(async move {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stops| *stops) => {}
                _ = dismissed.wait_for(|has_begun| *has_begun) => {}
            }
            sender.send_replace(true);
            sender.closed().await;
        });
        either
    }

    /// Begins to end the clients of this node, if it can be retired. Returns whether they have ended.
    pub(crate) fn end_clients(
        self: &Arc<Self>,
        id: NodeId,
        states: watch::Receiver<Arc<ClusterState>>,
    ) -> bool {
        let is_due = states.borrow().retirable().contains(&id);
        if is_due && !self.dismissal.has_begun.send_replace(true) {
            self.host.spawn(Arc::clone(self).dismiss(id, states));
        }
        self.dismissal.is_done.load(Ordering::Acquire)
    }

    async fn dismiss(self: Arc<Self>, id: NodeId, mut states: watch::Receiver<Arc<ClusterState>>) {
        drop(tokio::time::timeout(CONNECTIONS_TIMEOUT, self.dismissal.has_begun.closed()).await);
        self.plane.finish_clients().await;
        self.plane.finish_messages().await;
        self.dismissal.is_done.store(true, Ordering::Release);
        let stays = states
            .wait_for(|it| !it.placement.leaving.contains(&id))
            .await
            .is_ok_and(|it| it.member(id).is_some());
        if stays {
            self.refuse(Refusal::Restart("its leave was aborted after it had closed its ports".to_owned()));
        }
    }
}

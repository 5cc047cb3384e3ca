//! Ends the clients of a node that leaves its cluster, while it is still a member. Afterwards no primary
//! would take their requests, or the confirmations of their pops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use super::Node;
use crate::control::ControlAnswer;
use crate::lifecycle::Refusal;

/// Time that the connections get to end. The front ends close them earlier.
const CONNECTIONS_TIMEOUT: Duration = Duration::from_secs(10);

/// The progress of that end.
#[derive(Debug, Default)]
pub(super) struct Dismissal {
    /// Whether it has begun. Each front end holds a receiver until its connections have ended.
    has_begun: watch::Sender<bool>,
    is_done: AtomicBool,
}

impl Node {
    /// Returns a flag for a front end, which `stopping` or the dismissal sets.
    pub(super) fn or_dismissed(&self, mut stopping: watch::Receiver<bool>) -> watch::Receiver<bool> {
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

    /// Answers the coordinator that is about to retire this node.
    pub(super) fn end_clients(&self) -> ControlAnswer {
        if self.dismissal.is_done.load(Ordering::Acquire) {
            return ControlAnswer::ClientsEnded;
        }
        if self.topology.state().retirable().contains(&self.id)
            && !self.dismissal.has_begun.send_replace(true)
        {
            let dismissal = Arc::clone(&self.dismissal);
            let plane = Arc::clone(&self.plane);
            let lifecycle = Arc::clone(&self.lifecycle);
            let mut states = self.topology.watch();
            let id = self.id;
            self.host.spawn(async move {
                drop(tokio::time::timeout(CONNECTIONS_TIMEOUT, dismissal.has_begun.closed()).await);
                plane.finish_clients().await;
                dismissal.is_done.store(true, Ordering::Release);
                let stays = states
                    .wait_for(|it| !it.placement.leaving.contains(&id))
                    .await
                    .is_ok_and(|it| it.member(id).is_some());
                if stays {
                    lifecycle.refuse(Refusal::Restart(
                        "its leave was aborted after it had closed its ports".to_owned(),
                    ));
                }
            });
        }
        ControlAnswer::NotYet("this node still has clients".to_owned())
    }
}

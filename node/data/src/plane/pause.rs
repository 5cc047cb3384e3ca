//! Waits until the commands that have started before a CLIENT PAUSE have ended on all nodes.

use std::time::Duration;

use caskade_base::id::{Epoch, NodeId};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::Plane;
use crate::message::{Answer, Request};
use crate::partition::DataBug;

/// Time that a member which is down has to answer. It may still forward requests, but mostly it does not run.
const DOWN_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause before a node is asked again.
const ASK_PAUSE: Duration = Duration::from_millis(20);

impl Plane {
    /// Waits until no pause holds a command. Has no time limit. Cancel safe.
    pub async fn outwait_pause(&self, writes: bool) {
        self.directory().outwait_pause(writes, || self.cluster_ms()).await;
    }

    /// Waits until each member has the pause of this epoch, and has answered its earlier commands on keys.
    /// Returns a member that is up and has not confirmed that within the request time-out.
    pub async fn settle_pause(&self, since: Epoch) -> Option<NodeId> {
        let (shared, state) = (&self.shared, self.state());
        let settle = async |node: NodeId| {
            if node == shared.node {
                return self.directory().settle_pause(since).await;
            }
            let request = Request::SettlePause { since };
            let down = async {
                while self.state().is_up(node) {
                    sleep(ASK_PAUSE).await;
                }
                sleep(DOWN_TIMEOUT).await;
            };
            let confirmed = async {
                while !matches!(shared.ask(node, &request).await, Answer::Count(_))
                    && self.state().is_up(node)
                {
                    sleep(ASK_PAUSE).await;
                }
            };
            tokio::select! {
                biased;
                () = confirmed => {}
                () = down => {}
            }
        };
        let members = state.members.keys().filter(|_| !DataBug::PauseIgnoresStartedWrites.is_planted());
        let limit = Duration::from_millis(shared.live.request_timeout_ms()) + DOWN_TIMEOUT;
        let settled = join_all(members.map(|node| timeout(limit, settle(*node)))).await;
        state.members.keys().zip(settled).find(|(_, settled)| settled.is_err()).map(|(node, _)| *node)
    }

    /// Answers [`Request::SettlePause`].
    pub(crate) async fn answer_pause(&self, since: Epoch) -> Answer {
        let limit = Duration::from_millis(self.shared.live.request_timeout_ms());
        let settled = timeout(limit, self.directory().settle_pause(since)).await;
        settled.map_or_else(|_| self.shared.not_primary(), |()| Answer::Count(since))
    }
}

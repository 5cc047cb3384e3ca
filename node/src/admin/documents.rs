//! Commits the changes of operators, and waits until they hold on every node.
//!
//! Invariant: when a change is acknowledged, each member has applied it or has lost its lease
//! (docs/protocol.md#changes-of-shared-state).

use std::time::Duration;

use bytes::Bytes;
use caskade_base::documents::{DOCUMENT_BYTES_MAX, Document, DocumentName};
use caskade_base::id::{Epoch, NodeId};
use caskade_cluster::state::{Change, ClusterState, Verdict};
use caskade_kv::refusals::Refused;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::Admin;
use crate::control::{ControlAnswer, ControlRequest};
use crate::member::MemberBug;

/// Time for which a change waits for this node to receive the committed text.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for the coordinator to report its epoch.
const EPOCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before a node is asked again whether it has applied a change.
const ASK_PAUSE: Duration = Duration::from_millis(10);
const NOT_RECEIVED: &str =
    "this node does not receive the changes of the cluster; nothing was changed; see `caskctl status`";

impl Admin {
    /// Replaces a text that all nodes share, unless it was changed since the epoch `replaces`. Returns `true`
    /// once the text holds on every node, and `false` once this node has the other text.
    ///
    /// # Errors
    /// The text is too long, or the outcome is unknown.
    pub(crate) async fn write_document(
        &self,
        name: DocumentName,
        replaces: Epoch,
        text: Bytes,
    ) -> Result<bool, String> {
        if text.len() > DOCUMENT_BYTES_MAX {
            return Err(format!(
                "the nodes of a cluster share at most {DOCUMENT_BYTES_MAX} bytes of users, and as many of \
                 functions; nothing was changed; delete some first"
            ));
        }
        let present = self.document(name);
        let is_written = if (present.since, &present.text) == (replaces, &text) {
            // No entry is needed, unless this node lags: the cluster may have another text already.
            let newest = self.newest_epoch().await;
            self.receive(|state| state.epoch >= newest).await.ok_or(NOT_RECEIVED)?;
            self.document(name).since == replaces
        } else {
            self.commit_document(name, replaces, text).await?
        };
        // The holds of the numbering wait for more: for the commands in flight, also on nodes that are down.
        if is_written && name != DocumentName::DATABASES {
            self.wait_for_all_nodes(self.document(name).since).await;
        }
        Ok(is_written)
    }

    /// Commits a change of the topology, and returns its verdict once it holds on every node.
    ///
    /// # Errors
    /// The reason why the outcome is unknown.
    pub(super) async fn commit_for_all(&self, change: Change) -> Result<Verdict, String> {
        let verdict = self.control.propose(vec![change]).await?.pop();
        if verdict == Some(Verdict::Applied) {
            self.wait_for_all_nodes(self.newest_epoch().await).await;
        }
        verdict.ok_or_else(|| "the coordinator gave no verdict".to_owned())
    }

    /// Answers [`ControlRequest::Apply`].
    pub(crate) async fn answer_apply(&self, epoch: Epoch) -> ControlAnswer {
        match timeout(self.longest_wait(), self.member.wait_applied(epoch)).await {
            Ok(()) => ControlAnswer::Applied { current: self.member.current_epoch() },
            Err(_) => ControlAnswer::NotYet(format!("this node has not applied epoch {epoch}")),
        }
    }

    fn document(&self, name: DocumentName) -> Document {
        self.topology.state().documents.get(&name).cloned().unwrap_or_default()
    }

    async fn commit_document(
        &self,
        name: DocumentName,
        replaces: Epoch,
        text: Bytes,
    ) -> Result<bool, String> {
        let change = Change::WriteDocument { name, replaces, text };
        let verdicts = self.control.propose(vec![change]).await.map_err(|reason| {
            format!("{reason}; {}; list the users, functions or settings to find out", Refused::UNCONFIRMED.0)
        })?;
        let is_written = verdicts == [Verdict::Applied];
        // A text of another epoch is there in both cases.
        match self.receive(|state| state.documents.get(&name).is_some_and(|it| it.since > replaces)).await {
            Some(()) => Ok(is_written),
            None if is_written => {
                Err("the change is committed; this node applies it as soon as it receives it".to_owned())
            }
            None => Err(NOT_RECEIVED.to_owned()),
        }
    }

    /// Waits for a committed state that fits. Returns `None` after [`FOLLOW_TIMEOUT`].
    async fn receive(&self, fits: impl Fn(&ClusterState) -> bool) -> Option<()> {
        let mut states = self.topology.watch();
        timeout(FOLLOW_TIMEOUT, states.wait_for(|state| fits(state))).await.ok()?.ok().map(drop)
    }

    /// Returns the epoch of the coordinator's state, or that of this node if the coordinator is silent.
    async fn newest_epoch(&self) -> Epoch {
        let answer = match self.topology.coordinator().filter(|node| *node != self.id) {
            Some(node) => self.control.ask(node, ControlRequest::Compare, EPOCH_TIMEOUT).await.ok(),
            None => None,
        };
        let theirs = if let Some(ControlAnswer::Compared(report)) = answer { report.epoch } else { 0 };
        theirs.max(self.topology.state().epoch)
    }

    /// Returns the time after a commit at which all grants from before it have ended (rule R9).
    fn longest_wait(&self) -> Duration {
        let lease_ms = u64::from(self.topology.state().lease_ms);
        Duration::from_millis(lease_ms + lease_ms / 20)
    }

    /// Waits until each member has applied a committed epoch, is down, or has outlived its older grants.
    async fn wait_for_all_nodes(&self, epoch: Epoch) {
        let all = async {
            // With that state this node also has all members that could have an earlier one.
            self.member.wait_applied(epoch).await;
            if MemberBug::AcknowledgesBeforeNodes.is_planted() {
                return;
            }
            let state = self.topology.state();
            let others = state.members.keys().filter(|node| **node != self.id);
            join_all(others.map(|node| self.wait_for_node(*node, epoch))).await;
        };
        _ = timeout(self.longest_wait(), all).await;
    }

    async fn wait_for_node(&self, node: NodeId, epoch: Epoch) {
        let mut states = self.topology.watch();
        let applied = async {
            while !self.has_applied(node, epoch).await {
                sleep(ASK_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            true = async { states.wait_for(|state| !state.is_up(node)).await.is_ok() } => {}
            () = applied => {}
        }
    }

    async fn has_applied(&self, node: NodeId, epoch: Epoch) -> bool {
        let question = match self.topology.state().uses_protocol_7() {
            true => ControlRequest::Apply { epoch },
            false => ControlRequest::Compare,
        };
        match self.control.ask(node, question, self.longest_wait()).await {
            Ok(ControlAnswer::Applied { .. }) => true,
            Ok(ControlAnswer::Compared(report)) => report.epoch >= epoch,
            _ => false,
        }
    }
}

//! The passwords of a cluster: each node that asks for one commits its default user. Once all members
//! have, the cluster is protected, and the nodes without a password of their own take one of these users. So
//! a node that brings a password into an open cluster locks no client out of the others.
//!
//! Invariants: a founder commits its user with the founding, so every state that has a second member has it.
//! The user of a node that left stays until a member commits one: replacing all nodes opens no cluster.

use std::sync::Arc;
use std::time::Duration;

use caskade_base::documents::{Document, DocumentName, SharedSettings};
use caskade_base::id::NodeId;
use caskade_cluster::state::{Change, ClusterState};
use caskade_config::Settings;
use caskade_frontend::access::Access;
use caskade_frontend::security::{Security, SecurityError};

use super::{Node, agreed};
use crate::member::MemberBug;

/// Interval at which the node compares its default user with the committed one.
const COMPARE_PAUSE: Duration = Duration::from_secs(1);

/// Returns the change that commits a founder's default user and [agreed settings](agreed), if it has any.
pub(super) fn of_founder(settings: &Settings, founder: NodeId) -> Result<Option<Change>, SecurityError> {
    let (mut shared, members) = (SharedSettings::default(), [founder.to_string()]);
    let line = Security::from_settings(settings)?.access.own_default_user();
    shared.set_default_user(&members[0], line.as_deref());
    shared.update_protection(&members);
    agreed::note(&mut shared, &members[0], settings, &members);
    let change = Change::WriteDocument { name: DocumentName::Settings, replaces: 0, text: shared.encode() };
    Ok((shared != SharedSettings::default()).then_some(change))
}

fn document(state: &ClusterState, name: DocumentName) -> Document {
    state.documents.get(&name).cloned().unwrap_or_default()
}

fn is_member(state: &ClusterState, node: &str) -> bool {
    state.members.keys().any(|member| member.to_string() == node)
}

impl Node {
    /// Gives a front end the users of the cluster, now and after each change. Call it before any client.
    pub(super) fn follow_users(self: &Arc<Self>, access: &Arc<Access>) {
        let weak = Arc::downgrade(self);
        let followed = Arc::clone(access);
        self.member.on_shared_change(Box::new(move || {
            let Some(node) = weak.upgrade() else { return };
            let former = followed.users();
            node.adopt_users(&followed, &node.topology.state());
            // The change may be acknowledged already, and former passwords may have logged in since.
            if !node.member.is_current() && !MemberBug::OutdatedLoginLasts.is_planted() {
                followed.end_sessions_of_changed(&former);
            }
        }));
        self.adopt_users(access, &self.topology.state());
    }

    /// Gives the front ends the users of a committed state.
    pub(super) fn adopt_users(&self, access: &Access, state: &ClusterState) {
        let (users, settings) =
            (document(state, DocumentName::Users), document(state, DocumentName::Settings));
        let (shared, own) = (SharedSettings::read(&settings).unwrap_or_default(), self.id.to_string());
        let others = shared.default_users().filter(|(node, _)| shared.is_protected() && *node != own);
        let of_other = others.min_by_key(|(node, _)| !is_member(state, node)).map(|(_, line)| line);
        if let Err(error) = access.adopt(users.since, &users.text) {
            tracing::error!(%error, "cannot read the users of the cluster, which a newer version may have \
                written; this node continues with those it has: upgrade it");
        }
        access.follow_cluster(users.since.max(settings.since), &users.text, of_other);
    }

    /// Keeps this node's default user and agreed settings in the committed state, and logs each new warning
    /// about that user.
    pub(super) async fn share_default_user(&self, access: &Access) -> ! {
        // A node that has started without a lease may have checked outdated users.
        self.member.wait_until_serving().await;
        if let Err(refusal) = self.check_requirepass(access) {
            self.lifecycle.refuse(refusal);
            std::future::pending::<!>().await;
        }
        let mut warned = None;
        loop {
            let warning = access.default_user_warning();
            if let Some(warning) = warning.filter(|_| warning != warned) {
                tracing::warn!("{warning}");
            }
            warned = warning;
            if let Err(error) = self.commit_default_user(access.own_default_user()).await {
                tracing::debug!(error, "cannot commit the default user; this node retries");
            }
            tokio::time::sleep(COMPARE_PAUSE).await;
        }
    }

    async fn commit_default_user(&self, line: Option<String>) -> Result<(), String> {
        let state = self.topology.state();
        let present = document(&state, DocumentName::Settings);
        let before = SharedSettings::read(&present)?;
        let mut shared = before.clone();
        if line.is_some() || !before.is_protected() {
            for (former, _) in before.default_users().filter(|(node, _)| !is_member(&state, node)) {
                shared.set_default_user(former, None);
            }
        }
        shared.set_default_user(&self.id.to_string(), line.as_deref());
        let members = Vec::from_iter(state.members.keys().map(NodeId::to_string));
        shared.update_protection(&members);
        agreed::note(&mut shared, &self.id.to_string(), &self.settings, &members);
        if shared == before || state.member(self.id).is_none() {
            return Ok(());
        }
        self.admin.write_document(DocumentName::Settings, present.since, shared.encode()).await.map(drop)
    }
}

//! Stops a node whose `requirepass` the shared users would override.
//!
//! Invariant: a new password takes effect, or the node does not serve. A password that the cluster has had
//! before prevents no start: ACL SETUSER has replaced it on purpose, and a restart must not bring it back.

use std::sync::Arc;

use caskade_base::documents::{DocumentName, SharedSettings};
use caskade_frontend::access::Access;

use super::Node;
use crate::lifecycle::Refusal;

const NO_EFFECT: &str = "requirepass would have no effect, because ACL SETUSER has defined the default user \
    of the cluster without that password; this node does not serve, and no key was changed. Send `ACL \
    SETUSER default resetpass >PASSWORD` to a running node, or to this one after a start with its former \
    settings; then start this node again";

impl Node {
    /// Returns the started node, if its password has its effect.
    ///
    /// # Errors
    /// It has none; the node has stopped.
    pub(crate) async fn confirm_requirepass(self: Arc<Self>, access: &Access) -> anyhow::Result<Arc<Self>> {
        self.adopt_users(access, &self.topology.state());
        let Err(refusal) = self.check_requirepass(access) else { return Ok(self) };
        self.member.leave().await;
        self.stop().await;
        Err(refusal.into())
    }

    /// Checks `requirepass` against the adopted users. Call it before the node commits its default user.
    pub(super) fn check_requirepass(&self, access: &Access) -> Result<(), Refusal> {
        let state = self.topology.state();
        if !access.ignores_requirepass() {
            return Ok(());
        }
        let shared = state.documents.get(&DocumentName::Settings).map(SharedSettings::read);
        let shared = shared.and_then(Result::ok).unwrap_or_default();
        let own = access.own_default_user();
        let is_former = shared.default_users().any(|(_, line)| Some(line) == own.as_deref());
        let is_open = access.is_admitted(&access.session());
        if is_former && !is_open { Ok(()) } else { Err(Refusal::Final(NO_EFFECT.into())) }
    }
}

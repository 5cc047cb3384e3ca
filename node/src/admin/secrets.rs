//! Compares this node's two cluster secrets with those of the next member, so that `caskctl doctor` can show
//! whether a round of their change is complete.
//!
//! The members form a circle by their ids. In an incomplete round, some restarted node precedes a node that
//! has not restarted, and its result is newer than its restart. So no outdated result completes a round.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use caskade_api::SecretsMatch;
use caskade_base::identity::ClusterSecret;
use caskade_cluster::net::secret_pair::SecretPairProof;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use super::Admin;
use crate::control::{ControlAnswer, ControlRequest};

/// Pause between two comparisons, and the time limit of one.
const PAUSE: Duration = Duration::from_secs(1);
/// First version of the peer protocol with the request.
const SINCE_PROTOCOL: u16 = 6;

/// The secrets of this node, and the result of its last comparison.
#[derive(Debug, Default)]
pub(super) struct Secrets {
    own: OnceLock<ClusterSecret>,
    pub(super) of_next: Mutex<Option<(String, SecretsMatch)>>,
}

impl Admin {
    /// Starts the comparisons, if there is a second secret.
    pub(crate) fn begin_comparing_secrets(self: &Arc<Self>, secret: ClusterSecret) -> Option<AbortHandle> {
        secret.expose_second()?;
        self.secrets.own.set(secret).ok()?;
        let admin = Arc::clone(self);
        Some(self.host.spawn(async move {
            loop {
                let found = admin.ask_next_member().await;
                *admin.secrets.of_next.lock() = found;
                tokio::time::sleep(PAUSE).await;
            }
        }))
    }

    /// Answers the comparison of another member.
    pub(crate) fn compare_secrets(&self, proof: &SecretPairProof) -> SecretsMatch {
        self.secrets.own.get().map_or(SecretsMatch::Different, |own| proof.compare(own))
    }

    async fn ask_next_member(&self) -> Option<(String, SecretsMatch)> {
        let (state, proof) = (self.topology.state(), SecretPairProof::of(self.secrets.own.get()?)?);
        let members = || state.members.iter();
        let (next, member) = members().find(|(node, _)| **node > self.id).or(members().next())?;
        if *next == self.id {
            return Some((next.to_string(), SecretsMatch::Same));
        }
        if member.announcement.protocol < SINCE_PROTOCOL {
            return None;
        }
        match self.control.ask(*next, ControlRequest::CompareSecrets(proof), PAUSE).await {
            Ok(ControlAnswer::Secrets(found)) => Some((next.to_string(), found)),
            _ => None,
        }
    }
}

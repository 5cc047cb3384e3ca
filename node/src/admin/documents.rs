//! Changes of the texts that all nodes share.

use std::time::Duration;

use bytes::Bytes;

use super::Admin;
use crate::cluster::state::{Change, Verdict};
use crate::documents::{DOCUMENT_BYTES_MAX, DocumentName};
use crate::id::Epoch;
use crate::kv::refusals::Refused;

/// Time for which a change waits for this node to receive the committed text.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);

impl Admin {
    /// Replaces a text that all nodes share, unless it was changed since the epoch `replaces`. Returns
    /// whether it did, once this node has the text that is there now.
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
        let change = Change::WriteDocument { name, replaces, text };
        let verdicts = self.control.propose(vec![change]).await.map_err(|reason| {
            format!("{reason}; {}; list the users, functions or settings to find out", Refused::UNCONFIRMED.0)
        })?;
        let is_written = verdicts == [Verdict::Applied];
        let mut states = self.topology.watch();
        // A text of another epoch is there in both cases.
        let arrived = states
            .wait_for(|state| state.documents.get(&name).is_some_and(|document| document.since > replaces));
        match tokio::time::timeout(FOLLOW_TIMEOUT, arrived).await {
            Ok(Ok(_)) => Ok(is_written),
            _ if is_written => {
                Err("the change is committed; this node applies it as soon as it receives it".to_owned())
            }
            _ => Err("this node does not receive the changes of the cluster; nothing was changed; see \
                      `caskctl status`"
                .to_owned()),
        }
    }
}

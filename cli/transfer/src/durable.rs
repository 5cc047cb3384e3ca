//! Makes the writes of a command durable before it reports success. Its user may delete their source next.

use anyhow::bail;
use redis::cmd;

use crate::client::{Addr, Client, ClientError};
use crate::faults::patiently;
use crate::warning::warn;

/// Time for which the nodes get one request to sync, in milliseconds.
const ROUND_MS: u64 = 2_000;

/// Lets the nodes of a cluster sync their stores, whatever their setting `sync` is. Warns if they cannot
/// confirm it, because the asked node shows only its own setting.
///
/// # Errors
/// A node with a weak `sync` does not confirm it.
pub(crate) async fn sync_cluster(addr: &Addr) -> anyhow::Result<()> {
    let sync = async || {
        let mut client = Client::connect(addr).await?;
        match client.ask::<(u8, u64)>(cmd("WAITAOF").arg(1).arg(0).arg(ROUND_MS)).await {
            Ok((1, _)) => return Ok(None),
            Ok(_) => {}
            // An older release, or a user without this command, has no way to ask.
            Err(error @ ClientError::Refused { .. }) if !error.may_pass() => {
                return Ok(Some("the node refuses WAITAOF"));
            }
            Err(error) => return Err(error.into()),
        }
        // A partition that this command did not write may be without a primary.
        let policy = client.ask::<(String, String)>(cmd("CONFIG").arg("GET").arg("appendfsync")).await;
        if policy.is_ok_and(|(_, policy)| policy != "always") {
            let answer = "TRYAGAIN a node has not confirmed its sync".to_owned();
            bail!(ClientError::Refused { addr: addr.clone(), answer, hint: "" });
        }
        Ok(Some("a node or a partition does not answer"))
    };
    let outcome = "the keys are written, but may not survive a power failure";
    if let Some(reason) = patiently(&format!("{outcome}; send SAVE"), sync).await? {
        warn(&format!(
            "no sync is confirmed, because {reason}; {outcome} if a node has another `sync` than `always`; \
             send SAVE before you delete their source"
        ));
    }
    Ok(())
}

//! The flush that memcached's `flush_all` with a delay asks for. The numbering has its time, so it outlasts
//! any node. The broker executes it, because all nodes agree on that role.

use std::time::Duration;

use caskade_base::databases::Numbering;
use caskade_kv::Failure;
use tokio::time::{sleep, timeout};

use super::{Selected, WAIT_MAX, flush, held, replace};
use crate::node::Node;

/// Pause between two looks at a flush that is pending.
const PAUSE: Duration = Duration::from_millis(100);

/// Replaces the cluster time of the delayed flush; `None` cancels it.
///
/// # Errors
/// Nothing was changed, unless the failure is [`Failure::Unknown`].
pub(crate) async fn schedule(node: &dyn Node, flush_due_ms: Option<u64>) -> Result<(), Failure> {
    let directory = node.plane().directory();
    let mut since = 0;
    while directory.present().flush_due_ms != flush_due_ms {
        let free = directory.wait_for(move |it| !it.is_held && !it.is_paused && it.since >= since);
        let free = timeout(WAIT_MAX, free).await.map_err(|_| held())?;
        let written = replace(node, &free, Numbering { flush_due_ms, ..Numbering::clone(&free) }).await;
        if written.map_err(|_| flush::lost())?.is_some() {
            break;
        }
        since = free.since + 1;
    }
    Ok(())
}

/// Executes each delayed flush that is due while this node is the broker.
pub(crate) async fn flush_when_due(node: &dyn Node) -> ! {
    let plane = node.plane();
    loop {
        let pending = plane.directory().wait_for(|it| it.flush_due_ms.is_some()).await;
        if is_due(node, &pending) && plane.is_broker() {
            match Box::pin(flush_now(node)).await {
                Ok(keys) => tracing::info!(keys, "executed a delayed flush_all"),
                Err(failure) => {
                    tracing::warn!(%failure, "a delayed flush_all is late; retrying");
                    sleep(WAIT_MAX).await;
                }
            }
        }
        sleep(PAUSE).await;
    }
}

fn is_due(node: &dyn Node, numbering: &Numbering) -> bool {
    numbering.flush_due_ms.is_some_and(|due_ms| due_ms <= node.plane().cluster_ms())
}

async fn flush_now(node: &dyn Node) -> Result<u64, Failure> {
    let (mut database, mut user) = Selected::new(node.plane().directory());
    database.enter_unpaused(&mut user, node.plane(), true).await?;
    let standstill = flush::prepare(node).await?;
    if !is_due(node, &standstill.numbering()) {
        standstill.end().await;
        return Ok(0);
    }
    flush::conclude_delayed(standstill).await
}

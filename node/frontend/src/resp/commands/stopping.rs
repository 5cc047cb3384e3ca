//! Executes the transactions that need a standstill: those with a flush, and those with walks (rule R37).
//!
//! Invariant (rule R34): before a transaction with a flush commits, the hold names that flush, and the
//! receipt that the commit writes. So another node can complete or drop the flush.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use caskade_base::databases::{Flush, Numbering};
use caskade_data::{Abort, Body, Done, Execution, Output, Part, SharedWorkspace, Stopper, Work};
use caskade_kv::Failure;
use futures::future::BoxFuture;

use super::collected::Flushed;
use crate::bugs::FrontEndBug;
use crate::databases::flush;
use crate::databases::standstill::Standstill;
use crate::node::Node;
use crate::resp::reply::Refusal;
use crate::resp::state::ServerState;

/// Stops the other clients for a command whose stored keys follow this numbering.
pub(super) struct ClientStopper {
    pub(super) node: Arc<dyn Node>,
    pub(super) numbering: Arc<Numbering>,
}

impl Stopper for ClientStopper {
    fn in_standstill<'a>(&'a self, execution: Execution<'a>) -> Execution<'a> {
        Box::pin(async move {
            let standstill = begin(self.node.as_ref(), &self.numbering).await?;
            let executed = standstill.during(execution).await;
            standstill.end().await;
            executed
        })
    }
}

/// Begins a standstill, unless the databases differ from those of a numbering.
async fn begin<'a>(node: &'a dyn Node, numbering: &Numbering) -> Result<Standstill<'a>, Failure> {
    let standstill = flush::prepare(node).await?;
    if standstill.numbering().databases == numbering.databases {
        return Ok(standstill);
    }
    standstill.end().await;
    Err(Failure::Refused("the databases have just changed; nothing was done; retry".into()))
}

/// The last part of a transaction with a flush. It aborts one that another node may have found uncommitted.
struct Deadline {
    /// Cluster time up to which the hold lasts.
    until_ms: Arc<AtomicU64>,
}

impl Body for Deadline {
    fn keys(&self) -> &[Bytes] {
        &[]
    }

    fn run<'a>(&'a self, workspace: &'a SharedWorkspace) -> BoxFuture<'a, Output> {
        let mut workspace = workspace.lock();
        if workspace.written().next().is_some() && workspace.now_ms() > self.until_ms.load(Ordering::Relaxed)
        {
            let text = "this node could not keep the other clients stopped; nothing was done; retry";
            workspace.abort(Failure::Refused(text.into()).into());
        }
        Box::pin(std::future::ready(Box::new(()) as Output))
    }
}

fn may_write(part: &Part) -> bool {
    match part {
        Part::Step(step) => step.writes(),
        Part::Body(_) => true,
        Part::Flush(_) | Part::Message(_) => false,
    }
}

/// Executes a transaction and its flushes in one standstill, so that other clients see them as one step.
pub(super) async fn execute_with_flush(
    server: &ServerState,
    work: Work,
    numbering: &Numbering,
    flushed: &Flushed,
) -> Result<Option<Done>, Refusal> {
    let flushes =
        work.parts.iter().filter_map(|it| if let Part::Flush(stored) = it { Some(*stored) } else { None });
    let standstill = begin(server.node.as_ref(), numbering).await?;
    let receipt = standstill.numbering().author.filter(|_| work.parts.iter().any(may_write));
    let flush = Flush { stored: flushes.collect(), receipt, ..Flush::default() };
    let mut executed = announce_and_execute(server, &standstill, work, &flush).await;
    match &mut executed {
        Ok(Some(done)) => {
            let result = flush::conclude(standstill, flush, std::mem::take(&mut done.kept)).await;
            flushed.get_or_init(|| result.map(drop).map_err(|failure| Refusal::of_write(&failure)));
        }
        Err(Abort::Failed(Failure::Unknown(_))) => flush::resume(standstill).await,
        _ => standstill.end().await,
    }
    Ok(executed?)
}

async fn announce_and_execute(
    server: &ServerState,
    standstill: &Standstill<'_>,
    mut work: Work,
    flush: &Flush,
) -> Result<Option<Done>, Abort> {
    if flush.receipt.is_some() && !FrontEndBug::FlushFollowsItsTransaction.is_planted() {
        flush::announce(standstill, flush).await?;
    }
    work.receipt = flush.receipt.as_deref().map(|name| server.driver.receipt_of_flush(name));
    work.has_standstill = true.into();
    work.parts.push(Part::Body(Arc::new(Deadline { until_ms: standstill.limit() })));
    standstill.during(server.driver.execute(work)).await
}

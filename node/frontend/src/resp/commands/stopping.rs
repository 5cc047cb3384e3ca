//! Executes the transactions that need a standstill: those with a flush, and those with walks (rule R37).
//!
//! Invariant (rule R34): before a transaction with a flush commits, the hold names that flush, and a key that
//! shows whether the commit has happened. So another node can complete or drop the flush. To learn these
//! keys, the transaction first runs without a commit.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use caskade_base::databases::{Flush, Numbering, Proof};
use caskade_data::{Abort, Body, Done, Execution, Output, Part, SharedWorkspace, Stopper, Work, Workspace};
use caskade_engine::replicated::position_of;
use caskade_kv::Failure;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::collected::Flushed;
use crate::bugs::FrontEndBug;
use crate::databases::flush;
use crate::databases::standstill::Standstill;
use crate::node::Node;
use crate::resp::reply::Refusal;
use crate::resp::state::ServerState;

/// Upper bound of the runs of a transaction with a flush. Each further one has written other keys.
const RUNS_MAX: usize = 4;
/// The reason for which a run ends without a commit, if the hold does not describe it.
const UNANNOUNCED: &[u8] =
    b"ERR a transaction with a flush must write the same keys in each run; nothing was executed";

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

/// The last part of a transaction with a flush. It aborts a run that the hold does not describe.
struct Announcer {
    stored: Option<BTreeSet<u16>>,
    /// Cluster time up to which the hold lasts.
    until_ms: Arc<AtomicU64>,
    /// The flush of the newest run, without the former version of its proof.
    announced: Mutex<Option<Flush>>,
    /// Whether the hold has it.
    is_committed: AtomicBool,
}

impl Announcer {
    fn check(&self, workspace: &mut Workspace) {
        if workspace.written().next().is_none() || FrontEndBug::FlushFollowsItsTransaction.is_planted() {
            return;
        }
        if workspace.now_ms() > self.until_ms.load(Ordering::Relaxed) {
            let text = "this node could not keep the other clients stopped; nothing was done; retry";
            return workspace.abort(Failure::Refused(text.into()).into());
        }
        let has_value = |key: &&Bytes| workspace.state(key).flatten().is_some();
        let kept = workspace.written().filter(has_value).map(|key| position_of(key)).collect();
        let flush =
            Flush { stored: self.stored.clone(), kept, proof: proof_of(workspace), ..Flush::default() };
        let key_of = |flush: &Flush| flush.proof.as_ref().map(|proof| proof.key.clone());
        let mut announced = self.announced.lock();
        let is_same =
            announced.as_ref().is_some_and(|it| it.kept == flush.kept && key_of(it) == key_of(&flush));
        if is_same && self.is_committed.load(Ordering::Relaxed) {
            return;
        }
        // A run with wrong guesses is followed by another one, which may fit the hold again.
        if !self.is_committed.load(Ordering::Relaxed) {
            *announced = Some(flush);
        }
        workspace.abort(Abort::Reply(Bytes::from_static(UNANNOUNCED)));
    }
}

/// Returns the written key that lives longest, or else a removed one that the flush would leave.
fn proof_of(workspace: &Workspace) -> Option<Proof> {
    let lives = workspace.written().filter_map(|key| {
        let expiry_ms = workspace.state(key).flatten()?.expiry_ms;
        Some((if expiry_ms == 0 { u64::MAX } else { workspace.due_ms(expiry_ms) }, key))
    });
    let removed = || workspace.written().find(|key| workspace.stored(key).is_some()).map(|key| (0, key));
    let (lives_until_ms, key) = lives.max_by_key(|(until_ms, _)| *until_ms).or_else(removed)?;
    Some(Proof { key: key.to_vec(), former_version: 0, lives_until_ms })
}

impl Body for Announcer {
    fn keys(&self) -> &[Bytes] {
        &[]
    }

    fn run<'a>(&'a self, workspace: &'a SharedWorkspace) -> BoxFuture<'a, Output> {
        self.check(&mut workspace.lock());
        Box::pin(std::future::ready(Box::new(()) as Output))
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
    let stored: Option<BTreeSet<u16>> = flushes.collect();
    let standstill = begin(server.node.as_ref(), numbering).await?;
    let executed = announce_and_execute(server, &standstill, &work, stored.clone()).await;
    match &executed {
        Ok(Some(done)) => {
            let result = flush::conclude(standstill, stored, &done.written).await;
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
    work: &Work,
    stored: Option<BTreeSet<u16>>,
) -> Result<Option<Done>, Abort> {
    let unannounced = Abort::Reply(Bytes::from_static(UNANNOUNCED));
    let until_ms = standstill.limit();
    let announcer =
        Arc::new(Announcer { stored, until_ms, announced: None.into(), is_committed: false.into() });
    for _ in 0..RUNS_MAX {
        let last = Part::Body(Arc::<Announcer>::clone(&announcer));
        let run = Work {
            watched: work.watched.clone(),
            absences: work.absences.clone(),
            shows_versions: work.shows_versions,
            presence: work.presence.clone(),
            has_standstill: true.into(),
            ..Work::of(work.parts.iter().cloned().chain([last]).collect())
        };
        match standstill.during(server.driver.execute(run)).await {
            Err(abort) if abort == unannounced => {}
            executed => return executed,
        }
        let announced = announcer.announced.lock().clone();
        if !announcer.is_committed.fetch_not(Ordering::Relaxed)
            && let Some(flush) = announced
        {
            flush::announce(standstill, flush).await?;
        }
    }
    Err(unannounced)
}

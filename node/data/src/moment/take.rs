//! Takes moments of the whole cluster as their entry node, and reads them for a client.
//!
//! Invariant: no primary resumes before all have answered their cut. So for an instant no node orders a
//! write, and the cuts are the state of that instant. A failed attempt changes nothing, and its pause ends at
//! once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caskade_api::sorting::IndexSort;
use caskade_base::id::{NodeId, Partition};
use caskade_engine::Version;
use caskade_engine::slots::all_partitions;
use caskade_kv::refusals::Refused;
use caskade_kv::{Failure, TransactionId};
use futures::future::try_join_all;
use parking_lot::Mutex;

use super::local::{LocalMoments, MOMENTS_MAX, UNUSED_MS};
use super::message::{Moment, MomentAnswer, MomentPage, MomentRequest, Step};
use crate::cells::Cells;
use crate::message::{Answer, Request};
use crate::shared::{PAUSE_MS_MAX, Shared, View};

/// The partitions of each primary.
type Primaries = BTreeMap<NodeId, Vec<Partition>>;

/// The part of the data plane that takes and reads moments.
pub struct Moments {
    shared: Arc<Shared>,
    local: LocalMoments,
    /// The moments that this node has taken: the view with their primaries, and the monotonic time at which
    /// each ends by itself.
    taken: Mutex<BTreeMap<u64, (Arc<View>, u64)>>,
}

impl Moments {
    /// Creates the part of a node that has no moment.
    pub(crate) fn new(cells: &Arc<Cells>) -> Arc<Self> {
        let (shared, local) = (Arc::clone(&cells.shared), LocalMoments::new(cells));
        Arc::new(Self { shared, local, taken: Mutex::default() })
    }

    /// Takes a moment. Writes wait for one exchange with all primaries. The caller draws `id` at random, so
    /// that no other client can end the moment.
    ///
    /// # Errors
    /// A partition is not served, or a node was too slow. A later attempt may succeed.
    pub async fn take(self: &Arc<Self>, id: u64) -> Result<Moment, Failure> {
        let view = self.shared.view.load_full();
        if self.taken.lock().len() >= MOMENTS_MAX {
            return Err(no_moment("too many moments are open"));
        }
        let primaries = primaries_of(&view).map_err(|partition| self.shared.no_primary(partition, 0))?;
        self.ask_all(id, &primaries, |partitions| Step::Check(partitions.to_vec())).await?;
        let moment = self.cut(id, &primaries).await.inspect_err(|_| self.end_on(id, primaries.keys()))?;
        self.taken.lock().insert(id, (view, self.shared.host.monotonic_ms() + UNUSED_MS));
        Ok(moment)
    }

    async fn cut(&self, id: u64, primaries: &Primaries) -> Result<Moment, Failure> {
        let cuts = self.ask_all(id, primaries, |partitions| Step::Cut(partitions.to_vec()));
        let cuts = tokio::time::timeout(Duration::from_millis(PAUSE_MS_MAX), cuts).await;
        let cuts =
            cuts.map_err(|_| no_moment(&format!("a node did not answer within {PAUSE_MS_MAX} ms")))??;
        let time_ms = self.shared.time.now_ms();
        let committed = in_doubt_and_committed(cuts)?;
        let resumed = self.ask_all(id, primaries, |_| Step::Resume { committed: committed.clone() }).await?;
        let (mut all_digests, mut all_completions) = (BTreeMap::new(), Vec::new());
        for answer in resumed {
            let MomentAnswer::Resumed { digests, completions } = answer else { return Err(unfit()) };
            all_digests.extend(digests);
            all_completions.extend(completions);
        }
        if !all_digests.keys().copied().eq(all_partitions()) {
            return Err(unfit());
        }
        Ok(Moment { id, time_ms, digests: all_digests.into_values().collect(), completions: all_completions })
    }

    /// Returns records of a partition at a moment that are newer than a version.
    ///
    /// # Errors
    /// The moment is lost: take another one.
    pub async fn read(&self, id: u64, partition: Partition, after: Version) -> Result<MomentPage, Failure> {
        let primary = self.taken.lock().get_mut(&id).and_then(|(view, until_ms)| {
            *until_ms = self.shared.host.monotonic_ms() + UNUSED_MS;
            view.primaries.get(usize::from(partition)).copied().flatten()
        });
        let primary = primary.ok_or_else(|| no_moment("this node has not taken it, or it has ended"))?;
        match self.ask(primary, MomentRequest { id, step: Step::Read { partition, after } }).await? {
            MomentAnswer::Page(page) => Ok(page),
            _ => Err(unfit()),
        }
    }

    /// Ends a moment, so that the nodes free its records. Returns whether it was open.
    pub fn end(self: &Arc<Self>, id: u64) -> bool {
        let Some((view, _)) = self.taken.lock().remove(&id) else { return false };
        self.end_on(id, BTreeSet::from_iter(view.primaries.iter().flatten()).into_iter());
        true
    }

    /// Nobody waits for the answers: a moment also ends by itself.
    fn end_on<'a>(self: &Arc<Self>, id: u64, nodes: impl Iterator<Item = &'a NodeId>) {
        for node in nodes.copied() {
            let (moments, end) = (Arc::clone(self), MomentRequest { id, step: Step::End });
            self.shared.host.spawn(async move { drop(moments.ask(node, end).await) });
        }
    }

    /// Answers the request of a moment's entry node.
    pub(crate) async fn answer(&self, from: NodeId, request: MomentRequest) -> Answer {
        Answer::Moment(self.local.answer(from, request).await)
    }

    /// Ends the moments whose readers are gone.
    pub(crate) fn maintain(&self) {
        let now_ms = self.shared.host.monotonic_ms();
        self.taken.lock().retain(|_, (_, until_ms)| now_ms < *until_ms);
        self.local.end_unused();
    }

    /// Asks all primaries at one time; fails with the first that does.
    async fn ask_all(
        &self,
        id: u64,
        primaries: &Primaries,
        step: impl Fn(&[Partition]) -> Step,
    ) -> Result<Vec<MomentAnswer>, Failure> {
        // This node's own step runs at once, so it comes last: the others work meanwhile.
        let mut asked = Vec::from_iter(primaries);
        asked.index_sort_by_key(|(node, _)| **node == self.shared.node);
        let ask = |(node, partitions): (&NodeId, &Vec<Partition>)| {
            self.ask(*node, MomentRequest { id, step: step(partitions) })
        };
        try_join_all(asked.into_iter().map(ask).collect::<Vec<_>>()).await
    }

    async fn ask(&self, node: NodeId, request: MomentRequest) -> Result<MomentAnswer, Failure> {
        let answer = match node == self.shared.node {
            true => self.answer(node, request).await,
            false => self.shared.ask(node, &Request::Moment(request)).await,
        };
        match answer {
            Answer::Moment(MomentAnswer::Lost(why)) => Err(no_moment(&why)),
            Answer::Moment(answer) => Ok(answer),
            _ => Err(no_moment(&format!("node {} did not answer", self.shared.name_of(node)))),
        }
    }
}

/// Groups all partitions by their primaries, or returns one that has none.
fn primaries_of(view: &View) -> Result<Primaries, Partition> {
    let mut primaries = Primaries::new();
    for partition in all_partitions() {
        let node = view.primaries.get(usize::from(partition)).copied().flatten().ok_or(partition)?;
        primaries.entry(node).or_default().push(partition);
    }
    Ok(primaries)
}

/// Returns the transactions that are committed in one cut and prepared in another.
fn in_doubt_and_committed(cuts: Vec<MomentAnswer>) -> Result<Vec<TransactionId>, Failure> {
    let (mut all_prepared, mut all_committed) = (BTreeSet::new(), Vec::new());
    for answer in cuts {
        let MomentAnswer::Cut { prepared, committed } = answer else { return Err(unfit()) };
        all_prepared.extend(prepared.iter().map(|id| id.0));
        all_committed.extend(committed);
    }
    all_committed.retain(|id| all_prepared.contains(&id.0));
    Ok(all_committed)
}

fn no_moment(why: &str) -> Failure {
    Failure::Refused(Refused::NO_SUCH_MOMENT.with(&format!("{why}; nothing was changed; take another one")))
}

fn unfit() -> Failure {
    no_moment("the answer of a node does not fit the request")
}

//! Begins an unsettled term while a copy is absent (rule R30).
//!
//! The new primary may be the only node with the last writes of the former one. Clients will read them, and
//! get their receipts, so it first sends this *tail* to a follower. Then it commits with which records the
//! term begins. Invariants: a primary that has not committed this has served nothing in its term. It
//! publishes no write until the committed state names a follower with the tail, or shows that it writes
//! alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::{NodeId, Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::absence::Absence;
use caskade_cluster::state::{Change, PartitionState, PrimaryRef, Replica, ReplicaRef, Tail};
use caskade_engine::spaces::TreeId;
use futures::future::{FutureExt as _, join, join_all, select_ok};
use tokio::time::{Instant, sleep, timeout};

use super::fetch::Newer;
use super::follow::Roles;
use super::tail::TailOfCollections;
use crate::copy::{CopyError, Transfer};
use crate::partition::{DataBug, Phase, PrimaryEvent, RecoveryStep};
use crate::recovery::{Evidence, RecordVersion, tail_of};

/// Time for which the clients wait for the tail to reach a follower. Then it is sent while the primary
/// serves reads.
const TAIL_WAIT_MAX: Duration = Duration::from_secs(1);
/// Pause before the second attempt. A follower may not have followed the state yet.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Time after which a proposal is repeated.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(500);
/// Time after which a give-up stops repeating a failed fetch. The merge by value takes the rest.
const FETCH_PATIENCE: Duration = Duration::from_secs(5);

/// One term of this node as a primary.
struct Start<'a> {
    roles: &'a Roles,
    partition: Partition,
    term: Term,
}

impl Roles {
    /// Performs [`RecoveryStep::BeginTerm`], and then stays until a follower has the tail.
    pub(super) async fn begin_term(self: &Arc<Self>, partition: Partition, term: Term) {
        // A role begins before the view has its state.
        self.shared
            .progress
            .until(|| self.shared.state().partition(partition).is_some_and(|it| it.term >= term))
            .await;
        let start = Start { roles: self, partition, term };
        let stand_ins = start.earlier_stand_ins();
        let refused = start.repeat_after_give_up(|| start.fetch()).await;
        start.repeat_after_give_up(|| start.return_broken(refused.clone())).await;
        let tail = start.tail();
        let mut sharing = start.share(tail).boxed();
        let shared =
            if start.expects_follower() { timeout(TAIL_WAIT_MAX, &mut sharing).await.ok() } else { None };
        start
            .commit(
                |primary| Change::BeginTerm { primary, tail, holder: shared.flatten() },
                Absence::awaits_start,
            )
            .await;
        let recovered = PrimaryEvent::Recovered(RecoveryStep::BeginTerm);
        if self.cells.with_primary(partition, term, |primary| primary.on_event(recovered)).is_none() {
            return;
        }
        self.end_fetches(partition);
        let recording = async {
            let holder = match shared {
                Some(holder) => holder,
                None => sharing.await,
            };
            start.release_writes(tail, holder).await;
        };
        join(recording, join_all(stand_ins.into_iter().map(|node| start.supersede_strays(node, tail)))).await;
    }
}

impl Start<'_> {
    /// Returns whether the term and the absence last, and fit a condition.
    fn holds(&self, fits: impl Fn(&Absence, &PartitionState) -> bool) -> bool {
        let view = self.roles.shared.view.load();
        let entry = view.state.partition(self.partition).filter(|entry| entry.term == self.term);
        view.absences.of(self.partition).zip(entry).is_some_and(|(absence, entry)| fits(absence, entry))
    }

    fn is_primary(&self) -> bool {
        self.roles.cells.is_primary_in(self.partition, self.term)
    }

    /// Returns whether a write has waited for as long as a follower may delay it.
    fn has_overdue_write(&self) -> bool {
        let shared = &self.roles.shared;
        let now_ms = shared.host.monotonic_ms();
        let waited_ms =
            self.roles.cells.with_primary(self.partition, self.term, |it| it.oldest_write_ms(now_ms));
        waited_ms.is_some_and(|waited_ms| waited_ms >= shared.limits.replica_timeout_ms)
    }

    /// Returns whether the tail has no second copy, and a node could take one.
    fn expects_follower(&self) -> bool {
        let state = self.roles.shared.state();
        let may_get_one = state.data_members() > 2 && state.not_returned().is_empty();
        self.holds(|_, entry| {
            entry.in_sync().count() == 1 && (may_get_one || entry.followers().next().is_some())
        })
    }

    /// Returns the stand-ins that may have followed an earlier primary.
    fn earlier_stand_ins(&self) -> Vec<NodeId> {
        let state = self.roles.shared.state();
        let replicas = state.partition(self.partition).into_iter().flat_map(|entry| &entry.replicas);
        replicas
            .filter(|it| it.is_waiting_stand_in() && it.assigned < state.epoch)
            .map(|it| it.node)
            .collect()
    }

    /// Replaces the strays of a stand-in. No reconcile does so during the rebuild delay, and they would
    /// prevent a reassembly.
    async fn supersede_strays(&self, node: NodeId, tail: Tail) {
        let Self { roles, partition, term } = *self;
        let mut pause = PAUSE_MIN;
        while self.holds(|_, entry| entry.replica(node).is_some_and(Replica::is_waiting_stand_in))
            && self.is_primary()
            && !roles.shared.damage.is_in(partition)
            && !planted(Mutation::KeepStrayOfStandIn)
        {
            if let Ok(transfer) = roles.reconciler.transfers.begin(partition, term, node) {
                match roles.reconciler.supersede_strays(transfer, tail).await {
                    Ok(()) | Err(CopyError::TooMuch) => return,
                    Err(error) => tracing::debug!(partition, %node, %error, "cannot replace the strays yet"),
                }
            }
            sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }

    fn tail(&self) -> Tail {
        let shared = &self.roles.shared;
        let stats = shared.engine.partition_stats(self.partition);
        tail_of(
            RecordVersion(stats.highest_version),
            RecordVersion(shared.horizon(self.partition)),
            RecordVersion(shared.redundancy.confirmed(self.partition)),
            stats.digest,
        )
    }

    /// Performs a step that only the term of a give-up needs, and repeats it for a while if it fails.
    async fn repeat_after_give_up<T: Default, F>(&self, step: impl Fn() -> F) -> T
    where
        F: Future<Output = Result<T, CopyError>>,
    {
        let deadline = Instant::now() + FETCH_PATIENCE;
        while self.holds(|absence, _| absence.is_given_up) && Instant::now() < deadline {
            match step().await {
                Ok(result) => return result,
                Err(error) => tracing::debug!(partition = self.partition, %error, "cannot end a give-up yet"),
            }
            sleep(10 * PAUSE_MIN).await;
        }
        T::default()
    }

    /// Returns the collections that still lack a page to an earlier state.
    async fn return_broken(&self, refused: BTreeSet<TreeId>) -> Result<(), CopyError> {
        let Self { roles, partition, term } = *self;
        // In a damaged store, a page that is absent may yet be healed.
        let applies = !roles.shared.damage.is_in(partition) && !DataBug::GapBreaksCollections.is_planted();
        let Some(whole) = roles.whole_states.of(partition).version().filter(|_| applies) else {
            return Ok(());
        };
        Newer::list(&roles.cells, partition, term, Vec::new(), &[]).await?.return_broken(whole, refused).await
    }

    /// Takes the newest records of the other running copies, so that no client builds on an older one.
    /// Returns the trees of the heads that it has not taken.
    async fn fetch(&self) -> Result<BTreeSet<TreeId>, CopyError> {
        let Self { roles, partition, term } = *self;
        let state = roles.shared.state();
        let entry = state.partition(partition).ok_or(CopyError::Void)?;
        // A copy that was unmerged earlier may be of another history.
        let is_source = |it: &&Replica| {
            state.is_up(it.node)
                && it.unmerged.is_some_and(|it| it.first_term == entry.lossy_term)
                && !state.is_of_another_branch(it.node, partition)
        };
        let sources = entry
            .replicas
            .iter()
            .filter(is_source)
            .map(|it| Transfer::beside(&state, partition, term, it.node));
        let sources = sources.collect::<Result<_, _>>()?;
        let view = roles.shared.view.load_full();
        let starts = view.absences.of(partition).map_or(&[][..], |it| &it.starts);
        let newer = Newer::list(&roles.cells, partition, term, sources, starts).await?;
        let reversals = match newer.reversals(Evidence::FilesOfAllCopies).await {
            // Most keys need none.
            Err(CopyError::Damaged(_)) => BTreeMap::new(),
            found => found?.unwrap_or_default(),
        };
        let mut collections = TailOfCollections::after_give_up(reversals);
        newer.take_whole_keys(&mut collections).await?;
        Ok(collections.refused)
    }

    /// Returns a follower once it has the tail; `None` if that is not needed, or not possible.
    async fn share(&self, tail: Tail) -> Option<ReplicaRef> {
        let Self { roles, partition, term } = *self;
        let mut pause = PAUSE_MIN;
        // After writes without a follower, each new one gets all records at once.
        while tail.after < tail.highest
            && !roles.shared.damage.is_in(partition)
            && self.holds(|it, _| it.alone_since_s.is_none())
        {
            let (followers, phase) = roles.cells.with_primary(partition, term, |primary| {
                (
                    Vec::from_iter(primary.followers().iter().map(|it| (it.name(), it.is_in_sync()))),
                    primary.phase(),
                )
            })?;
            let count = followers.len();
            let mut sendings = Vec::new();
            for (name, is_in_sync) in followers {
                if !is_in_sync {
                    sendings.push(
                        roles
                            .reconciler
                            .send_tail(partition, term, name.node, tail)
                            .map(move |sent| sent.map(|()| name))
                            .boxed(),
                    );
                } else if phase == Phase::Serving {
                    // The recovery has made it equal.
                    return Some(name);
                }
            }
            if !sendings.is_empty() {
                match select_ok(sendings).await {
                    Ok((name, _)) => return Some(name),
                    Err(CopyError::TooMuch | CopyError::Damaged(_)) => return None,
                    // A follower whose disk is low refuses copies, and must still get the deletions of
                    // clients.
                    Err(_) if self.has_overdue_write() => return None,
                    Err(error) => tracing::debug!(partition, %error, "cannot send the newest records yet"),
                }
            }
            // A new follower acknowledges writes that build on the tail, so it must not wait for a long
            // pause.
            let has_changed = || !self.holds(|_, entry| entry.followers().count() <= count);
            sleep(PAUSE_MIN).await;
            roles.shared.progress.wait_until(pause - PAUSE_MIN, has_changed).await;
            pause = if has_changed() { PAUSE_MIN } else { (2 * pause).min(PAUSE_MAX) };
        }
        None
    }

    /// Lets the primary publish writes, once the committed state shows where their tail is.
    async fn release_writes(&self, tail: Tail, holder: Option<ReplicaRef>) {
        let Self { roles, partition, term } = *self;
        let needs_holder = tail.after < tail.highest;
        if let Some(named) = holder {
            // An in-sync follower is named too, because a restart ends that role. The change is void if that
            // has happened already. It has the tail all the same.
            let deadline = Instant::now() + FETCH_PATIENCE;
            let lacks_holder = |absence: &Absence, entry: &PartitionState| {
                Instant::now() < deadline
                    && !(DataBug::ForgetsInSyncHolder.is_planted() && entry.is_in_sync(named.node))
                    && absence.starts.last().is_some_and(|it| !it.holders.contains(&named.node))
            };
            self.commit(|primary| Change::BeginTerm { primary, tail, holder }, lacks_holder).await;
        } else if needs_holder && !roles.shared.damage.is_in(partition) {
            let acknowledges_since_s = Some(roles.shared.time.now_ms() / 1000);
            let is_unrecorded = |absence: &Absence, entry: &PartitionState| {
                absence.alone_since_s.is_none() && entry.in_sync().count() == 1
            };
            self.commit(|primary| Change::PublishAlone { primary, acknowledges_since_s }, is_unrecorded)
                .await;
        }
        let is_shared = holder.is_some() || !needs_holder;
        roles.cells.with_primary(partition, term, |primary| {
            primary.on_event(PrimaryEvent::TailSettled { is_shared })
        });
    }

    /// Proposes a change for as long as `is_due` holds.
    async fn commit(
        &self,
        change: impl Fn(PrimaryRef) -> Change,
        is_due: impl Fn(&Absence, &PartitionState) -> bool,
    ) {
        let Self { roles, partition, term } = *self;
        while self.holds(&is_due)
            && self.is_primary()
            && let Some(primary) = roles.cells.primary_ref(partition, term)
        {
            roles.shared.propose(change(primary));
            roles.shared.progress.wait_until(COMMIT_TIMEOUT, || !self.holds(&is_due)).await;
        }
    }
}

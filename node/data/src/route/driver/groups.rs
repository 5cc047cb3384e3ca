//! Lets the transactions of this node that share a key commit together, in *groups*.
//!
//! Work joins the queue of the *crowd* if it has a hot key, or else that in which its busiest known key is
//! running or waiting. One task serves a queue, group after group, and a group takes members until it has its
//! first locks. The members come from different requests in flight, so any order of them is right.
//!
//! Invariants: a queue has an entry while its task runs. A member that has to wait for a partition leaves for
//! a queue of those that wait for the same key, and only those who need its keys stay behind a slow group
//! (rule R26). The limits on clients and on waiting requests bound the queues.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::host::Heavy;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::partition_of;
use caskade_kv::{Failure, KeyHasher};
use indexmap::IndexSet;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use super::attempt::Results;
use super::handle::Driver;
use super::work::{Ended, Part, Piece, Work};
use super::workspace::Abort;
use crate::partition::{DataBug, guard_of};
use crate::route::commit::committer::Committer;
use crate::route::commit::contention::Queue;
use crate::route::commit::crowd::{Gathering, HotKeys};
use crate::route::commit::hold::Hold;
use crate::route::commit::ordered::Ordered;
use crate::route::presence::Presence;
use crate::route::way::Placement as _;

/// Upper bound of the parts up to which a group takes further members.
const GROUP_PARTS_MAX: usize = 2048;
/// The same bound for the bytes of its steps.
const GROUP_BYTES_MAX: u64 = 512 << 10;
/// Upper bound of the unpublished commits of one queue. With more, its groups would only get smaller.
const ORDERED_MAX: usize = 3;
/// Longest wait in a queue after which the work of a client that has closed its connection still begins.
/// Later it fails with `TRYAGAIN`.
const DESERTED_WAIT_MAX: Duration = Duration::from_secs(2);
pub(super) const DESERTED: &str = "this client has closed its connection while the node was overloaded; \
    nothing was done; keep the connection open until the replies arrive";
/// Factor of the patience after which a group counts as slow.
const SLOW_PATIENCES: u32 = 2;
/// Waits in vain after which a member leaves the crowd, which it probably keeps waiting.
const CROWD_WAITS_MAX: u32 = 3;

/// Work, and the receiver of its result.
pub(super) struct Member {
    pub(super) work: Arc<Work>,
    pub(super) piece: Piece,
    pub(super) reply: oneshot::Sender<Ended>,
    /// The undeclared keys that its runs have used, or those of its receipt.
    pub(super) found: Vec<Bytes>,
    /// A partition for which it waits before it takes any other lock.
    pub(super) home: Option<Partition>,
    /// Number of the attempts that it has given up because of its own keys.
    pub(super) stalls: u32,
    /// Number of those that it has given up behind another transaction. They only lengthen its patience.
    pub(super) lost_turns: u32,
    /// Number of the times that it has left a group which waited in vain.
    waits: u32,
    /// Whether it takes so long that it must be the only member of its group.
    pub(super) is_long: bool,
    /// The partitions of the keys with which it has entered its queue, ascending.
    partitions: Vec<Partition>,
    /// The hashes that it has counted as uses of its queue.
    claims: Vec<u64>,
    /// Time at which it has entered its queue.
    since: Instant,
    /// The turns of that queue until then.
    turns_before: u64,
}

impl Member {
    pub(super) fn new(work: Arc<Work>, piece: Piece) -> (Self, oneshot::Receiver<Ended>) {
        let (reply, ended) = oneshot::channel();
        let member = Self {
            is_long: work.parts.iter().any(|part| matches!(part, Part::Body(body) if body.is_long())),
            found: work.receipt.iter().flat_map(|it| [guard_of(it), it.key.clone()]).collect(),
            work,
            piece,
            reply,
            home: None,
            stalls: 0,
            lost_turns: 0,
            waits: 0,
            partitions: Vec::new(),
            claims: Vec::new(),
            since: Instant::now(),
            turns_before: 0,
        };
        (member, ended)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.work.keys().chain(&self.found)
    }

    /// Returns whether its locks may hide its keys. It would wait for itself to read the stamp of one.
    pub(super) fn can_hide(&self) -> bool {
        !self.is_long && self.work.absences.is_empty()
    }

    /// Sends its result. The receiver is gone if the client has disconnected.
    pub(super) fn end(self, ended: Ended) {
        drop(self.reply.send(ended));
    }

    fn stays_in_crowd(&self, committer: &Committer) -> bool {
        let hashes: Vec<u64> = self.keys().map(|key| xxh3_64(key)).collect();
        self.waits < CROWD_WAITS_MAX
            && self.work.is_plain()
            && committer.contention.queues.lock().crowd.queue_of(&hashes).is_some()
            && !DataBug::CrowdScattersOnSlowLinks.is_planted()
    }

    /// Returns whether it is a piece that may meet the locks of other nodes. Behind a gate, only the pieces
    /// that they delegate show that these nodes are still there.
    fn is_contended_piece(&self, committer: &Committer) -> bool {
        self.work.can_divide()
            && (self.work.receipt.is_some() || self.partitions.iter().any(|it| committer.is_contended(*it)))
    }

    pub(super) fn has_left(&self) -> bool {
        self.work.presence.as_ref().is_some_and(Presence::has_ended)
    }

    fn is_deserted(&self) -> bool {
        self.has_left() && self.since.elapsed() > DESERTED_WAIT_MAX
    }
}

/// The work that commits together.
pub(super) struct Group {
    pub(super) members: Vec<Member>,
    /// `None`: it has one member, and gets no other.
    queue: Option<(Arc<Committer>, u64)>,
    /// Its number among the groups of that queue.
    turn: u64,
    /// The last commits of that queue that ended when they were ordered.
    ordered: VecDeque<Unpublished>,
}

struct Unpublished {
    commit: Ordered,
    claims: Vec<u64>,
}

impl Group {
    pub(super) fn of(member: Member) -> Self {
        Self { members: vec![member], queue: None, turn: 0, ordered: VecDeque::new() }
    }

    /// Returns whether other work may be waiting behind it.
    pub(super) fn has_queue(&self) -> bool {
        self.queue.is_some()
    }

    /// Returns whether all its members consist of steps.
    pub(super) fn is_plain(&self) -> bool {
        self.members.iter().all(|member| member.work.is_plain())
    }

    /// Returns the partition of the keys with which its members have entered their queue, if it is only one.
    pub(super) fn partition(&self) -> Option<Partition> {
        let mut all = self.members.iter().flat_map(|member| &member.partitions).copied();
        all.next().filter(|first| all.all(|other| other == *first))
    }

    /// Returns the known keys of its members, each once.
    pub(super) fn distinct_keys(&self) -> impl Iterator<Item = Bytes> {
        let keys: IndexSet<&Bytes, KeyHasher> = self.members.iter().flat_map(Member::keys).collect();
        keys.into_iter().cloned()
    }

    pub(super) fn hot_keys(&self, is_contended: bool) -> Option<HotKeys> {
        HotKeys::of(self.members.iter().flat_map(|member| member.work.keys()), is_contended)
    }

    /// Lets a wide group of plain members, some of this node, lead later work on its hot keys into its queue.
    /// `took`: the time of its commit, or zero if its clients get no reply yet.
    pub(super) fn renew_crowd(&self, took: Duration) {
        let Some((committer, number)) = &self.queue else { return };
        let is_contended: bool = self.members.iter().any(|member| member.is_contended_piece(committer))
            && !DataBug::FewClientsFormNoCrowd.is_planted();
        let may_lead: bool = (self.members.len() > 1 || is_contended)
            && self.is_plain()
            && self.members.iter().any(|member| member.work.receipt.is_none())
            && !DataBug::HotKeysSplitQueues.is_planted();
        let Some(keys) = may_lead.then(|| self.hot_keys(is_contended)).flatten() else { return };
        let parts: usize = self.members.iter().map(|member| member.work.parts.len()).sum();
        let fitting: usize = GROUP_PARTS_MAX * self.members.len() / parts.max(1);
        let mut table = committer.contention.queues.lock();
        let clients: usize = self.members.len() + table.waiting(*number);
        let gathering = Gathering {
            members: clients.min(fitting),
            until: Instant::now() + took.min(committer.contention.patience()) / 2,
        };
        let has_more_work: bool =
            table.crowd.place().is_some_and(|(_, queue)| table.waiting(*number) > table.waiting(queue))
                && !DataBug::BacklogLosesCrowd.is_planted();
        table.crowd.renew(*number, keys, gathering, has_more_work);
    }

    /// If its queue has the crowd, waits for its clients and for the gate, and takes the members that arrive.
    async fn pass_gate(&mut self, committer: &Arc<Committer>) -> Option<Hold> {
        let (_, number): &(Arc<Committer>, u64) = self.queue.as_ref()?;
        let (partition, gathering): (Partition, Gathering) =
            committer.contention.queues.lock().crowd.turn_of(*number)?;
        drop(timeout_at(gathering.until, self.gather(gathering.members)).await);
        let gate: Option<Hold> = committer.pass_gate(partition).await;
        self.admit(None);
        gate
    }

    /// Waits until it could have so many members.
    async fn gather(&self, members: usize) {
        let Some((committer, number)) = &self.queue else { return };
        let lacks_members = || {
            let table = committer.contention.queues.lock();
            let queue: &Queue = table.by_number.get(number)?;
            (self.members.len() + queue.members.len() < members).then(|| Arc::clone(&queue.arrivals))
        };
        while let Some(arrivals) = lacks_members() {
            arrivals.notified().await;
        }
    }

    /// Keeps the queue while it has unpublished commits: until work waits, and another commit may follow.
    async fn keep_turn(&mut self) {
        let Some((committer, number)) = &self.queue else { return };
        while let Some(oldest) = self.ordered.front() {
            let may_go_on = self.ordered.len() < ORDERED_MAX || planted(Mutation::EndlessOrderedGroups);
            let (arrivals, has_work) = {
                let mut table = committer.contention.queues.lock();
                let queue = table.by_number.entry(*number).or_default();
                (Arc::clone(&queue.arrivals), !queue.members.is_empty() || !self.members.is_empty())
            };
            if may_go_on && has_work && !oldest.commit.is_published() {
                return;
            }
            tokio::select! {
                biased;
                _ = oldest.commit.fate() => {}
                () = arrivals.notified(), if may_go_on => continue,
            }
            committer.contention.queues.lock().release(&oldest.claims);
            self.ordered.pop_front();
        }
    }

    /// Notes the ordered commit of the members with these results. Their keys lead to this queue until it
    /// has ended.
    pub(super) fn note_ordered(&mut self, commit: Ordered, results: &mut Results) {
        results.iter_mut().flatten().for_each(|done| done.ordered = Some(commit.clone()));
        let members = self.members.iter_mut().take(results.len());
        let claims = members.flat_map(|it| std::mem::take(&mut it.claims)).collect();
        self.ordered.push_back(Unpublished { commit, claims });
    }

    /// Returns whether a member has read keys without locks.
    pub(super) fn has_early_reads(&self) -> bool {
        self.members.iter().any(|member| !member.work.early_reads.is_empty())
    }

    /// Returns whether a slow part would keep the keys of other commands locked.
    pub(super) fn is_shared(&self) -> bool {
        self.members.len() > 1 || self.members.iter().any(|member| member.work.can_divide())
    }

    /// Begins the next group of its queue. Returns whether that has members.
    fn begin_turn(&mut self) -> bool {
        if let Some((committer, number)) = &self.queue {
            self.turn += 1;
            committer.contention.queues.lock().by_number.entry(*number).or_default().turns = self.turn;
        }
        self.admit(None) || !self.members.is_empty()
    }

    /// Takes waiting members. Returns whether there were any. `hides`: whether its locks hide their keys, if
    /// it has locks already.
    pub(super) fn admit(&mut self, hides: Option<bool>) -> bool {
        let Some((committer, number)) = &self.queue else { return false };
        let before = self.members.len();
        let mut parts: usize = self.members.iter().map(|member| member.work.parts.len()).sum();
        let mut bytes: u64 = self.members.iter().map(|member| member.work.bytes()).sum();
        let mut has_early_reads = self.has_early_reads();
        let mut is_plain = self.is_plain();
        let mut table = committer.contention.queues.lock();
        let Queue { members: waiting, .. } = table.by_number.entry(*number).or_default();
        while let Some(next) = waiting.front().and_then(|it| it.downcast_ref::<Member>()) {
            parts += next.work.parts.len();
            bytes += next.work.bytes();
            is_plain &= next.work.is_plain();
            has_early_reads |= !next.work.early_reads.is_empty();
            // Early reads are checked once, under all locks, and a body may add locks.
            let fits = parts <= GROUP_PARTS_MAX && bytes <= GROUP_BYTES_MAX && (is_plain || !has_early_reads);
            let fits_locks = hides.is_none_or(|hides| if hides { next.can_hide() } else { !has_early_reads });
            if self.members.first().is_some_and(|first| first.is_long || next.is_long || !fits || !fits_locks)
            {
                break;
            }
            self.members
                .extend(waiting.pop_front().and_then(|it| it.downcast().ok()).map(|it: Box<Member>| *it));
        }
        if self.members.is_empty() {
            self.ordered.drain(..).for_each(|it| table.release(&it.claims));
            table.by_number.remove(number);
        }
        self.members.len() > before
    }

    /// Returns whether all its members, and all that wait behind them, have keys in a partition.
    pub(super) fn is_bound_to(&self, partition: Partition) -> bool {
        let Some((committer, number)) = &self.queue else { return true };
        let table = committer.contention.queues.lock();
        let waiting = table
            .by_number
            .get(number)
            .into_iter()
            .flat_map(|queue| &queue.members)
            .filter_map(|it| it.downcast_ref());
        self.members.iter().chain(waiting).all(|member| member.partitions.binary_search(&partition).is_ok())
    }

    /// Refuses the members whose clients have left during a long wait, so that an overload ends with its
    /// clients. Returns whether there were any. `was_short_of_permits`: that shows the overload. Otherwise a
    /// member must have missed a turn, because a single slow group, as in a failover, is no overload.
    pub(super) fn dismiss_deserted(&mut self, was_short_of_permits: bool) -> bool {
        let turn = self.turn;
        let deserted = self.take_if(|member| {
            (was_short_of_permits || turn > member.turns_before + 1) && member.is_deserted()
        });
        let has_any = !deserted.is_empty();
        deserted.into_iter().for_each(|member| member.end(Err(Failure::Refused(DESERTED.to_owned()).into())));
        has_any
    }

    /// Lets the members add their late parts. Returns whether there were any.
    pub(super) fn extend(&mut self) -> bool {
        let before: usize = self.members.iter().map(|member| member.work.parts.len()).sum();
        let mut parts = before;
        for work in self.members.iter_mut().filter_map(|member| Arc::get_mut(&mut member.work)) {
            if let Some(add) = work.late_parts.take().filter(|_| parts < GROUP_PARTS_MAX) {
                parts -= work.parts.len();
                add(&mut work.parts);
                parts += work.parts.len();
            }
        }
        parts > before
    }

    /// Removes members from the group and from its queue.
    pub(super) fn take(&mut self, places: std::ops::Range<usize>) -> Vec<Member> {
        let members = Vec::from_iter(self.members.drain(places));
        self.release(members)
    }

    /// Does the same with those that meet a condition.
    pub(super) fn take_if(&mut self, leaves: impl FnMut(&mut Member) -> bool) -> Vec<Member> {
        let members = Vec::from_iter(self.members.extract_if(.., leaves));
        self.release(members)
    }

    fn release(&self, mut members: Vec<Member>) -> Vec<Member> {
        let Some((committer, _)) = self.queue.as_ref().filter(|_| !members.is_empty()) else {
            return members;
        };
        let mut table = committer.contention.queues.lock();
        members.iter_mut().for_each(|member| table.release(&std::mem::take(&mut member.claims)));
        members
    }
}

impl Driver {
    /// Starts work in the queue of its keys.
    pub(super) fn enqueue(&self, mut member: Member) {
        let committer = &self.committer;
        member.since = Instant::now();
        member.partitions = member.keys().map(|key| partition_of(key)).collect();
        member.partitions.sort_unstable();
        member.partitions.dedup();
        let slow = || member.partitions.iter().copied().filter(|partition| !committer.is_prompt(*partition));
        let unserved = slow().find(|partition| !committer.is_served(*partition));
        member.home = unserved.or(member.home).or_else(|| slow().next());
        // The time-outs of those that wait for a failover must not add up.
        if !member.work.can_share() || unserved.is_some() {
            return self.start(Group::of(member));
        }
        member.claims = match member.home {
            None => member.keys().map(|key| xxh3_64(key)).collect(),
            // Another hash, so that it meets only those that wait, too.
            Some(home) => {
                Vec::from_iter(member.keys().find(|key| partition_of(key) == home).map(|key| !xxh3_64(key)))
            }
        };
        let may_join_crowd: bool = member.work.is_plain();
        let mut table = committer.contention.queues.lock();
        let found: Option<u64> =
            table.crowd.queue_of(&member.claims).filter(|_| may_join_crowd).or_else(|| {
                let known = member.claims.iter().filter_map(|hash| table.keys.get(hash));
                known.max_by_key(|(_, uses)| *uses).map(|(number, _)| *number)
            });
        table.numbers += 1;
        let number = found.unwrap_or(table.numbers);
        let has_task: bool = table.by_number.contains_key(&number);
        table.claim(number, &mut member.claims);
        let queue = table.by_number.entry(number).or_default();
        member.turns_before = queue.turns;
        queue.members.push_back(Box::new(member));
        queue.arrivals.notify_one();
        drop(table);
        if !has_task {
            self.start(Group {
                members: Vec::new(),
                queue: Some((Arc::clone(committer), number)),
                turn: 0,
                ordered: VecDeque::new(),
            });
        }
    }

    /// Divides a group that has waited in vain for these partitions. The members without keys there stay.
    /// `has_stalled`: it has held other locks meanwhile, and not only waited for its turn.
    pub(super) fn divide(&self, group: &mut Group, partitions: &[Partition], has_stalled: bool) {
        let committer = &self.committer;
        if has_stalled {
            committer.counters.stalls.add(1);
            partitions.iter().for_each(|partition| committer.contention.stalled.mark(*partition));
        }
        let is_concerned = |member: &mut Member| {
            let home =
                member.keys().map(|key| partition_of(key)).find(|it| partitions.binary_search(it).is_ok());
            member.home = home.or(member.home);
            home.is_some()
        };
        for member in group.take_if(is_concerned) {
            if has_stalled && member.work.can_divide() {
                member.end(Ok(None));
            } else {
                // On slow links a crowd often waits for work that began before it. If its members then ran
                // apart, each would keep the others waiting, and no crowd would ever form.
                let home: Option<Partition> =
                    member.home.filter(|_| has_stalled || !member.stays_in_crowd(committer));
                let stalls: u32 = member.stalls + u32::from(has_stalled);
                self.enqueue(Member { home, stalls, waits: member.waits + 1, ..member });
            }
        }
    }

    /// Executes a member apart from its group, which it would keep waiting or has made fail.
    pub(super) fn set_aside(&self, member: Member, cause: &Abort) {
        if !matches!(cause, Abort::Failed(failure) if failure.is_long()) {
            // The limit that it has met may be one of the group.
            self.start(Group::of(member));
        } else if !member.work.can_divide() && member.work.early_reads.is_empty() && !member.is_long {
            self.enqueue(Member { is_long: true, ..member });
        } else {
            member.end(Err(cause.clone()));
        }
    }

    /// Does the same with the member at a place. Returns `false` if the group has no other one.
    pub(super) fn expel(&self, group: &mut Group, place: usize, cause: &Abort) -> bool {
        if !group.has_queue() || group.members.len() <= 1 {
            return false;
        }
        group.take(place..place + 1).into_iter().for_each(|member| self.set_aside(member, cause));
        true
    }

    /// Frees those who wait behind a slow group without needing its keys. They have joined its queue for the
    /// key of another waiting member.
    fn relieve(&self, number: u64) {
        let mut table = self.committer.contention.queues.lock();
        table.numbers += 1;
        let fresh: u64 = table.numbers;
        table.crowd.change_queue(number, fresh);
        let Some(queue) = table.by_number.get_mut(&number) else { return };
        let waiting = queue.members.drain(..).filter_map(|it| it.downcast::<Member>().ok());
        let mut waiting = Vec::from_iter(waiting);
        waiting.iter().for_each(|member| table.release(&member.claims));
        // Only the claims of the running group are left.
        for member in &mut waiting {
            member.claims.retain(|hash| table.keys.contains_key(hash));
            table.claim(number, &mut member.claims);
        }
        let (free, bound): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|member| member.claims.is_empty());
        let queue = table.by_number.entry(number).or_default();
        queue.members.extend(bound.into_iter().map(|member| member as Box<_>));
        drop(table);
        free.into_iter().for_each(|member| self.enqueue(*member));
    }

    // A task, because a client that leaves must not end a commit halfway.
    fn start(&self, mut group: Group) {
        let host = self.shared().host.clone();
        let watcher = self.clone();
        self.shared().host.spawn_here(async move {
            let queue = group.queue.clone();
            while group.begin_turn() {
                if group.dismiss_deserted(false) {
                    continue;
                }
                let driver = Self { heavy: Heavy::default(), ..watcher.clone() };
                let mut executed = pin!(driver.heavy.clone().run(&host, async move {
                    let gate: Option<Hold> = group.pass_gate(&driver.committer).await;
                    driver.execute_group(&mut group).await;
                    drop(gate);
                    group.keep_turn().await;
                    group
                }));
                group = loop {
                    let Some((committer, number)) = &queue else { break executed.await };
                    match timeout(SLOW_PATIENCES * committer.contention.patience(), &mut executed).await {
                        Ok(group) => break group,
                        Err(_) => watcher.relieve(*number),
                    }
                };
            }
        });
    }
}

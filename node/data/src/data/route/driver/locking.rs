//! The locks of one attempt to execute a group: its permits, its turn, and its patience.
//!
//! Invariant (rule R26): an attempt waits without a bound only while it has no lock, and while nobody who
//! could go on waits behind it. Any other wait ends with its patience, and the group is then divided.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

use super::groups::{Group, Member};
use super::inputs::of_read;
use super::store::Driver;
use super::work::Part;
use super::workspace::{Abort, SharedWorkspace};
use crate::data::route::hold::{Hold, WIDE};
use crate::data::route::rounds::{WAVE_KEYS, answers, is_settled, settle_all};
use crate::data::route::router::Router;
use crate::data::route::two_phase::UNVOTED_READERS;
use crate::data::route::way::Placement as _;
use crate::id::Partition;
use crate::kv::{Answer, Failure, Operation, Step, TwoPhase};
use crate::mutation::{Mutation, planted};
use crate::partition::{check_key_count, is_blind, is_early_denial};

/// Number of keys or parts above which a transaction may take longer than a lock lasts.
const MANY: usize = 16;
/// Time that each key adds to the patience of its transaction.
const KEY_TIME: Duration = Duration::from_micros(100);
/// Number of the stalls that double no patience. A transaction often meets a stalled one before their cause.
const PLAIN_STALLS: u32 = 2;
/// Upper bound of the doublings of the patience. They let a transaction end on a cluster that is just slow.
const DOUBLINGS_MAX: u32 = 8;
/// Number of the partitions from which on scripts hide their keys, so that only the written ones vote.
const HIDING_PARTITIONS: usize = 2 * UNVOTED_READERS;

/// Reason why an attempt ends without a commit.
pub(super) enum Halt {
    Aborted(Abort),
    /// Another transaction had a key, or a lock was lost. A further attempt may succeed.
    Conflict,
    /// These partitions, ascending, have kept it waiting while it had locks.
    Stalled(Vec<Partition>),
    /// It waits for its turn in this partition, and must do so without other locks or other members.
    Queued(Partition),
}

impl From<Failure> for Halt {
    fn from(failure: Failure) -> Self {
        Self::Aborted(failure.into())
    }
}

pub(super) struct Attempt<'a> {
    pub(super) driver: &'a Driver,
    pub(super) group: &'a mut Group,
    /// The keys that this attempt and the earlier ones have found.
    pub(super) keys: &'a mut Vec<Bytes>,
    /// Time after which no further attempt begins.
    pub(super) deadline: &'a mut Instant,
    /// Time that its stalled partitions have just taken for a write.
    pub(super) disk_time: Duration,
    pub(super) hold: Option<Hold>,
    pub(super) workspace: SharedWorkspace,
    /// Without locks: the place of each [`Part::Step`] among the steps that the primary repeats.
    pub(super) places: Vec<usize>,
}

pub(super) fn held(is_locked: Result<bool, Failure>) -> Result<(), Halt> {
    if is_locked? { Ok(()) } else { Err(Halt::Conflict) }
}

impl Attempt<'_> {
    pub(super) fn keep_locks(&mut self) {
        self.hold.iter_mut().for_each(Hold::keep);
    }

    /// Returns the time for which it waits while it holds locks.
    pub(super) fn patience(&self) -> Duration {
        let Some(router) = self.driver.router.as_ref().filter(|_| !planted(Mutation::PatientLocks)) else {
            return 4 * self.driver.timeout();
        };
        let stalls =
            self.group.members.iter().map(|member| member.stalls + member.lost_turns).max().unwrap_or(0);
        let doublings = stalls.saturating_sub(PLAIN_STALLS).min(DOUBLINGS_MAX);
        router.contention.patience() * (1 << doublings) + KEY_TIME * self.keys.len() as u32
    }

    /// Returns the time for which it keeps its permits. After that it waits for something else than this
    /// node's processors.
    pub(super) fn time_of_permits(&self) -> Duration {
        let patience = self.driver.router.as_ref().map(|router| router.contention.patience());
        patience.unwrap_or_default() + KEY_TIME * self.keys.len().min(WAVE_KEYS) as u32
    }

    /// Returns whether a slow part would keep others waiting who would not wait for it alone.
    pub(super) fn is_shared(&self) -> bool {
        self.group.is_shared() || self.hold.as_ref().is_some_and(|hold| hold.hides)
    }

    async fn weigh_keys(&mut self) {
        if self.keys.len() > WAVE_KEYS {
            self.driver.heavy.leave_thread().await;
        }
    }

    /// Notes the known keys, and waits until they may be locked.
    pub(super) async fn enter(&mut self, is_first: bool) -> Result<Option<OwnedSemaphorePermit>, Halt> {
        self.note_members(is_first)?;
        self.weigh_keys().await;
        let Some(router) = self.driver.router.as_ref().filter(|_| self.hold.is_some()) else {
            return Ok(None);
        };
        let partitions = self.partitions().len();
        let hides = self.should_hide(partitions);
        self.hold.iter_mut().for_each(|hold| hold.hides = hides);
        let permits = router.contention.permits(partitions);
        if let Some(home) = self.group.members.first().and_then(|member| member.home) {
            let began = Instant::now();
            self.wait_for_disks(router, home).await?;
            self.disk_time = began.elapsed();
            self.wait_for_turn(home).await?;
            return timeout(self.patience(), permits).await.map_err(|_| {
                self.group.members.iter_mut().for_each(|member| member.home = None);
                *self.deadline = Instant::now() + self.driver.timeout();
                Halt::Conflict
            });
        }
        let began = Instant::now();
        let permits = permits.await;
        *self.deadline += began.elapsed();
        if self.group.dismiss_deserted(began.elapsed() > self.patience()) {
            self.keys.clear();
            self.note_members(is_first)?;
        }
        Ok(permits)
    }

    /// Returns the partitions of the known keys, ascending.
    fn partitions(&self) -> Vec<Partition> {
        let mut partitions = Vec::from_iter(self.keys.iter().map(|key| partition_of(key)));
        partitions.sort_unstable();
        partitions.dedup();
        partitions
    }

    /// Returns the partition of the key that its parts name most often, if they name any twice.
    fn hottest(&self) -> Option<Partition> {
        let mut uses = BTreeMap::<&Bytes, usize>::new();
        self.group
            .members
            .iter()
            .flat_map(|it| it.work.keys())
            .for_each(|key| *uses.entry(key).or_default() += 1);
        uses.into_iter()
            .filter(|(_, uses)| *uses > 1)
            .max_by_key(|(_, uses)| *uses)
            .map(|(key, _)| partition_of(key))
    }

    /// Returns whether its locks should hide their keys. Scripts on many keys mostly write only some.
    fn should_hide(&self, partitions: usize) -> bool {
        let members = || self.group.members.iter();
        let can_hide =
            self.driver.router.as_ref().is_some_and(|it| it.shared.view.load().state.uses_protocol_4());
        self.group.has_early_reads()
            || can_hide
                && partitions >= HIDING_PARTITIONS
                && members().any(|member| !member.work.is_plain())
                && members().all(Member::can_hide)
    }

    /// Locks the known keys. `admits`: also those of the members that arrive during the first wait. Later
    /// attempts admit none, whose undeclared keys could cause ever new conflicts.
    pub(super) async fn lock_known(&mut self, admits: bool) -> Result<(), Halt> {
        let Some((hold, router)) = self.hold.as_ref().zip(self.driver.router.as_ref()) else { return Ok(()) };
        let hides = hold.hides;
        let mut has_all = false;
        if hold.is_empty() {
            // The nodes take turns at the lowest contended partition. Wide groups meet in many partitions by
            // chance, but all of them at their hottest key.
            let partitions = self.partitions();
            let lowest = partitions.iter().find(|it| partitions.len() == 1 || router.is_contended(**it));
            let home = lowest
                .map(|lowest| (partitions.len() > WIDE).then(|| self.hottest()).flatten().unwrap_or(*lowest));
            has_all = home.is_none() || partitions.len() == 1;
            match home {
                Some(home) => self.wait_for_turn(home).await?,
                None => self.acquire().await?,
            }
        }
        let has_grown =
            admits && self.driver.orders_pipelines() && (self.group.admit(Some(hides)) | self.group.extend());
        if has_grown {
            self.note_members(admits)?;
        }
        if has_grown || !has_all {
            self.acquire().await?;
        }
        let patience = self.patience();
        match self.hold.as_mut().filter(|_| has_grown) {
            Some(hold) => held(timeout(patience, hold.renew_time()).await.map_err(|_| stalled(hold))?),
            None => Ok(()),
        }
    }

    /// Waits, without a lock, until the partitions that have stalled can write. One with a hung disk would
    /// grant its locks, and then keep all keys waiting for its vote again.
    async fn wait_for_disks(&self, router: &Arc<Router>, home: Partition) -> Result<(), Halt> {
        let has_stalled = self.group.members.iter().any(|member| member.stalls > 0);
        let mut slow = self.partitions();
        slow.retain(|it| router.contention.stalled.has(*it) || has_stalled && *it == home);
        let Some(id) =
            router.next_transaction().filter(|_| !slow.is_empty() && self.driver.uses_protocol_3())
        else {
            return Ok(());
        };
        // The answer for an unknown transaction follows a write of the journal.
        let mut polls = Vec::from_iter(slow.iter().map(|it| router.start_apart(id, *it, TwoPhase::Poll)));
        while timeout(self.patience(), settle_all(&mut polls)).await.is_err() {
            let open =
                slow.iter().zip(&mut polls).filter_map(|(it, poll)| (!is_settled(poll)).then_some(*it));
            let open = Vec::from_iter(open);
            // All wait for their home anyway.
            if !open.contains(&home)
                && let Some(partition) = open.into_iter().find(|it| !self.group.is_bound_to(*it))
            {
                return Err(Halt::Queued(partition));
            }
        }
        Ok(answers(polls).await.into_iter().try_for_each(of_probe)?)
    }

    async fn wait_for_turn(&mut self, home: Partition) -> Result<(), Halt> {
        let patience = self.patience();
        let Some(hold) = &mut self.hold else { return Ok(()) };
        let mut turn = pin!(hold.take_turn(home, self.keys));
        loop {
            match timeout(patience, &mut turn).await {
                Ok(is_locked) => return held(is_locked),
                Err(_) if self.group.is_bound_to(home) => {}
                Err(_) => return Err(Halt::Queued(home)),
            }
        }
    }

    async fn acquire(&mut self) -> Result<(), Halt> {
        let patience = self.patience();
        let Some(hold) = &mut self.hold else { return Ok(()) };
        if let Ok(is_locked) = timeout(patience, hold.acquire(self.keys)).await {
            return held(is_locked);
        }
        let Some(line) = hold.line.filter(|_| !planted(Mutation::TurnIsStall)) else {
            return Err(stalled(hold));
        };
        self.group.members.iter_mut().for_each(|member| member.lost_turns += 1);
        Err(Halt::Queued(line))
    }

    /// Locks the keys from this place on, which the runs have found.
    pub(super) async fn lock_further(&mut self, from: usize) -> Result<(), Halt> {
        check_key_count(self.keys.len())?;
        self.weigh_keys().await;
        let patience = self.patience();
        let Some(hold) = &mut self.hold else { return Ok(()) };
        let keys = &self.keys[from..];
        let unserved = keys.iter().map(|key| partition_of(key)).filter(|it| !hold.router.is_served(*it));
        let unserved = BTreeSet::from_iter(unserved.filter(|_| !planted(Mutation::PatientLocks)));
        if !unserved.is_empty() {
            return Err(Halt::Stalled(unserved.into_iter().collect()));
        }
        held(timeout(patience, hold.add(keys)).await.map_err(|_| stalled(hold))?)
    }

    /// Ends the members whose early reads are no longer valid. From now on all locked keys are hidden, so
    /// the others take effect at this moment.
    pub(super) async fn check_early_reads(&mut self) -> Result<(), Halt> {
        let reads = self.group.members.iter().flat_map(|member| &member.work.early_reads);
        let checks = self.group.has_early_reads() && !planted(Mutation::TrustEarlyReads);
        let Some(hold) = self.hold.as_ref().filter(|_| checks) else { return Ok(()) };
        let (keys, stamps): (Vec<_>, Vec<_>) = reads.cloned().unzip();
        let are_valid = hold.router.check_stamps(&keys, stamps, Instant::now() + self.patience()).await;
        let mut are_valid = are_valid.into_iter();
        let changed = self.group.take_if(|member| {
            are_valid.by_ref().take(member.work.early_reads.len()).filter(|is_valid| !is_valid).count() > 0
        });
        let is_whole = changed.is_empty();
        changed.into_iter().for_each(|member| member.end(Ok(None)));
        if is_whole { Ok(()) } else { self.check_blind_keys() }
    }

    /// Checks that the attempt can go on although a member has left. That one may have been the first to
    /// overwrite a key, which was therefore not read.
    pub(super) fn check_blind_keys(&self) -> Result<(), Halt> {
        let is_blind = self.hold.as_ref().is_some_and(|hold| !hold.blind.is_empty());
        let may_go_on = !is_blind || self.group.members.is_empty() || planted(Mutation::TrimUnderLocks);
        if may_go_on { Ok(()) } else { Err(Halt::Conflict) }
    }

    /// Adds the members' keys to the known ones. A first attempt does not read those that it overwrites.
    fn note_members(&mut self, is_first: bool) -> Result<(), Failure> {
        let mut known = BTreeSet::new();
        let mut blind = BTreeSet::new();
        let mut is_certain = is_first;
        let works = self.group.members.iter().map(|member| &member.work);
        for work in works.clone() {
            is_certain &= work.watched.is_empty();
            known.extend(work.watched.iter().map(|(key, _)| key));
            for part in &work.parts {
                is_certain &= matches!(part, Part::Step(_) | Part::Message(_));
                match part {
                    Part::Step(Step::One(Operation { key, action })) if is_certain && is_blind(action) => {
                        blind.extend(known.insert(key).then(|| key.clone()));
                    }
                    part => known.extend(part.keys()),
                }
            }
        }
        known.extend(self.keys.iter().chain(self.group.members.iter().flat_map(|member| &member.found)));
        *self.keys = known.into_iter().cloned().collect();
        let may_last =
            self.keys.len() > MANY || works.clone().any(|it| !it.is_plain() || it.parts.len() > MANY);
        if let Some(hold) = &mut self.hold {
            hold.blind = blind;
            hold.asks_apart = self.group.members.iter().any(|member| member.stalls > 0);
            if may_last {
                hold.keep();
            }
        }
        check_key_count(self.keys.len())
    }
}

/// Returns the end of an attempt whose patience has ended.
fn stalled(hold: &mut Hold) -> Halt {
    let partitions = hold.unanswered();
    if partitions.is_empty() { Halt::Conflict } else { Halt::Stalled(partitions) }
}

/// Returns the failure of a transaction whose probe of a partition has this answer. A primary that has just
/// begun denies no transaction yet, but takes new ones.
pub(super) fn of_probe(answer: Answer) -> Result<(), Failure> {
    if is_early_denial(&answer) { Ok(()) } else { answer.map(drop).map_err(of_read) }
}

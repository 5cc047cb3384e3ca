//! The locks of one attempt to execute a group: its permits, its turn, and its patience.
//!
//! Invariant (rule R26): an attempt waits without a bound only while it has no lock, and while nobody who
//! could go on waits behind it. Any other wait ends with its patience, and the group is then divided.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::partition_of;
use caskade_kv::{Answer, Failure, TwoPhase};
use futures::FutureExt as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout};

use super::attempt::{Attempt, Halt};
use super::groups::Member;
use super::inputs::of_read;
use crate::partition::is_early_denial;
use crate::route::commit::committer::Committer;
use crate::route::commit::hold::{Hold, WIDE};
use crate::route::commit::rounds::{answers, is_settled, settle_all};
use crate::route::commit::two_phase::UNVOTED_READERS;
use crate::route::way::Placement as _;

/// Number of keys or parts above which a transaction may take longer than a lock lasts.
const MANY: usize = 16;
/// Number of the partitions from which on scripts hide their keys, so that only the written ones vote.
const HIDING_PARTITIONS: usize = 2 * UNVOTED_READERS;

pub(super) fn held(is_locked: Result<bool, Failure>) -> Result<(), Halt> {
    if is_locked? { Ok(()) } else { Err(Halt::Conflict) }
}

impl Attempt<'_> {
    /// Notes the known keys, and waits until they may be locked.
    pub(super) async fn enter(
        &mut self,
        hold: &mut Hold,
        is_first: bool,
    ) -> Result<Option<OwnedSemaphorePermit>, Halt> {
        self.note_members(hold, is_first)?;
        self.weigh_keys().await;
        self.reserve_memory(hold).await?;
        let committer = &Arc::clone(&hold.committer);
        let partitions = self.partitions().len();
        hold.hides = self.should_hide(partitions);
        let permits = committer.contention.permits(partitions);
        if let Some(home) = self.group.members.first().and_then(|member| member.home) {
            let began = Instant::now();
            self.wait_for_disks(committer, home).await?;
            self.disk_time = began.elapsed();
            self.wait_for_turn(hold, home).await?;
            // Those who have the permits may be waiting for these locks.
            return unconstrained(permits).now_or_never().ok_or_else(|| {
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
            self.note_members(hold, is_first)?;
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
        self.group.hot_keys(false).map(|keys| keys.hottest)
    }

    /// Returns whether its locks should hide their keys. Scripts on many keys mostly write only some.
    fn should_hide(&self, partitions: usize) -> bool {
        let members = || self.group.members.iter();
        self.group.has_early_reads()
            || partitions >= HIDING_PARTITIONS
                && members().any(|member| !member.work.is_plain())
                && members().all(Member::can_hide)
    }

    /// Locks the known keys. `admits`: also those of the members that arrive during the first wait. Later
    /// attempts admit none, whose undeclared keys could cause ever new conflicts.
    pub(super) async fn lock_known(&mut self, hold: &mut Hold, admits: bool) -> Result<(), Halt> {
        let hides = hold.hides;
        let mut has_all = false;
        if hold.is_empty() {
            // The nodes take turns at the lowest contended partition. Wide groups meet in many partitions by
            // chance, but all of them at their hottest key.
            let partitions = self.partitions();
            let lowest =
                partitions.iter().find(|it| partitions.len() == 1 || hold.committer.is_contended(**it));
            let home = lowest
                .map(|lowest| (partitions.len() > WIDE).then(|| self.hottest()).flatten().unwrap_or(*lowest));
            has_all = home.is_none() || partitions.len() == 1;
            match home {
                Some(home) => self.wait_for_turn(hold, home).await?,
                None => self.acquire(hold).await?,
            }
        }
        let has_grown = admits && (self.group.admit(Some(hides)) | self.group.extend());
        if has_grown {
            self.note_members(hold, admits)?;
        }
        if has_grown || !has_all {
            self.acquire(hold).await?;
        }
        if has_grown {
            held(timeout(self.patience(), hold.renew_time()).await.map_err(|_| stalled(hold))?)?;
        }
        Ok(())
    }

    /// Waits, without a lock, until the partitions that have stalled can write. One with a hung disk would
    /// grant its locks, and then keep all keys waiting for its vote again.
    async fn wait_for_disks(&self, committer: &Arc<Committer>, home: Partition) -> Result<(), Halt> {
        let has_stalled = self.group.members.iter().any(|member| member.stalls > 0);
        let mut slow = self.partitions();
        slow.retain(|it| committer.contention.stalled.has(*it) || has_stalled && *it == home);
        let Some(id) = committer.next_transaction().filter(|_| !slow.is_empty()) else {
            return Ok(());
        };
        // The answer for an unknown transaction follows a write of the journal.
        let mut polls = Vec::from_iter(slow.iter().map(|it| committer.start_apart(id, *it, TwoPhase::Poll)));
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

    async fn wait_for_turn(&mut self, hold: &mut Hold, home: Partition) -> Result<(), Halt> {
        let patience = self.patience();
        let mut turn = pin!(hold.take_turn(home, self.keys));
        loop {
            match timeout(patience, &mut turn).await {
                Ok(is_locked) => return held(is_locked),
                Err(_) if self.group.is_bound_to(home) => {}
                Err(_) => return Err(Halt::Queued(home)),
            }
        }
    }

    async fn acquire(&mut self, hold: &mut Hold) -> Result<(), Halt> {
        let patience = self.patience();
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
    pub(super) async fn lock_further(&mut self, hold: &mut Hold, from: usize) -> Result<(), Halt> {
        let patience = self.patience();
        let keys = &self.keys[from..];
        let unserved = keys.iter().map(|key| partition_of(key)).filter(|it| !hold.committer.is_served(*it));
        let unserved = BTreeSet::from_iter(unserved.filter(|_| !planted(Mutation::PatientLocks)));
        if !unserved.is_empty() {
            return Err(Halt::Stalled(unserved.into_iter().collect()));
        }
        held(timeout(patience, hold.add(keys)).await.map_err(|_| stalled(hold))?)
    }

    /// Ends the members whose early reads are no longer valid. From now on all locked keys are hidden, so
    /// the others take effect at this moment.
    pub(super) async fn check_early_reads(&mut self, hold: &Hold) -> Result<(), Halt> {
        let reads = self.group.members.iter().flat_map(|member| &member.work.early_reads);
        let checks = self.group.has_early_reads() && !planted(Mutation::TrustEarlyReads);
        if !checks {
            return Ok(());
        }
        let (keys, stamps): (Vec<_>, Vec<_>) = reads.cloned().unzip();
        let are_valid =
            hold.committer.reader.check_stamps(&keys, stamps, Instant::now() + self.patience()).await;
        let mut are_valid = are_valid.into_iter();
        let changed = self.group.take_if(|member| {
            are_valid.by_ref().take(member.work.early_reads.len()).filter(|is_valid| !is_valid).count() > 0
        });
        let is_whole = changed.is_empty();
        changed.into_iter().for_each(|member| member.end(Ok(None)));
        if is_whole { Ok(()) } else { self.check_blind_keys(hold) }
    }

    /// Checks that the attempt can go on although a member has left. That one may have been the first to
    /// overwrite a key, which was therefore not read.
    pub(super) fn check_blind_keys(&self, hold: &Hold) -> Result<(), Halt> {
        let has_read_all = hold.blind.is_empty() && hold.deleted.is_empty();
        let may_go_on = has_read_all || self.group.members.is_empty() || planted(Mutation::TrimUnderLocks);
        if may_go_on { Ok(()) } else { Err(Halt::Conflict) }
    }

    /// Adds the members' keys to the known ones, and fits the locks to them.
    fn note_members(&mut self, hold: &mut Hold, is_first: bool) -> Result<(), Failure> {
        [hold.blind, hold.deleted] = self.note_keys(is_first)?;
        let mut members = self.group.members.iter();
        hold.asks_apart = members.clone().any(|member| member.stalls > 0);
        if self.keys.len() > MANY || members.any(|it| !it.work.is_plain() || it.work.parts.len() > MANY) {
            hold.keep();
        }
        Ok(())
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

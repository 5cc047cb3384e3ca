//! Repeats the attempts of a group of transactions, and answers its members.

use std::sync::Arc;
use std::time::Duration;

use caskade_kv::Failure;
use tokio::time::Instant;

use super::attempt::{Attempt, Halt, Results};
use super::groups::Group;
use super::handle::Driver;
use super::reserving::next_need;
use super::workspace::{Abort, Workspace};
use crate::route::commit::hold::Hold;

/// Number of the attempts that a transaction with bodies or many pages makes, however long each takes.
const ATTEMPTS_MIN: u32 = 4;
/// Longest pause between two attempts.
const PAUSE_MS_MAX: u64 = 20;
const CONTENDED: &str =
    "other transactions or changes of the cluster kept the keys of this transaction; nothing was done; retry";
const STARTING: &str = "this node is starting; nothing was done; retry";

impl Driver {
    /// Executes the first members of a group, and removes them from it. At least one member leaves, unless
    /// the group has waited for keys that none of them needs any more.
    pub(super) async fn execute_group(&self, group: &mut Group) {
        let began: Instant = Instant::now();
        let ended: Result<Results, Halt> = self.attempt_until_done(group).await;
        // Also after a failure: on slow links, no wide group may succeed without a gate.
        group.renew_crowd(if ended.is_ok() { began.elapsed() } else { Duration::ZERO });
        let abort = match ended {
            Ok(results) => {
                let members = group.take(0..results.len());
                self.shared().note_uses(members.iter().flat_map(|member| member.keys()));
                return members.into_iter().zip(results).for_each(|(member, done)| member.end(Ok(done)));
            }
            Err(Halt::Stalled(partitions)) => return self.divide(group, &partitions, true),
            Err(Halt::Queued(partition)) => return self.divide(group, &[partition], false),
            Err(Halt::Conflict) => Failure::Refused(CONTENDED.to_owned()).into(),
            Err(Halt::Aborted(abort)) => abort,
        };
        // The cause may lie in another member: a limit, a damaged or unavailable key, a full disk.
        let count = group.members.len();
        let may_retry = count > 1 && !matches!(abort, Abort::Failed(Failure::Unknown(_)));
        let is_long = matches!(&abort, Abort::Failed(failure) if failure.is_long());
        let must_queue = group.has_queue() && abort == Failure::short_of_memory().into();
        for member in group.take(0..count) {
            if is_long || must_queue || may_retry && self.can_serve(member.keys()) {
                self.set_aside(member, &abort);
            } else {
                member.end(Err(abort.clone()));
            }
        }
    }

    async fn attempt_until_done(&self, group: &mut Group) -> Result<Results, Halt> {
        if let Some(results) = self.attempt_unlocked(group).await {
            return Ok(results);
        }
        let mut keys = Vec::new();
        let (mut attempts, mut needs) = (0, 0);
        let mut deadline = Instant::now() + self.timeout();
        loop {
            let is_plain = group.is_plain();
            if attempts >= if is_plain && !self.heavy.is_set() { 1 } else { ATTEMPTS_MIN }
                && Instant::now() >= deadline
            {
                return Err(Halt::Conflict);
            }
            for member in &mut group.members {
                member.piece.after.take_if(|after| after.is_published());
            }
            let workspace = Workspace::new(self);
            let meter = Arc::clone(&workspace.lock().inputs.meter);
            let attempt = Attempt {
                driver: self,
                group,
                keys: &mut keys,
                deadline: &mut deadline,
                disk_time: Duration::ZERO,
                needs,
                workspace: Arc::clone(&workspace),
            };
            let hold = Hold::new(&self.committer, &self.heavy, &meter)
                .ok_or_else(|| Failure::Refused(STARTING.to_owned()))?;
            let ended = attempt.run_locked(hold, attempts).await;
            let lacking = meter.lacking().filter(|_| !group.has_queue());
            // A script keeps its workspace.
            workspace.lock().release();
            match ended {
                Err(Halt::Aborted(Abort::Failed(failure)))
                    if let Some(lacking) = lacking
                        && failure.is_short_of_memory() =>
                {
                    if group.members.iter().any(|member| member.work.can_divide()) {
                        return Err(Failure::long().into());
                    }
                    needs = next_need(&self.shared().pool, group, lacking)?;
                    deadline = Instant::now() + self.timeout();
                }
                Err(Halt::Conflict) => attempts += 1,
                ended => return ended,
            }
            // An attempt fails at once while the link to a primary is broken.
            if attempts > 2 {
                tokio::time::sleep(Duration::from_millis(u64::from(attempts).min(PAUSE_MS_MAX))).await;
            }
        }
    }
}

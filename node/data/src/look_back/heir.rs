//! Inherits the history of a partition from its primary: answers the steps that `copy/bequest.rs` sends.
//!
//! Invariant: a copy claims an inherited time only for the period in which the primary has compared it, and
//! only while its store has lost nothing since the first step.

use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::Partition;
use caskade_cluster::net::{Responder, wire};
use caskade_engine::inheritance::{FormerRecord, Offer};
use caskade_engine::slots::partition_of;
use caskade_engine::{AppendError, Record};
use tokio::time::{Instant, sleep};

use super::{AT_ONCE, LookBack, Period, known_ms};
use crate::message::{BulkAnswer, InheritStep};
use crate::partition::{DataBug, records_bytes};

/// Time after [`InheritStep::Doubt`] within which the primary orders its write: it waits no longer for the
/// answer.
const SETTLED_WITHIN_MS: u64 = 20_000;
/// Upper bound of the wait of one attempt for cluster time, and the pause between two checks. After the wait,
/// the attempt fails.
const TIME_WAIT_MAX: Duration = Duration::from_secs(2);
const TIME_PAUSE: Duration = Duration::from_millis(50);
/// Time for which a changed period waits for those of other partitions, before it is saved.
const SAVE_PAUSE: Duration = Duration::from_millis(20);

fn send(reply: Responder, answer: &BulkAnswer) {
    reply.send(wire::encode(answer).into());
}

fn refused(reason: &str) -> BulkAnswer {
    BulkAnswer::Refused(reason.to_owned())
}

/// Returns the answer after an append.
fn after(appended: Result<(), AppendError>, answer: BulkAnswer) -> BulkAnswer {
    appended.map_or_else(|error| BulkAnswer::Refused(error.to_string()), |()| answer)
}

impl LookBack {
    /// Returns the times for the records of a transfer: those that the primary has sent, and without end one
    /// for records that have none.
    pub(crate) fn transferred_times(
        &self,
        partition: Partition,
        times_ms: Vec<u64>,
    ) -> impl Iterator<Item = u64> + use<> {
        // A copy that has missed nothing receives only the newest writes. For another one, such a record is
        // from before its history: the time of the copy would show the key as created.
        let unknown_ms = self.own_since_ms(partition).map_or(0, |_| self.shared.time.now_ms());
        let times_ms = times_ms.into_iter().chain(std::iter::repeat(0));
        times_ms.map(move |time_ms| if time_ms == 0 { unknown_ms } else { time_ms })
    }

    /// Returns the time from which on a copy has every change, even if it is not in-sync.
    fn own_since_ms(&self, partition: Partition) -> Option<u64> {
        self.claim_of(&self.period(partition)?)
    }

    /// Performs a step of the partition's primary, and replies.
    pub(crate) fn inherit(self: &Arc<Self>, partition: Partition, step: InheritStep, reply: Responder) {
        match step {
            InheritStep::Begin if self.awaits_time() => {
                self.shared.host.spawn(Arc::clone(self).begin_with_time(partition, reply));
            }
            InheritStep::Begin => send(reply, &self.begin_inheritance(partition)),
            InheritStep::Doubt => {
                self.doubt(partition);
                self.send_when_saved(reply, BulkAnswer::Stored);
            }
            InheritStep::Compare(offer) => {
                self.shared.host.spawn(Arc::clone(self).compare(partition, offer.into(), reply));
            }
            InheritStep::Add { records, times_ms } => self.add(partition, records, times_ms, reply),
            InheritStep::End { syncing_since, since_ms, store_ms } => {
                let period = Period { begun: syncing_since, since_ms, store_ms };
                self.send_when_saved(reply, self.end_inheritance(partition, period));
            }
        }
    }

    /// Replies once the changed periods are on disk, because the primary acts on the answer even if this
    /// process ends. Steps that arrive together share the write.
    fn send_when_saved(self: &Arc<Self>, reply: Responder, answer: BulkAnswer) {
        let look_back = Arc::clone(self);
        self.shared.host.spawn(async move {
            sleep(SAVE_PAUSE).await;
            let mut periods = look_back.periods.lock();
            if periods.is_urgent && !DataBug::ConfirmsUnsavedHistory.is_planted() {
                look_back.save(&mut periods);
            }
            drop(periods);
            send(reply, &answer);
        });
    }

    /// Lets the history of a copy begin after the write by which its primary settles their differences.
    fn doubt(&self, partition: Partition) {
        let since_ms = known_ms(&self.shared).map_or(AT_ONCE, |now_ms| now_ms + SETTLED_WITHIN_MS);
        let mut periods = self.periods.lock();
        if let Some(period) = periods.of.get_mut(usize::from(partition)) {
            (period.since_ms, period.store_ms) = (period.since_ms.max(since_ms), 0);
            (periods.is_unsaved, periods.is_urgent) = (true, true);
        }
    }

    /// Waits for a bounded time for cluster time first. A few quick refusals would end the history.
    async fn begin_with_time(self: Arc<Self>, partition: Partition, reply: Responder) {
        let began = Instant::now();
        while self.awaits_time() && began.elapsed() < TIME_WAIT_MAX {
            sleep(TIME_PAUSE).await;
        }
        send(reply, &self.begin_inheritance(partition));
    }

    fn begin_inheritance(&self, partition: Partition) -> BulkAnswer {
        let history = self.shared.engine.history();
        if history.limits.keep_ms == 0 {
            return BulkAnswer::KeepsNoHistory;
        }
        match (self.period(partition).and(known_ms(&self.shared)), history.complete_since_ms) {
            (Some(now_ms), Some(store_ms)) if !self.shared.engine.is_space_low() => {
                BulkAnswer::KeepsHistory { from_ms: now_ms.saturating_sub(history.limits.keep_ms), store_ms }
            }
            _ => refused("its store is damaged or low on space, or it does not know cluster time yet"),
        }
    }

    async fn compare(self: Arc<Self>, partition: Partition, offer: Offer, reply: Responder) {
        let is_complete = self.own_since_ms(partition).is_some_and(|own_ms| own_ms <= offer.extent.since_ms);
        let compared = match self.read(|engine| engine.compare_history(partition, &offer, is_complete)).await
        {
            Ok(compared) => compared,
            Err(error) => return send(reply, &BulkAnswer::Refused(error.to_string())),
        };
        let (has_dropped, equal_since_ms) = (!compared.strays.is_empty(), compared.equal_since_ms);
        let answer = BulkAnswer::Compared { missing: compared.missing, has_dropped, equal_since_ms };
        if !has_dropped {
            return send(reply, &answer);
        }
        self.shared.engine.void(&compared.strays, move |appended| send(reply, &after(appended, answer)));
    }

    fn add(&self, partition: Partition, records: Vec<Record>, times_ms: Vec<(u64, u64)>, reply: Responder) {
        if records.len() != times_ms.len()
            || records.iter().any(|record| partition_of(&record.key) != partition)
        {
            return send(reply, &refused("the records lack times, or are of another partition"));
        }
        if self.shared.engine.is_space_low() {
            return send(reply, &refused("its disk is low on space"));
        }
        self.shared.disks.note_appending(records_bytes(&records));
        let former = |(record, (written_ms, ended_ms))| FormerRecord { record, written_ms, ended_ms };
        let former = records.into_iter().zip(times_ms).map(former).collect();
        self.shared.engine.inherit(former, move |appended| send(reply, &after(appended, BulkAnswer::Stored)));
    }

    /// Takes the inherited period, unless the copy is complete since an earlier time that it must keep.
    fn end_inheritance(&self, partition: Partition, inherited: Period) -> BulkAnswer {
        let history = self.shared.engine.history();
        let store_ms = history.complete_since_ms;
        let kept_ms =
            known_ms(&self.shared).map_or(0, |now_ms| now_ms.saturating_sub(history.limits.keep_ms));
        let mut periods = self.begun_periods();
        let period =
            periods.of.get_mut(usize::from(partition)).filter(|period| period.begun == inherited.begun);
        let Some((period, store_ms)) = period.zip(store_ms) else {
            return refused("the copy has missed writes meanwhile, or its store is damaged");
        };
        let since_ms = |period: &Period| period.complete_since_ms(store_ms).unwrap_or(u64::MAX);
        // Older times were not compared, and may have writes that only this copy received.
        let compared_ms = inherited.since_ms.min(kept_ms);
        if since_ms(&inherited) < since_ms(period) {
            *period = inherited;
            (periods.is_unsaved, periods.is_urgent) = (true, true);
        } else if since_ms(period) < compared_ms && !DataBug::ClaimsUncomparedPast.is_planted() {
            period.since_ms = compared_ms;
            periods.is_unsaved = true;
        }
        BulkAnswer::Stored
    }
}

//! The memory of one execution at a primary. A primary never waits for it: see
//! [`entry_node_can_wait`].

use std::cell::{Cell, OnceCell};
use std::sync::Arc;

use caskade_base::pool::{Meter, Part, Pool, READ_COPIES, Share, WRITTEN_COPIES};
use caskade_engine::Record;
use caskade_kv::{Action, Answer, Outcome, Stamped};

use crate::partition::{Seen, entry_node_can_wait, records_bytes};

/// Asks for the memory of the records that an execution reads. A small one never reaches the pool.
pub(crate) struct Metering<'a> {
    pool: &'a Arc<Pool>,
    /// `None`: its caller has reserved the memory, or bounds it.
    share: Option<Share>,
    /// The copies that a record gets.
    copies: u64,
    read_bytes: Cell<u64>,
    meter: OnceCell<Arc<Meter>>,
}

impl<'a> Metering<'a> {
    #[inline]
    pub(crate) fn off(pool: &'a Arc<Pool>) -> Self {
        Self { pool, share: None, copies: READ_COPIES, read_bytes: Cell::new(0), meter: OnceCell::new() }
    }

    #[inline]
    pub(crate) fn of_reads(pool: &'a Arc<Pool>) -> Self {
        Self { share: Some(Share::Work), ..Self::off(pool) }
    }

    /// `is_local`: the action has entered through this node.
    #[inline]
    pub(crate) fn of(pool: &'a Arc<Pool>, action: &Action, is_local: bool) -> Self {
        let share = match action {
            Action::TwoPhase(..) | Action::Pages(_) | Action::Evaluated(_) if is_local => None,
            // Their entry node is at work already, and may be what this node's own work waits for.
            action if !entry_node_can_wait(action) => Some(Share::Peers),
            _ => Some(Share::Work),
        };
        let rewrites = action.writes() && !matches!(action, Action::TwoPhase(..));
        Self { share, copies: if rewrites { WRITTEN_COPIES } else { READ_COPIES }, ..Self::off(pool) }
    }

    /// Counts a record that is about to be read. Returns whether there is room for it.
    #[inline]
    pub(crate) fn admits(&self, bytes: u64) -> bool {
        let all = self.read_bytes.get() + bytes;
        self.read_bytes.set(all);
        all <= self.pool.uncounted() || self.meter().is_none_or(|it| it.set(Part::Inputs, self.copies * all))
    }

    /// Returns the memory that it has not got.
    #[inline]
    pub(crate) fn lacking(&self) -> Option<u64> {
        self.meter.get()?.lacking()
    }

    /// Returns whether no entry node will take the work on.
    pub(crate) fn is_final(&self) -> bool {
        self.share == Some(Share::Peers)
    }

    pub(crate) fn meter(&self) -> Option<&Arc<Meter>> {
        self.share.map(|share| self.meter.get_or_init(|| Meter::new(self.pool, share)))
    }

    /// Counts an answer for as long as it lives, and ends the count of what was read for it.
    #[inline]
    pub(crate) fn keep_answer(&self, outcome: &mut Outcome) {
        if self.meter.get().is_some_and(|meter| meter.is_used()) {
            self.pool.keep(outcome);
        }
    }

    /// Does the same with the records of an action, as far as its own memory does not cover them.
    #[inline]
    pub(crate) fn keep(&self, action: &Action, result: &mut Answer, records: &mut [Record]) {
        if self.meter.get().is_none() && !matches!(action, Action::TwoPhase(..)) {
            return;
        }
        result.iter_mut().for_each(|outcome| self.keep_answer(outcome));
        let bytes = records_bytes(records);
        if bytes > self.pool.uncounted()
            && let Some(created) = bytes.checked_sub(action.bytes() + self.pool.uncounted())
            && let Some(value) = records.iter_mut().find_map(|record| record.value.as_mut())
        {
            *value = self.pool.count(Share::Peers, WRITTEN_COPIES * created).attach(std::mem::take(value));
        }
    }
}

/// Counts the values of a round of looks for as long as the last one lives.
pub(crate) fn keep_seen(pool: &Arc<Pool>, answers: &mut [Seen]) {
    let (mut bytes, mut last) = (0, None);
    for seen in answers {
        if let Seen::Stamped(Stamped { entry: Some(entry), .. }) = seen {
            bytes += entry.value.len() as u64;
            last = Some(&mut entry.value);
        }
    }
    if let Some(value) = last.filter(|_| bytes > pool.uncounted()) {
        *value = pool.count(Share::Clients, READ_COPIES * bytes).attach(std::mem::take(value));
    }
}

/// Returns whether there is room for the values in another node's answer. If not, a read drops its answer.
pub(crate) fn has_room_for(pool: &Arc<Pool>, body: &[u8]) -> bool {
    let bytes = body.len() as u64;
    bytes <= pool.uncounted() || pool.grant(Share::Work).try_set(READ_COPIES * bytes)
}

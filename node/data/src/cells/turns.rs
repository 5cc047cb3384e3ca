//! Gives turns to the lines of blocked clients that wait for keys of this primary.
//!
//! Invariant: a report and a publication each look at the key under the partition's lock, so no change falls
//! between the two. A line is answered with the key's version for a turn, and with a failure if it must find
//! another primary.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::{NodeId, Partition};
use caskade_engine::Record;
use caskade_engine::replicated::Appended;
use caskade_engine::slots::{all_partitions, partition_of};
use caskade_kv::{Failure, Outcome, Wait};

use super::{Cells, Reply, is_serving};
use crate::partition::{RENEWAL_MS, Waiters};

/// Upper bound of the lines that a primary keeps. Each keeps a call of its node open.
const LINES_MAX: usize = 8192;
/// Upper bound of the turns that a read waits for: a move gives the next line its turn.
const AWAITED_TURNS_MAX: usize = 4;

impl Cells {
    /// Takes the report of a node's line.
    pub(crate) fn report_line(self: &Arc<Self>, node: NodeId, wait: Wait, reply: Reply) {
        let (partition, key) = (partition_of(&wait.key), wait.key.clone());
        self.with_role(partition, |role| {
            if !is_serving(role) {
                return reply.send(Err(not_served()));
            }
            self.give_turns(partition, &key, |waiters, now_ms| {
                let idle = waiters.report(node, wait, reply, now_ms);
                idle.into_iter().for_each(|reply| reply.send(Ok(Outcome::Unmet)));
            });
        });
    }

    /// Returns the keys of a write that have lines.
    #[inline]
    pub(crate) fn awaited_keys(&self, partition: Partition, appended: &Appended) -> Vec<Bytes> {
        let cell = self.cell(partition);
        if !cell.has_waiters.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let waiters = cell.waiters.lock();
        appended.keys().filter(|key| waiters.count(key).0 > 0).cloned().collect()
    }

    /// Changes the lines of a key, and gives the turns that are due. Call it under the partition's lock.
    pub(crate) fn give_turns(
        &self,
        partition: Partition,
        key: &Bytes,
        change: impl FnOnce(&mut Waiters<Reply>, u64),
    ) {
        self.give_turns_by(partition, (key, None), change);
    }

    /// Gives the turns that are due after a share that operations see before its publication.
    pub(crate) fn give_turns_of(&self, partition: Partition, records: &[Record]) {
        let cell = self.cell(partition);
        for record in records {
            if cell.has_waiters.load(Ordering::Relaxed) && cell.waiters.lock().count(&record.key).0 > 0 {
                self.give_turns_by(partition, (&record.key, Some(record)), |_, _| {});
            }
        }
    }

    fn give_turns_by(
        &self,
        partition: Partition,
        (key, revealed): (&Bytes, Option<&Record>),
        change: impl FnOnce(&mut Waiters<Reply>, u64),
    ) {
        let (cell, now_ms) = (self.cell(partition), self.shared.host.monotonic_ms());
        let mut waiters = cell.waiters.lock();
        let before = waiters.count(key);
        change(&mut waiters, now_ms);
        let has_ended_one = waiters.count(key).1 < before.1;
        // The command of a later client finds the damage of a record, and has it restored.
        if let Ok(found) = revealed.map_or_else(|| self.shared.engine.read(key), |it| Ok(Some(it.clone()))) {
            let live = found.filter(|record| record.value.is_some());
            let state = live.map_or((0, None), |record| (record.version, Some(record.user_flags)));
            let woken = waiters.wake(key, state, now_ms);
            woken.into_iter().for_each(|reply| reply.send(Ok(Outcome::Integer(state.0.cast_signed()))));
        }
        let (lines, open) = waiters.count(key);
        if self.turns.lines.load(Ordering::Relaxed) >= LINES_MAX && lines > before.0 && open == 0 {
            // These lines only ask at each renewal.
            waiters.expire(key, u64::MAX).into_iter().for_each(|reply| reply.send(Ok(Outcome::Unmet)));
        }
        let (lines, open) = waiters.count(key);
        self.turns.lines.fetch_add(lines.wrapping_sub(before.0), Ordering::Relaxed);
        self.turns.open.fetch_add(open.wrapping_sub(before.1), Ordering::Relaxed);
        cell.has_waiters.store(!waiters.is_empty(), Ordering::Relaxed);
        if has_ended_one {
            self.turns.ended.notify_waiters();
        }
    }

    /// Drops the lines of nodes that are silent, and of partitions that this node no longer serves.
    pub(crate) fn expire_lines(self: &Arc<Self>) {
        if self.turns.lines.load(Ordering::Relaxed) == 0 {
            return;
        }
        for partition in all_partitions().filter(|it| self.cell(*it).has_waiters.load(Ordering::Relaxed)) {
            self.with_role(partition, |role| {
                let until_ms = if is_serving(role) { self.shared.host.monotonic_ms() } else { u64::MAX };
                let keys = self.cell(partition).waiters.lock().keys_to_expire(until_ms);
                for key in keys {
                    self.give_turns(partition, &key, |waiters, _| {
                        let ended = waiters.expire(&key, until_ms);
                        ended.into_iter().for_each(|reply| reply.send(Err(not_served())));
                    });
                }
            });
        }
    }

    /// Returns whether any line has the turn.
    #[inline]
    pub(crate) fn has_turns(&self) -> bool {
        self.turns.open.load(Ordering::Relaxed) > 0
    }

    /// Returns whether a line of this key has the turn.
    pub(crate) fn has_turn(&self, key: &[u8]) -> bool {
        self.has_turns() && self.cell(partition_of(key)).waiters.lock().count(key).1 > 0
    }

    /// Waits until no line has the turn, or a few turns have ended.
    pub(crate) async fn after_turns(&self) {
        let ended = async {
            for _ in 0..AWAITED_TURNS_MAX {
                let ended = self.turns.ended.notified();
                if !self.has_turns() {
                    return;
                }
                ended.await;
            }
        };
        let _ = tokio::time::timeout(Duration::from_millis(RENEWAL_MS), ended).await;
    }
}

fn not_served() -> Failure {
    Failure::Refused("this node keeps no line for the key; nothing was done".to_owned())
}

//! CLIENT PAUSE on one node. The pause of a cluster is a document of the shared state.
//!
//! Invariant: each change raises the stamp of the [`Directory`]. So a command on keys starts only if its
//! connection has seen the present pause, and [`Directory::settle_pause`] finds those from before it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::{Directory, SETTLE_PAUSE};
use crate::documents::Document;
use crate::id::Epoch;

/// Longest sleep of a paused command. Cluster time can step.
const SLEEP_MS_MAX: u64 = 1_000;

/// A pause of all clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// End of the pause in cluster time, in milliseconds.
    pub until_ms: u64,
    /// `true`: all commands wait. `false`: only commands that may write.
    pub all: bool,
}

impl Pause {
    /// Returns the pause of a document: its end in decimal, a space, and its mode. Any other text is none.
    pub fn read(document: &Document) -> Option<Self> {
        let (until_ms, mode) = str::from_utf8(&document.text).ok()?.split_once(' ')?;
        Some(Self { until_ms: until_ms.parse().ok()?, all: mode == "all" })
    }

    /// Returns the text of its document.
    pub fn encode(self) -> Bytes {
        format!("{} {}", self.until_ms, self.mode()).into()
    }

    /// Returns the name of the commands that wait.
    pub fn mode(self) -> &'static str {
        if self.all { "all" } else { "write" }
    }

    /// Returns whether a command has to wait at this cluster time.
    pub fn holds(self, writes: bool, now_ms: u64) -> bool {
        (self.all || writes) && now_ms < self.until_ms
    }

    /// Returns the later end and the wider set of commands of two pauses that overlap, as in Redis.
    #[must_use]
    pub fn after(self, former: Option<Self>, now_ms: u64) -> Self {
        let former = former.filter(|former| former.holds(true, now_ms)).unwrap_or(self);
        Self { until_ms: self.until_ms.max(former.until_ms), all: self.all || former.all }
    }
}

impl Directory {
    /// Returns a receiver of the present pause, which may just have ended.
    pub fn pauses(&self) -> watch::Receiver<Option<Pause>> {
        self.pause.subscribe()
    }

    /// Returns the pause that lasts at this cluster time.
    pub fn pause_at(&self, now_ms: u64) -> Option<Pause> {
        self.pause.borrow().filter(|pause| pause.holds(true, now_ms))
    }

    /// Replaces the pause of this node.
    pub fn change_pause(&self, change: impl FnOnce(Option<Pause>) -> Option<Pause>) {
        let replace = |pause: &mut Option<Pause>| {
            let new = change(*pause);
            std::mem::replace(pause, new) != new
        };
        if self.pause.send_if_modified(replace) {
            self.present.send_modify(|(_, stamp)| {
                *stamp += 1;
                self.stamp.store(*stamp, Ordering::SeqCst);
            });
        }
    }

    /// Adopts the pause of a committed state, if its document is new. Only one task may call it.
    pub fn adopt_pause(&self, document: &Document) {
        if self.pause_since.load(Ordering::Acquire) != document.since {
            self.change_pause(|_| Pause::read(document));
            self.pause_since.store(document.since, Ordering::Release);
        }
    }

    /// Waits until this node has the pause of this epoch or a later one, and the commands on keys that have
    /// started before it have their answers. Has no time limit.
    pub async fn settle_pause(&self, since: Epoch) {
        while self.pause_since.load(Ordering::Acquire) < since {
            tokio::time::sleep(SETTLE_PAUSE).await;
        }
        self.settle(0).await;
    }

    /// Waits until no pause holds a command. `now_ms` returns cluster time. Cancel safe.
    pub async fn outwait_pause(&self, writes: bool, now_ms: impl Fn() -> u64) {
        let mut pauses = self.pauses();
        while let Some(pause) = self.pause_at(now_ms()).filter(|pause| pause.all || writes) {
            let sleep_ms = pause.until_ms.saturating_sub(now_ms()).min(SLEEP_MS_MAX);
            _ = tokio::time::timeout(Duration::from_millis(sleep_ms), pauses.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_pauses_keep_the_later_end_and_the_wider_mode() {
        let [long, wide] = [(60, false), (10, true)].map(|(until_ms, all)| Pause { until_ms, all });
        assert_eq!(wide.after(Some(long), 5), Pause { until_ms: 60, all: true });
        assert_eq!(long.after(Some(wide), 10), long, "the former one has ended");
        assert!(long.holds(true, 59) && !long.holds(false, 59) && !long.holds(true, 60));
        assert_eq!(Pause::read(&Document { since: 1, text: wide.encode() }), Some(wide));
        assert_eq!(Pause::read(&Document::default()), None);
    }
}

//! The event log of one node: the last events that it observed.

use std::collections::VecDeque;

use caskade_api::Event;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Maximum of events kept in memory. The oldest are dropped.
const EVENTS_MAX: usize = 5000;

/// The last events, oldest first.
#[derive(Debug, Default)]
pub(crate) struct EventLog {
    kept: Mutex<Kept>,
    added: Notify,
}

#[derive(Debug, Default)]
struct Kept {
    events: VecDeque<Event>,
    /// Number of the newest events that [`EventLog::unwritten`] has not returned yet.
    unwritten: usize,
}

impl EventLog {
    /// Adds an event, and writes it to the log.
    pub(crate) fn add(&self, event: Event) {
        match event.severity.as_str() {
            "error" => tracing::error!(epoch = event.epoch, kind = event.kind, "{}", event.message),
            "warning" => tracing::warn!(epoch = event.epoch, kind = event.kind, "{}", event.message),
            _ => tracing::info!(epoch = event.epoch, kind = event.kind, "{}", event.message),
        }
        let mut kept = self.kept.lock();
        if kept.events.len() >= EVENTS_MAX {
            kept.events.pop_front();
        }
        kept.events.push_back(event);
        kept.unwritten = (kept.unwritten + 1).min(EVENTS_MAX);
        self.added.notify_one();
    }

    /// Adds the events of the node's former processes before its own.
    pub(crate) fn restore(&self, former: Vec<Event>) {
        let mut kept = self.kept.lock();
        let room = EVENTS_MAX - kept.events.len();
        former.into_iter().rev().take(room).for_each(|event| kept.events.push_front(event));
    }

    /// Returns the newest `count` events, oldest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<Event> {
        let kept = self.kept.lock();
        kept.events.iter().skip(kept.events.len().saturating_sub(count)).cloned().collect()
    }

    /// Returns the events that were added since the last call, once there are any.
    pub(crate) async fn unwritten(&self) -> Vec<Event> {
        loop {
            let count = std::mem::take(&mut self.kept.lock().unwritten);
            if count > 0 {
                return self.newest(count);
            }
            self.added.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_new_events_are_to_be_written_and_former_ones_come_first() {
        let log = EventLog::default();
        let event = |epoch| Event { epoch, ..Event::default() };
        log.add(event(7));
        log.restore(vec![event(1), event(2)]);
        log.add(event(8));
        assert_eq!(log.unwritten().await, [event(7), event(8)]);
        log.add(event(9));
        assert_eq!(log.unwritten().await, [event(9)]);
        assert_eq!(log.newest(4), [event(2), event(7), event(8), event(9)]);
        log.restore((0..2 * EVENTS_MAX as u64).map(event).collect());
        assert_eq!(log.newest(usize::MAX).len(), EVENTS_MAX);
    }
}

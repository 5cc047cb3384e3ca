//! Connections that fail without a timely error: silent ones, and broken ones whose messages arrive late.

use std::time::Duration;

use caskade_base::id::NodeId;
use caskade_cluster::net::Silence;
use tokio::time::Instant;

use super::{SimNetwork, State, ordered};
use crate::machine::virtual_us;

impl State {
    /// Returns whether the present connection of two nodes is silent.
    pub(super) fn is_silent(&self, a: NodeId, b: NodeId) -> bool {
        self.connections.get(&ordered(a, b)).is_some_and(|connection| self.silent.contains(connection))
    }
}

impl SimNetwork {
    /// Drops every packet of the present connection of two nodes, as a firewall does that has lost its state.
    /// A new connection works. The silence lasts until a node closes the connection.
    pub fn silence(&self, a: NodeId, b: NodeId) {
        let mut state = self.state.lock();
        if !state.endpoints.contains_key(&a) || !state.endpoints.contains_key(&b) {
            return;
        }
        // Running nodes are connected for gossip and the topology log, even if they have made no call.
        let fresh = state.number();
        let connection = *state.connections.entry(ordered(a, b)).or_insert(fresh);
        if state.silent.insert(connection) {
            tokio::spawn(self.clone().watch_silence(a, b, connection));
        }
    }

    /// Checks a silent connection by the rule of the real network, at either end that runs.
    async fn watch_silence(self, a: NodeId, b: NodeId, connection: u64) {
        let now_ms = || virtual_us() / 1000;
        let mut silence = Silence::new(now_ms());
        loop {
            tokio::time::sleep(Duration::from_millis(Silence::CHECK_INTERVAL_MS)).await;
            let state = self.state.lock();
            if state.connections.get(&ordered(a, b)) != Some(&connection) {
                return;
            }
            let runs =
                [a, b].iter().filter_map(|id| state.endpoints.get(id)).any(|end| end.machine.is_running());
            drop(state);
            if runs && silence.check(now_ms()) {
                return self.break_connection(a, b);
            }
        }
    }

    /// Breaks the connection of two nodes, which both notice at once. Its messages arrive after `late`.
    pub fn break_with_late_messages(&self, a: NodeId, b: NodeId, late: Duration) {
        let Some(connection) = self.state.lock().connections.get(&ordered(a, b)).copied() else { return };
        self.break_connections(|pair| *pair == ordered(a, b), Duration::from_millis(2));
        self.state.lock().late.insert(connection, Instant::now() + late);
    }

    /// Returns whether no path is blocked or delayed.
    pub fn is_open(&self) -> bool {
        let state = self.state.lock();
        state.blocked.is_empty() && state.slow.values().all(|factor| *factor == 1)
    }
}

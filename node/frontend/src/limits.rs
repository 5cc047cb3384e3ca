//! Limits of the resources that clients may use: one set for all front ends together.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use caskade_base::pool::{Pool, Share};
use caskade_config::Settings;

/// Bytes that a request may have beyond its largest value (keys, other arguments, further small values), and
/// a reply beyond the largest value.
// docs/limits.md#connections: Size by which one request, or the strings of one reply, may exceed
// `max_value_bytes` | protocol error; the connection is closed, and no part of the reply is sent
const OVERHEAD_BYTES: usize = 16 << 20;

/// Memory that each connection may use without a grant: half for its buffers, and half for small commands.
pub(super) const UNRESERVED_BYTES: u64 = 8 << 10;
/// Part of the pool that all connections together may use in that way.
const UNRESERVED_PARTS: u64 = 2;
/// Connections that a node accepts without free memory, so that clients can still read and delete. Further
/// ones need free memory.
const CONNECTIONS_MIN: u64 = 256;

/// Limits of connections, memory and pipelines. `connections_max`, `idle_s` and the patience can change
/// while the node runs.
#[derive(Debug)]
pub struct ClientLimits {
    /// Maximum number of open connections.
    pub connections_max: AtomicU64,
    /// Data files that the node keeps open besides the connections.
    pub data_files: u64,
    /// Seconds without input after which a connection is closed. 0: never.
    pub idle_s: AtomicU64,
    /// Time without progress in sending a reply after which a connection is closed, at the start.
    pub patience: Duration,
    /// The same in seconds, after a change; 0 before.
    pub(super) patience_s: AtomicU64,
    /// Maximum number of in-flight commands of one connection.
    pub pipeline_max: usize,
    /// Longest value, bytes.
    pub value_bytes_max: usize,
    /// Whether DEBUG is allowed.
    pub debug_commands: bool,
    /// Commands in flight that count in the [budget](crate::connection::depth) of the order by key.
    pub(super) pipelined_by_key: AtomicUsize,
    /// The memory for the requests of the node.
    pub(super) pool: Arc<Pool>,
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self::from_settings(&Settings::default())
    }
}

impl ClientLimits {
    /// Creates the limits that the settings specify.
    pub fn from_settings(settings: &Settings) -> Self {
        Self {
            connections_max: AtomicU64::new(settings.max_clients.into()),
            data_files: settings.max_open_files,
            idle_s: AtomicU64::new(settings.client_idle_s),
            patience: Duration::from_secs(settings.client_unread_s),
            patience_s: AtomicU64::new(0),
            pipeline_max: settings.max_pipeline as usize,
            value_bytes_max: usize::try_from(settings.max_value_bytes).unwrap_or(usize::MAX),
            debug_commands: settings.debug_commands,
            pipelined_by_key: AtomicUsize::new(0),
            pool: Arc::default(),
        }
    }

    /// Lets the clients take their memory from the pool of their node.
    #[must_use]
    pub fn within(self, pool: &Arc<Pool>) -> Self {
        Self { pool: Arc::clone(pool), ..self }
    }

    /// Returns the number of the connections for which the node has memory.
    pub(super) fn connections_fitting(&self) -> u64 {
        (self.pool.size() / UNRESERVED_PARTS / UNRESERVED_BYTES).max(CONNECTIONS_MIN)
    }

    /// Returns the present time without progress in sending a reply after which a connection is closed.
    pub(super) fn present_patience(&self) -> Duration {
        match self.patience_s.load(Ordering::Relaxed) {
            0 => self.patience,
            seconds => Duration::from_secs(seconds),
        }
    }

    /// Changes that time, for the sends that begin afterwards.
    pub(super) fn set_patience_s(&self, seconds: u64) {
        self.patience_s.store(seconds, Ordering::Relaxed);
    }

    /// Returns the length limit of a request, and of the reply to one command, in bytes.
    pub fn message_bytes_max(&self) -> usize {
        self.value_bytes_max.saturating_add(OVERHEAD_BYTES)
    }

    /// Returns the bytes that all clients hold at their own pace.
    pub fn buffer_bytes(&self) -> u64 {
        self.pool.granted_to(Share::Clients)
    }
}

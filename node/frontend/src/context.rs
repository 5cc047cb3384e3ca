//! Statistics, limits and security of a node's front ends.

use std::sync::Arc;

use caskade_base::documents::Document;
use caskade_config::Settings;
use tokio::sync::watch;

use super::limits::ClientLimits;
use super::security::Security;
use super::stats::Stats;
use crate::connection::threads::ClientThreads;

/// Statistics, limits and security, which all front ends of a node share.
#[derive(Clone, Debug)]
pub struct FrontEndContext {
    /// Counters of all front ends.
    pub stats: Arc<Stats>,
    /// Limits of all front ends together.
    pub limits: Arc<ClientLimits>,
    /// Threads that serve the connections.
    pub threads: Arc<ClientThreads>,
    /// Users, protected mode and TLS.
    pub security: Security,
    /// The settings that operators gave, which can change while the node runs.
    pub configured: watch::Receiver<Configured>,
}

/// The settings that operators gave.
#[derive(Clone, Debug, Default)]
pub struct Configured {
    /// Those of this node, as last read.
    pub node: Arc<Settings>,
    /// Those that all nodes share.
    pub cluster: Document,
}

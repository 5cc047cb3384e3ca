//! What the roles of a node share.

use std::sync::Arc;

use caskade_base::host::Host;
use caskade_base::id::{ClusterId, NodeId};
use caskade_cluster::net::Peers;
use caskade_cluster::topology::Agreement;
use caskade_config::Settings;
use caskade_data::Plane;

use crate::lifecycle::Lifecycle;

/// A node's identity and settings, and its access to clocks, peers, the topology log and the partitions. Each
/// role keeps only those that it uses.
pub(crate) struct Context {
    pub(crate) id: NodeId,
    pub(crate) cluster_id: ClusterId,
    pub(crate) settings: Arc<Settings>,
    pub(crate) host: Host,
    pub(crate) peers: Peers,
    pub(crate) topology: Arc<dyn Agreement>,
    pub(crate) plane: Arc<Plane>,
    pub(crate) lifecycle: Arc<Lifecycle>,
}

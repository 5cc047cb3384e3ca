//! The coordinator's role, performed by the node that leads the topology log: it admits nodes
//! ([`admission`]), grants [`leases`], decides [cluster time](cluster_time), declares nodes down
//! ([`duties`]), chooses the [`voters`], and raises the [protocol version](protocol_version) in use. The ring
//! and the moves follow from the committed changes.
//!
//! Every node has this part, so that it knows what a new coordinator needs when it is elected.

mod admission;
mod cluster_time;
mod contest;
mod duties;
mod leases;
mod protocol_version;
mod voters;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;

use self::contest::Contest;
use self::duties::Seen;
pub use self::protocol_version::supported_versions;
use caskade_base::host::Host;
use caskade_base::id::{Incarnation, NodeId};
use caskade_cluster::state::lease::LeaseTable;
use caskade_cluster::state::time::TimeKeeper;
use caskade_cluster::topology::Agreement;
use caskade_data::Plane;

use crate::context::Context;
use crate::control::Control;
use crate::lifecycle::Lifecycle;

/// The coordinator's role on this node, whether it is the coordinator or not.
pub struct Coordinator {
    id: NodeId,
    host: Host,
    topology: Arc<dyn Agreement>,
    /// Has the cluster clock, from which the coordinator grants cluster time.
    plane: Arc<Plane>,
    lifecycle: Arc<Lifecycle>,
    control: Arc<Control>,
    /// The term of this coordinator's election, and the leases it granted in that term.
    leases: Mutex<Option<(u64, LeaseTable)>>,
    /// The same term, and this coordinator's decisions about cluster time in that term.
    time_keeper: Mutex<Option<(u64, TimeKeeper)>>,
    /// Incarnations whose registration is being committed.
    registering: Mutex<HashSet<(NodeId, Incarnation)>>,
    /// Since when each member is up or down.
    seen: Mutex<Seen>,
    /// Monotonic time since which this coordinator could spread the voters better.
    misplaced_since_ms: Mutex<Option<u64>>,
    /// Members for whose lease a second process asks.
    contests: Mutex<BTreeMap<NodeId, Contest>>,
}

impl Coordinator {
    pub(crate) fn new(context: &Context, control: Arc<Control>) -> Self {
        Self {
            id: context.id,
            host: context.host.clone(),
            topology: context.topology.clone(),
            plane: context.plane.clone(),
            lifecycle: context.lifecycle.clone(),
            control,
            leases: Mutex::default(),
            time_keeper: Mutex::default(),
            registering: Mutex::default(),
            seen: Mutex::default(),
            misplaced_since_ms: Mutex::default(),
            contests: Mutex::default(),
        }
    }
}

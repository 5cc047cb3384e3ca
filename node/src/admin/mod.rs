//! Answers to operators, from the data of this node: its view of the cluster ([`status`], [`disk`]). Performs
//! their operations on the topology ([`plan`]), on one node ([`nodes`]), on the texts that all nodes share
//! ([`documents`]), and on partitions whose last copy is lost ([`give_up`]). Begins background work
//! ([`work`]).

mod counters;
mod disk;
mod documents;
mod give_up;
mod nodes;
mod operation;
mod plan;
mod secrets;
mod status;
mod work;

use std::sync::Arc;

use caskade_base::host::Host;
use caskade_base::id::{ClusterId, NodeId};
use caskade_cluster::net::Peers;
use caskade_cluster::topology::Agreement;
use caskade_config::Settings;
use caskade_data::Plane;

use crate::context::Context;
use crate::control::Control;
use crate::lifecycle::Lifecycle;
use crate::member::{AddressBook, Member};

/// This node as operators use it.
pub struct Admin {
    id: NodeId,
    cluster_id: ClusterId,
    settings: Arc<Settings>,
    host: Host,
    peers: Peers,
    topology: Arc<dyn Agreement>,
    plane: Arc<Plane>,
    lifecycle: Arc<Lifecycle>,
    control: Arc<Control>,
    addresses: Arc<AddressBook>,
    member: Arc<Member>,
    /// Held while a snapshot of the store is made: one at a time.
    snapshots: tokio::sync::Mutex<()>,
    /// Held while a merge runs that an operator has begun.
    merges: Arc<tokio::sync::Mutex<()>>,
    counter_ages: parking_lot::Mutex<counters::CounterAges>,
    secrets: secrets::Secrets,
}

impl Admin {
    pub(crate) fn new(
        context: &Context,
        control: Arc<Control>,
        addresses: Arc<AddressBook>,
        member: Arc<Member>,
    ) -> Self {
        Self {
            id: context.id,
            cluster_id: context.cluster_id,
            settings: context.settings.clone(),
            host: context.host.clone(),
            peers: context.peers.clone(),
            topology: context.topology.clone(),
            plane: context.plane.clone(),
            lifecycle: context.lifecycle.clone(),
            control,
            addresses,
            member,
            snapshots: tokio::sync::Mutex::default(),
            merges: Arc::default(),
            counter_ages: parking_lot::Mutex::default(),
            secrets: secrets::Secrets::default(),
        }
    }
}

//! Planes for tests, on a simulated file system: one on a simulated machine, or a [`Pair`] on the real one.
#![allow(clippy::unwrap_used, reason = "only tests call these")]

mod pair;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use caskade_engine::Options;
use caskade_engine::replicated::Store;
use caskade_engine::testing::FaultyFileSystem;
use futures::future::BoxFuture;
use tokio::sync::mpsc;

pub use self::pair::{Pair, Passage};
use caskade_base::host::{Host, Machine};
use caskade_base::id::{ClusterId, NodeId};
use caskade_cluster::net::{CallError, Class, Done, NetStats, Peers, Refusals, Transport};
use caskade_cluster::state::samples::{announcement, node};
use caskade_cluster::state::{Change, ClusterState};

use super::Plane;
use crate::{DataLimits, Parts, Proposals};

/// A machine that pauses for `stands_still_ms` after `readings_left` readings of its monotonic clock.
pub(super) struct Stopping {
    pub(super) readings_left: AtomicU64,
    stands_still_ms: u64,
}

pub(super) const BEGIN_MS: u64 = 10_000;

impl Stopping {
    pub(super) fn after(readings: u64, stands_still_ms: u64) -> Arc<Self> {
        Arc::new(Self { readings_left: AtomicU64::new(readings), stands_still_ms })
    }
}

impl Machine for Stopping {
    fn monotonic_ms(&self) -> u64 {
        let stopped = self
            .readings_left
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1))
            .is_err();
        BEGIN_MS + if stopped { self.stands_still_ms } else { 0 }
    }

    fn wall_ms(&self) -> u64 {
        1_700_000_000_000
    }

    fn boot(&self) -> u64 {
        1
    }

    fn guard(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        task
    }
}

/// No peers.
pub(super) struct Nobody;

impl Transport for Nobody {
    fn push_call(&self, _: NodeId, _: Class, _: Bytes, done: Done) {
        done.finish(Err(CallError::NotSent("there are no peers".to_owned())));
    }

    fn set_peers(&self, _: std::collections::HashMap<NodeId, Vec<String>>) {}

    fn publish(&self, _: Vec<u8>) -> bool {
        false
    }

    fn disconnect(&self, _: NodeId) {}

    fn stats(&self) -> NetStats {
        NetStats::default()
    }

    fn refusals(&self) -> Arc<Refusals> {
        Arc::default()
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

pub(super) fn limits() -> DataLimits {
    DataLimits {
        tombstone_keep_ms: 0,
        request_timeout_ms: 50,
        replica_timeout_ms: 3_000,
        pending_max: 10,
        waiting_max: 10,
        value_bytes_max: 1 << 20,
        migration_bytes_per_s: 0,
        scrub_bytes_per_s: 0,
        repair_interval_ms: 60_000,
        disk_low: caskade_base::disk::Mark::Bytes(0),
        disk_minimum: caskade_base::disk::Mark::Bytes(0),
    }
}

/// Creates node 1, founder and only member, with a lease; for the tests of other parts.
pub fn serving_alone() -> (Host, Arc<Plane>) {
    let machine = Stopping::after(u64::MAX, 0);
    (Host::simulated(machine.clone()), alone_on(&FaultyFileSystem::new(), &machine))
}

/// Creates node 1 on this file system and machine, without a reserve.
pub(super) fn alone_on(file_system: &FaultyFileSystem, machine: &Arc<Stopping>) -> Arc<Plane> {
    plane_of(1, Arc::new(Nobody), file_system, machine)
}

/// Creates the node with this number in the cluster that node 1 has founded.
pub(super) fn plane_of(
    number: u8,
    peers: Arc<dyn Transport>,
    file_system: &FaultyFileSystem,
    machine: &Arc<Stopping>,
) -> Arc<Plane> {
    let plane = Plane::new(parts(number, peers, file_system, Host::simulated(machine.clone())));
    plane.follow(Arc::new(founded()), 1);
    plane.lease().extend(BEGIN_MS + 2000);
    plane
}

fn parts(number: u8, peers: Arc<dyn Transport>, file_system: &FaultyFileSystem, host: Host) -> Parts {
    let mut options = Options::new("/store");
    (options.background, options.map_files) = (false, false);
    options.reserve_bytes = 0;
    let (engine, _) = Store::open_on(Arc::new(file_system.clone()), options).unwrap();
    Parts {
        node: node(number),
        engine,
        damage: None,
        peers: Peers::new(peers),
        proposals: Proposals { urgent: mpsc::channel(1024).0, patient: mpsc::channel(1024).0 },
        limits: limits(),
        host,
    }
}

pub(super) fn founded() -> ClusterState {
    founded_by(1)
}

pub(super) fn founded_by(number: u8) -> ClusterState {
    let mut state = ClusterState::default();
    state.apply(&[Change::Found {
        cluster_id: ClusterId::default(),
        replication_factor: 2,
        lease_ms: 2000,
        rebuild_delay_ms: 1000,
        founder: announcement(number, 1),
    }]);
    state
}

//! Two planes in one process, whose link a test can slow down and disturb.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use caskade_base::documents::DocumentName;
use caskade_base::host::Host;
use caskade_base::id::{ClusterId, Epoch, NodeId};
use caskade_base::supervise::Supervisor;
use caskade_cluster::net::{CallError, Class, Done, NetStats, Refusals, Responder, Transport, wire};
use caskade_cluster::state::samples::{announcement, node};
use caskade_cluster::state::{Announcement, Change, ClusterState, Member, ProtocolVersion, Verdict};
use caskade_engine::slots::partition_of;
use caskade_engine::testing::FaultyFileSystem;
use caskade_kv::{Failure, Functions, Operation};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::unconstrained;

use super::{limits, parts};
use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::{DataLimits, Parts, Plane};

/// Duration of the leases: longer than any test.
const LEASE_MS: u64 = 3_600_000;

/// The way of an operation to the other node. It arrives when the future ends, and the calls behind it wait.
/// The result is the delay of its answer, or the failure that it gets without arriving.
pub type Passage = fn(&mut Operation) -> BoxFuture<'static, Result<Duration, Failure>>;

/// A cluster of two nodes with one copy of each partition.
pub struct Pair {
    /// Node 1, the primary of most partitions.
    pub near: Arc<Plane>,
    /// Node 2.
    pub far: Arc<Plane>,
    state: Mutex<ClusterState>,
}

impl Pair {
    /// Creates both nodes, with leases. Node 2 has the partitions of `far_keys`.
    pub fn new(
        protocol: ProtocolVersion,
        functions: Functions,
        value_bytes_max: u64,
        far_keys: &[&str],
        passage: Passage,
    ) -> Self {
        let state = state_of(protocol, far_keys);
        let limits = DataLimits {
            request_timeout_ms: 10_000,
            pending_max: 8192,
            waiting_max: 8192,
            value_bytes_max,
            ..limits()
        };
        let [(near, from_near), (far, from_far)] = [1, 2].map(|number| {
            let wire = Arc::new(Wire {
                from: node(number),
                to: OnceLock::new(),
                passage,
                turn: tokio::sync::Mutex::default(),
                runtime: Handle::current(),
            });
            let host = Host::real(Supervisor::default());
            let until_ms = host.monotonic_ms() + LEASE_MS;
            let parts = parts(number, Arc::new(Link(Arc::clone(&wire))), &FaultyFileSystem::new(), host);
            let plane = Plane::new(Parts { limits, ..parts });
            plane.set_functions(functions);
            plane.follow(Arc::new(state.clone()), 1);
            plane.lease().extend(until_ms);
            (plane, wire)
        });
        from_near.to.set(Arc::downgrade(&far)).unwrap();
        from_far.to.set(Arc::downgrade(&near)).unwrap();
        Self { near, far, state: Mutex::new(state) }
    }

    /// Commits the text of a document, and lets both nodes follow. Returns `false` if the change is void.
    pub fn write_document(&self, name: DocumentName, replaces: Epoch, text: Bytes) -> bool {
        let mut state = self.state.lock();
        let verdicts = state.apply(&[Change::WriteDocument { name, replaces, text }]);
        for plane in [&self.near, &self.far] {
            plane.follow(Arc::new(state.clone()), 1);
        }
        verdicts == [Verdict::Applied]
    }
}

fn state_of(protocol: ProtocolVersion, far_keys: &[&str]) -> ClusterState {
    let announced = |number| Announcement { protocol, ..announcement(number, 1) };
    let mut state = ClusterState::default();
    state.apply(&[Change::Found {
        cluster_id: ClusterId::default(),
        replication_factor: 1,
        lease_ms: 2000,
        rebuild_delay_ms: 1000,
        founder: announced(1),
    }]);
    // A registration would begin to move half of all partitions.
    let second = Member { announcement: announced(2), ..state.members[&node(1)].clone() };
    Arc::make_mut(&mut state.members).insert(node(2), second);
    for key in far_keys {
        let partition = usize::from(partition_of(key.as_bytes()));
        Arc::make_mut(&mut state.partitions[partition]).replicas[0].node = node(2);
    }
    state
}

/// One direction between the nodes.
struct Wire {
    from: NodeId,
    to: OnceLock<Weak<Plane>>,
    passage: Passage,
    /// Lets the calls arrive in their order, as the network does.
    turn: tokio::sync::Mutex<()>,
    runtime: Handle,
}

impl Wire {
    async fn carry(self: Arc<Self>, class: Class, body: Bytes, done: Done) {
        let _turn = self.turn.lock().await;
        let mut request = wire::decode::<Request, MESSAGE_BYTES_MAX>(&body).unwrap();
        let delay = match pass(&mut request, self.passage).await {
            Ok(delay) => delay,
            Err(failure) if matches!(request, Request::Execute(_)) => {
                return done.finish(Ok(wire::encode(&Answer::Failed(failure)).into()));
            }
            Err(_) => return done.finish(Err(CallError::NotSent("send each operation alone".to_owned()))),
        };
        let Some(plane) = self.to.get().and_then(Weak::upgrade) else { return };
        // A write is answered under the lock of its partition, which the caller's next write would need.
        let is_at_once = delay.is_zero() && matches!(request, Request::Read(_));
        let runtime = self.runtime.clone();
        let reply = Responder::new(move |answer| match answer {
            Some(answer) if is_at_once => done.finish(Ok(answer)),
            Some(answer) => drop(runtime.spawn(async move {
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                done.finish(Ok(answer));
            })),
            None => drop(done),
        });
        plane.on_call(self.from, class, wire::encode(&request).into(), reply);
    }
}

/// Lets the operations of a request pass, and returns the longest delay of their answers.
async fn pass(request: &mut Request, passage: Passage) -> Result<Duration, Failure> {
    let operations = match request {
        Request::Execute(operation) => std::slice::from_mut(operation),
        Request::Read(operations) | Request::Write(operations) => Arc::make_mut(operations).as_mut_slice(),
        _ => &mut [],
    };
    let mut delay = Duration::ZERO;
    for operation in operations {
        delay = delay.max(passage(operation).await?);
    }
    Ok(delay)
}

/// The calls to the other node.
struct Link(Arc<Wire>);

impl Transport for Link {
    fn push_call(&self, _: NodeId, class: Class, body: Bytes, done: Done) {
        let _entered = self.0.runtime.enter();
        let mut call = Box::pin(unconstrained(Arc::clone(&self.0).carry(class, body, done)));
        // The first poll gives the call its turn. The answer to reads may come before this returns.
        if (&mut call).now_or_never().is_none() {
            tokio::spawn(call);
        }
    }

    fn set_peers(&self, _: HashMap<NodeId, Vec<String>>) {}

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

//! Shared parts of the front ends' tests: a node with the real data plane, and a client that checks replies.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use caskade_api::{Nodes, PROTOCOL_MAX, PeerStats, Status};
use caskade_base::documents::{Document, DocumentName};
use caskade_base::exchange::abandoned;
use caskade_base::id::{Epoch, NodeId};
use caskade_config::{Redirect, Settings};
use caskade_data::{Pair, Plane};
use caskade_kv::{Failure, Operation};
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::context::{Configured, FrontEndContext};
use super::limits::ClientLimits;
use super::node::masters::{Candidates, Roster};
use super::node::{AdminRequest, ClientPlace, ClusterSlots, Node, NodeStats};
use super::security::Security;
use crate::connection::threads::ClientThreads;

/// Keys whose primary is the other node.
const FAR_KEYS: [&str; 9] =
    ["slow", "slow0", "slow1", "slow2", "slow-n", "slow-large", "slow-lost", "far", "refused"];

/// Lets operations on keys that begin with `slow` take effect late, and get their answers in any order.
fn passage(operation: &mut Operation) -> BoxFuture<'static, Result<Duration, Failure>> {
    let key = operation.key.clone();
    let pause = || Duration::from_millis(u64::from(rand::random::<u8>() % 4));
    Box::pin(async move {
        match &key[..] {
            b"refused" => Err(Failure::Refused("no\r\nprimary".to_owned())),
            b"slow-lost" => Err(abandoned()),
            key if key.starts_with(b"slow") => {
                tokio::time::sleep(pause()).await;
                Ok(pause())
            }
            _ => Ok(Duration::ZERO),
        }
    })
}

/// One of two nodes that have a data plane, but no roles above it.
pub(super) struct TestNode(Pair);

impl TestNode {
    pub(super) fn of_values_to(value_bytes_max: usize) -> Arc<Self> {
        let pair =
            Pair::new(PROTOCOL_MAX, caskade_commands::function, value_bytes_max as u64, &FAR_KEYS, passage);
        // The other node has no clients.
        pair.far.front_ends().answer_by(|words| Vec::from_iter((words[0] == "client").then(|| "0".into())));
        Arc::new(Self(pair))
    }
}

impl Node for TestNode {
    fn plane(&self) -> &Arc<Plane> {
        &self.0.near
    }

    fn admin(&self, _: AdminRequest, _: Option<IpAddr>) -> BoxFuture<'_, Result<String, String>> {
        Box::pin(async { Err("not in this test".to_owned()) })
    }

    fn note_admin(&self, _: String) {}

    fn status(&self) -> Status {
        Status { state: "serving".to_owned(), ..Status::default() }
    }

    fn nodes(&self) -> Nodes {
        Nodes::default()
    }

    fn peers(&self) -> PeerStats {
        PeerStats::default()
    }

    fn node_stats(&self) -> NodeStats {
        NodeStats::default()
    }

    fn cluster_id(&self) -> String {
        String::new()
    }

    #[cfg(all(feature = "mutations", debug_assertions))]
    fn end_part(&self, _: &str, _: bool) -> bool {
        false
    }

    fn settings(&self) -> Vec<(String, String)> {
        vec![("sync".to_owned(), "always".to_owned())]
    }

    fn apply_settings(&self, _: &Settings) {}

    fn save_settings(&self, _: Vec<(&'static str, Option<String>)>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Err("not in this test".to_owned()) })
    }

    fn document(&self, name: DocumentName) -> Document {
        self.plane().state().documents.get(&name).cloned().unwrap_or_default()
    }

    fn write_document(
        &self,
        name: DocumentName,
        replaces: Epoch,
        text: Bytes,
    ) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(async move { Ok(self.0.write_document(name, replaces, text)) })
    }

    fn is_current(&self) -> bool {
        true
    }

    fn wait_current(&self, _: bool) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async { Ok(()) })
    }

    fn on_shared_change(&self, _: Box<dyn Fn() + Send + Sync>) {}

    fn redirect(&self) -> Redirect {
        Redirect::Proxy
    }

    fn elsewhere(&self, _: &[u8], _: bool, _: Option<IpAddr>) -> Option<ClientPlace> {
        None
    }

    fn cluster_slots(&self, _: Option<IpAddr>) -> ClusterSlots {
        ClusterSlots { node: NodeId::from_bytes([1; 32]), epoch: 1, nodes: Vec::new(), ranges: Vec::new() }
    }

    fn roster(&self) -> Roster {
        Box::new(|_| Candidates::default())
    }

    fn leased_epoch(&self) -> Option<Epoch> {
        Some(self.plane().state().epoch)
    }

    fn wait_beyond(&self, _: Epoch) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

/// Creates the shared state of a front end that admits everybody.
pub(super) fn context(limits: ClientLimits) -> FrontEndContext {
    let mut settings = Settings::default();
    settings.max_clients = limits.connections_max.load(Ordering::Relaxed).try_into().unwrap();
    settings.client_idle_s = limits.idle_s.load(Ordering::Relaxed);
    let configured = Configured { node: Arc::new(settings), ..Configured::default() };
    FrontEndContext {
        stats: Arc::default(),
        limits: Arc::new(limits),
        threads: Arc::new(ClientThreads::on_this_runtime()),
        security: Security::open(),
        configured: watch::channel(configured).1,
    }
}

/// Listens on a free port.
pub(super) async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    (listener, addr)
}

/// Sends `request`, and checks that the next bytes received are `expected`.
pub(super) async fn ask(stream: &mut TcpStream, request: &str, expected: &str) {
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut found = vec![0; expected.len()];
    let read = tokio::time::timeout(Duration::from_secs(10), stream.read_exact(&mut found));
    let outcome = read.await.map(|read| read.is_ok());
    assert_eq!(String::from_utf8_lossy(&found), expected, "{request} {outcome:?}");
}

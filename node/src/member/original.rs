//! Tells a member that has moved from a copy of its directory, before it uses its own key towards any peer.
//!
//! A copy knows the addresses of the real cluster, and would displace its *original* there. So a member at a
//! new address first dials the registered addresses under a temporary key. It is a copy if its original
//! answers, and its store then remembers that. While the original is down, the running members judge its
//! [relocation](super::relocation). Copies with another cluster secret reach nobody, and so become a cluster
//! of their own.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caskade_api::STORE_FOLDER;
use caskade_base::id::{Incarnation, NodeId};
use caskade_base::identity::{ClusterSecret, Identity};
use caskade_cluster::net::{NetError, Network};
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::starts::Mark;
use caskade_config::Settings;
use caskade_engine::replicated::{Store, metadata_file_name};
use futures::future::{BoxFuture, join_all};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use super::bugs::MemberBug;
use super::marks::Marks;
use crate::control::{ControlAnswer, ControlRequest, Envelope, Moved, ask};
use crate::lifecycle::Refusal;

/// Time limit for one address. Those from which a cluster has moved may drop all packets.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum of the other members that are asked.
const ASKED_MAX: usize = 4;
/// Name of the store's metadata entry that marks a directory which has found its original running.
const COPY_NOTE: &str = "copy";
/// The remedies for a copy that is not meant to replace its original.
const OTHER_USES: &str = "To make a separate cluster of copied directories, give all copies a new \
    --cluster-secret-file. To add a node to the running cluster, start it with an empty --data-dir";

/// Returns whether a member announces other addresses than those with which it is registered.
pub(super) fn has_moved(state: &ClusterState, node: NodeId, addrs: &[String]) -> bool {
    state.member(node).is_some_and(|member| member.announcement.peer_addrs != addrs)
}

/// Returns whether a directory was copied file by file since its node last had a role. Blocks.
pub(crate) fn is_copy(engine: &Store, data_dir: &Path) -> bool {
    Marks::load(engine, data_dir).is_copy()
}

/// Returns the mark that a member at new addresses presents to its judges, who reject it if they know a
/// higher one. A copy of a stopped node has the mark of its original. So only a directory that has kept its
/// files and one of its addresses, as beside a new network interface, presents more than the lowest mark.
pub(super) fn presented_mark(
    state: &ClusterState,
    (node, incarnation): (NodeId, Incarnation),
    addrs: &[String],
    marks: &Marks,
) -> Mark {
    let registered = state.member(node).map_or(&[][..], |member| &member.announcement.peer_addrs);
    let has_stayed = !marks.is_copy() && addrs.iter().any(|addr| registered.contains(addr));
    let is_evidence = has_stayed || MemberBug::FreshCopyTakesPlace.is_planted();
    Mark { incarnation, count: if is_evidence { marks.found().unwrap_or(u64::MAX) } else { 0 } }
}

/// The progress of a process with the check of its [relocation](super::relocation).
pub(super) struct Relocation {
    /// Whether its directory knows the node at another address.
    pub(super) has_moved: bool,
    pub(super) is_admitted: AtomicBool,
    /// Monotonic time at which it first knew a coordinator.
    pub(super) began_ms: OnceLock<u64>,
}

impl Relocation {
    /// Creates it for a node with these addresses, whose directory has this state.
    pub(super) fn new(state: &ClusterState, node: NodeId, addrs: &[String]) -> Self {
        let has_moved = has_moved(state, node, addrs);
        Self { has_moved, is_admitted: AtomicBool::new(!has_moved), began_ms: OnceLock::new() }
    }

    /// Returns whether the node still needs the coordinator's verdict.
    pub(super) fn is_open(&self) -> bool {
        !self.is_admitted.load(Ordering::Acquire)
    }

    /// Notes that a member has introduced itself at a bootstrap address.
    pub(super) fn note_listed_member(&self) {
        self.is_admitted.store(true, Ordering::Release);
    }
}

/// A member's directory at a start, and the settings with which it starts.
pub(crate) struct StartingDirectory<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) engine: &'a Store,
    pub(crate) state: &'a ClusterState,
    pub(crate) identity: &'a Identity,
    pub(crate) secret: Option<&'a ClusterSecret>,
    /// Its present addresses for peers.
    pub(crate) addrs: &'a [String],
    /// Starts a network that only dials, under a temporary key.
    pub(crate) temporary_network: &'a (dyn Fn() -> BoxFuture<'static, Result<Network, NetError>> + Sync),
}

impl StartingDirectory<'_> {
    /// Checks that the directory is no copy.
    ///
    /// # Errors
    /// A [`Refusal`] if it is one; no key was changed.
    pub(crate) async fn check(&self) -> anyhow::Result<()> {
        let node = self.identity.node;
        let note = self.engine.read_metadata(COPY_NOTE)?;
        if note.as_ref().is_some_and(|note| is_note_of(note, self.secret)) {
            return Err(self.known_copy().into());
        }
        if has_moved(self.state, node, self.addrs) || note.is_some() {
            let network = (self.temporary_network)().await?;
            let checked = self.ask_cluster(&network, note.is_some()).await;
            network.peers().shutdown().await;
            checked?;
        }
        if note.is_some() {
            // With its new secret it has reached no node of the original's cluster.
            self.engine.remove_metadata(COPY_NOTE)?;
        }
        Ok(())
    }

    async fn ask_cluster(&self, network: &Network, is_known_copy: bool) -> anyhow::Result<()> {
        let Self { state, identity, .. } = *self;
        let node = identity.node;
        let running = running_at(network, state, registered_addrs(state, node)).await;
        let mut moved = Moved { node, addr: self.addrs.first().cloned().unwrap_or_default(), apart: None };
        if let Some((_, addr)) = running.iter().find(|(peer, _)| *peer == node) {
            if let Err(error) = self.engine.write_metadata(COPY_NOTE, &copy_note(self.secret)) {
                tracing::error!(%error, "cannot record that this directory is a copy; do not start it again");
            }
            // Only for its event.
            ask_moved(network, node, &moved).await;
            return Err(refusal(&format!("node {} runs at {addr}", state.name_of(node))).into());
        }
        if running.is_empty() {
            return Ok(());
        }
        if is_known_copy {
            return Err(self.known_copy().into());
        }
        if self.lists_running_member().await? {
            return Ok(());
        }
        let marks = Marks::load(self.engine, &self.settings.data_dir);
        moved.apart = Some(presented_mark(state, (node, identity.incarnation), self.addrs, &marks));
        for (peer, addr) in running {
            if let Some(ControlAnswer::Refused(_)) = ask_moved(network, peer, &moved).await {
                return Err(unproven_move(&format!("the cluster at {addr}"), &state.name_of(node)).into());
            }
        }
        Ok(())
    }

    /// Returns whether a member answers at an address of the bootstrap list.
    async fn lists_running_member(&self) -> Result<bool, NetError> {
        // Another copy has the id of a member. A network that knows its original would ask that one instead.
        let network = (self.temporary_network)().await?;
        let running = running_at(&network, self.state, self.settings.bootstrap.iter().collect()).await;
        network.peers().shutdown().await;
        Ok(!running.is_empty())
    }

    fn known_copy(&self) -> Refusal {
        let name = self.state.name_of(self.identity.node);
        refusal(&format!(
            "at an earlier start it has found the original node {name} running (if that one is lost for \
             good, and this copy should take its place, delete {STORE_FOLDER}/{} here)",
            metadata_file_name(COPY_NOTE)
        ))
    }
}

/// Returns the note of a copy with this secret. It has too few bits to reveal the secret.
fn copy_note(secret: Option<&ClusterSecret>) -> Vec<u8> {
    note_of_key(secret.map_or(&[], ClusterSecret::expose))
}

fn note_of_key(key: &[u8]) -> Vec<u8> {
    let checksum = xxh3_64(key) as u32;
    format!("this directory is a copy; checksum of the secret of its original: {checksum:08x}\n").into_bytes()
}

/// Returns whether a node with this secret would admit the original's cluster, also by its second secret.
fn is_note_of(note: &[u8], secret: Option<&ClusterSecret>) -> bool {
    let second = secret.and_then(ClusterSecret::expose_second);
    note == copy_note(secret) || second.is_some_and(|key| note == note_of_key(key))
}

/// Returns the path of the note that forbids a start with this secret, without opening the store. Blocks.
pub(crate) fn forbidding_note(data_dir: &Path, secret: Option<&ClusterSecret>) -> Option<PathBuf> {
    let path = data_dir.join(STORE_FOLDER).join(metadata_file_name(COPY_NOTE));
    is_note_of(&std::fs::read(&path).ok()?, secret).then_some(path)
}

/// Returns the addresses of a member, and those of some others.
fn registered_addrs(state: &ClusterState, node: NodeId) -> Vec<&String> {
    let others = state.members.keys().copied().filter(|other| *other != node && state.is_up(*other));
    let members = [node].into_iter().chain(others.take(ASKED_MAX)).filter_map(|node| state.member(node));
    members.flat_map(|member| &member.announcement.peer_addrs).collect()
}

/// Returns the nodes of this cluster that answer at these addresses. This process names no cluster yet.
async fn running_at<'a>(
    network: &Network,
    state: &ClusterState,
    addrs: Vec<&'a String>,
) -> Vec<(NodeId, &'a String)> {
    let greetings =
        Vec::from_iter(addrs.into_iter().map(|addr| timeout(ANSWER_TIMEOUT, greet(network, state, addr))));
    join_all(greetings).await.into_iter().flatten().flatten().collect()
}

async fn greet<'a>(
    network: &Network,
    state: &ClusterState,
    addr: &'a String,
) -> Option<(NodeId, &'a String)> {
    let peer = network.dial(addr).await.ok()?;
    let answer =
        ask(&network.peers(), peer, &Envelope::without_state(ControlRequest::Hello), ANSWER_TIMEOUT).await;
    matches!(answer, Ok(ControlAnswer::Hello { cluster_id: Some(id), .. }) if id == state.cluster_id)
        .then_some((peer, addr))
}

async fn ask_moved(network: &Network, peer: NodeId, moved: &Moved) -> Option<ControlAnswer> {
    let question = Envelope::without_state(ControlRequest::Moved(moved.clone()));
    ask(&network.peers(), peer, &question, ANSWER_TIMEOUT).await.ok()
}

/// Returns the refusal of a directory whose node `judge` knows at another address.
pub(super) fn unproven_move(judge: &str, name: &str) -> Refusal {
    Refusal::Final(format!(
        "this data directory may be a copy: {judge} knows node {name} at another address, and --bootstrap \
         names none of its running nodes. This node does not start. No data was changed. To move or restore \
         that node on purpose, add a running node to --bootstrap. {OTHER_USES}"
    ))
}

fn refusal(evidence: &str) -> Refusal {
    Refusal::Final(format!(
        "this data directory is a copy: {evidence}. This node does not start. No data was changed. \
         {OTHER_USES}"
    ))
}

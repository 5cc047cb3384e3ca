//! The state that all Redis connections share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use caskade_base::databases::Directory;
use caskade_base::documents::{Document, DocumentName};
use caskade_base::host::{Host, Machine};
use caskade_config::Redirect;
use caskade_data::{Driver, Plane, Reach, Sequencer};
use caskade_kv::{Call, Tuning};
use parking_lot::Mutex;

use super::commands::Referrals;
use super::libraries::Loaded;
use super::relays::Relays;
use super::reply::Refusal;
use super::scripts::Scripts;
use super::thresholds::Thresholds;
use super::tuned::Tuned;
use crate::access::Access;
use crate::bugs::FrontEndBug;
use crate::clients::Clients;
use crate::context::FrontEndContext;
use crate::node::Node;
use crate::stats::slowlog::SlowLog;

/// Attempts of a change of a document while other clients change it, too.
const TRIES_MAX: usize = 20;
/// The ids of older releases stay below the first number. With so many hexadecimal digits more, the ids stay
/// far below 2^53, up to which JavaScript has exact numbers.
const SHARED_IDS_FROM: u64 = 1 << 48;
const RANDOM_ID_DIGITS: usize = 12;

/// State that all Redis connections share.
pub(super) struct ServerState {
    pub(super) plane: Arc<Plane>,
    pub(super) node: Arc<dyn Node>,
    pub(super) driver: Driver,
    pub(super) sequencer: Arc<Sequencer>,
    pub(super) front_end: FrontEndContext,
    /// The source of tasks.
    pub(super) host: Host,
    pub(super) clients: Arc<Clients>,
    pub(super) directory: Arc<Directory>,
    /// Number of the databases that clients can select.
    pub(super) databases: u16,
    pub(super) slowlog: SlowLog,
    pub(super) scripts: Scripts,
    pub(super) libraries: Loaded,
    pub(super) tuned: Mutex<Tuned>,
    pub(super) thresholds: Thresholds,
    pub(super) referrals: Referrals,
    pub(super) relays: Arc<Relays>,
    /// The port that is only a sentinel, if the node has one.
    pub(super) sentinel_port: OnceLock<u16>,
    page_bytes: u32,
    redirect: Redirect,
    /// The settings of these names.
    pub(super) atomic_keys: bool,
    pub(super) return_elements: bool,
    /// Whether a new connection orders all its commands. Cluster clients divide their pipelines anyway.
    pub(super) ordered_pipelines: bool,
    /// Seed of the next call.
    seeds: AtomicU64,
    /// Number of the next connection.
    pub(super) next_client: AtomicU64,
    /// Random id of this start of the node: 40 hexadecimal digits, as in Redis.
    pub(super) run_id: String,
}

impl ServerState {
    pub(super) fn new(node: Arc<dyn Node>, front_end: FrontEndContext) -> Self {
        let page_bytes = u32::try_from(front_end.configured.borrow().node.page_bytes).unwrap_or(u32::MAX);
        let databases = u16::try_from(front_end.configured.borrow().node.databases).unwrap_or(1);
        let settings = Arc::clone(&front_end.configured.borrow().node);
        let host = front_end.threads.host();
        let plane = Arc::clone(node.plane());
        let driver = plane.driver();
        let redirect = node.redirect();
        let (clients, seeds) = (Arc::default(), AtomicU64::new(random(&host)));
        let run_id = hex::encode([(); 20].map(|()| random(&host) as u8));
        Self {
            relays: Arc::new(Relays::new(&plane, &clients, &host, &run_id)),
            sentinel_port: OnceLock::new(),
            next_client: AtomicU64::new(first_client(redirect, &run_id)),
            atomic_keys: settings.atomic_keys,
            return_elements: settings.return_elements,
            sequencer: Sequencer::new(driver.clone(), host.clone()),
            driver,
            ordered_pipelines: settings.ordered_pipelines && redirect != Redirect::Cluster,
            directory: Arc::clone(plane.directory()),
            databases,
            scripts: Scripts::new(&host, plane.kept()),
            plane,
            node,
            redirect,
            front_end,
            clients,
            slowlog: SlowLog::default(),
            libraries: Loaded::default(),
            tuned: Mutex::default(),
            thresholds: Thresholds::default(),
            referrals: Referrals::default(),
            page_bytes,
            seeds,
            run_id,
            host,
        }
    }

    /// Returns whether the node redirects clients to a key's primary instead of forwarding their commands.
    pub(super) fn redirects(&self) -> bool {
        self.redirect == Redirect::Cluster
    }

    /// Returns whether the node presents itself as a single server.
    pub(super) fn is_standalone(&self) -> bool {
        self.redirect == Redirect::Standalone
    }

    /// Returns the keys that SCAN, KEYS, DBSIZE and keyspace events show to the clients of this node.
    pub(super) fn reach(&self) -> Reach {
        if self.redirect == Redirect::Cluster { Reach::OwnPartitions } else { Reach::Cluster }
    }

    /// Returns a random number, which follows from the seed in a simulation.
    pub(super) fn random(&self) -> u64 {
        random(&self.host)
    }

    /// Returns whether a monitor on any node wants the commands of this one.
    #[inline]
    pub(super) fn is_monitored(&self) -> bool {
        self.plane.monitors().is_recording()
    }

    /// Gives a call its seed, and the settings of this node.
    pub(super) fn tune(&self, call: Call) -> Call {
        let stream_node_entries = self.thresholds.stream_node_entries();
        let tuning = Tuning { page_bytes: self.page_bytes, stream_node_entries };
        Call { seed: self.seeds.fetch_add(1, Ordering::Relaxed), tuning, ..call }
    }

    pub(super) fn access(&self) -> &Arc<Access> {
        &self.front_end.security.access
    }

    /// Changes a document that all nodes share: `edit` returns its new text, and a result for the caller.
    /// Repeats `edit` if others changed the document meanwhile. Returns once the text holds on every node.
    ///
    /// # Errors
    /// That of `edit`, or the outcome is unknown.
    pub(super) async fn change_document<T, F: Future<Output = Result<(Bytes, T), Refusal>>>(
        &self,
        name: DocumentName,
        edit: impl Fn(Document) -> F,
    ) -> Result<T, Refusal> {
        for _ in 0..TRIES_MAX {
            let present = self.node.document(name);
            let (since, before) = (present.since, present.text.clone());
            let (text, result) = edit(present).await?;
            let written = text == before && FrontEndBug::EqualTextIsWritten.is_planted() || {
                let written = self.node.write_document(name, since, text).await;
                written.map_err(|error| format!("ERR {error}"))?
            };
            if written {
                return Ok(result);
            }
        }
        Err(format!("TRYAGAIN other clients keep changing the {}; nothing was changed", name.content())
            .into())
    }
}

/// Returns the id of a process's first connection. A random one makes each id name one connection in the
/// whole cluster, also after a restart. Nodes that redirect count from 1, as those of Redis Cluster do.
fn first_client(redirect: Redirect, run_id: &str) -> u64 {
    let random = run_id.get(..RANDOM_ID_DIGITS).and_then(|digits| u64::from_str_radix(digits, 16).ok());
    random.filter(|_| redirect != Redirect::Cluster).map_or(1, |random| SHARED_IDS_FROM + random)
}

fn random(host: &Host) -> u64 {
    host.simulation().map_or_else(rand::random, Machine::random)
}

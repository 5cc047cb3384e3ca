//! The ports on which `caskd` serves clients: while the node starts, and afterwards.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::num::NonZero;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::thread;

use anyhow::Context as _;
use caskade_base::supervise::{Part, Supervisor, contained};
use caskade_config::Settings;
use caskade_frontend::connection::port::Port;
use caskade_frontend::connection::threads::ClientThreads;
use caskade_frontend::http;
use caskade_frontend::security::Security;
use caskade_frontend::starting::{Protocol, Start, WaitingRoom};
use futures::FutureExt as _;
use futures::future::{OptionFuture, join};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::LOG;
use crate::runtime::listener::listen;
use crate::runtime::{Node, service_manager};

/// The ports for clients of every protocol, and the threads that serve their connections.
pub(super) struct Ports {
    pub(super) redis: TcpListener,
    memcached: Option<TcpListener>,
    /// The ports for Redis clients that open when the node is ready.
    pub(super) further: Vec<Port>,
    http: Option<TcpListener>,
    threads: ClientThreads,
}

impl Ports {
    /// Opens the ports. `chosen` is the port for Redis clients, if the node has chosen and opened it already.
    pub(super) fn open(
        settings: &Settings,
        chosen: Option<TcpListener>,
        supervisor: &Supervisor,
    ) -> anyhow::Result<Self> {
        let redis = chosen.map_or_else(|| listen(settings.listen, settings), Ok).with_context(|| {
            format!(
                "cannot listen for clients on {}: if another node uses this address, stop it, or choose \
                 another --listen",
                settings.listen
            )
        })?;
        let memcached = listen_if_set("memcached", settings.memcached_listen, settings)?;
        let http = listen_for_http(settings)?;
        let threads = match settings.worker_threads as usize {
            // The log and the peers need the other half.
            0 => thread::available_parallelism().map_or(1, NonZero::get).div_ceil(2),
            set => set,
        };
        let threads = ClientThreads::start(threads, supervisor);
        let threads = threads.context("cannot start the threads that serve clients")?;
        Ok(Self { redis, memcached, further: Vec::new(), http, threads })
    }

    /// Gives the reason of the wait to clients, health checks and the service manager, until the start ends.
    /// Tasks of their own do that, because the start blocks its thread while it reads the store. Returns
    /// those that accept Redis and memcached clients.
    pub(super) fn answer_while_starting(
        &self,
        start: &Start,
        security: &Security,
        room: WaitingRoom,
    ) -> anyhow::Result<JoinSet<()>> {
        // A second handle of the same socket, so that no connection is refused when the node takes over.
        let share = |port: &TcpListener| {
            let second = port.as_fd().try_clone_to_owned().and_then(|fd| TcpListener::from_std(fd.into()));
            second.context("cannot answer clients during the start")
        };
        let http = self.http.as_ref().map(share).transpose()?;
        let checks = http.map(|port| http::serve_while_starting(security.clone(), port, start.clone()));
        let signs = join(OptionFuture::from(checks), service_manager::report_start(start.clone()));
        tokio::spawn(contained(signs.map(drop)));

        let mut rooms = JoinSet::new();
        if let Some(port) = &self.memcached {
            rooms.spawn(contained(room.clone().serve(Protocol::Memcached, share(port)?)));
        }
        rooms.spawn(contained(room.serve(Protocol::Redis, share(&self.redis)?)));
        Ok(rooms)
    }

    /// Starts to serve all ports, until `stopping` is true. Each task ends when its clients have their
    /// replies.
    pub(super) fn serve(
        self,
        node: &Arc<Node>,
        room: &WaitingRoom,
        security: &Security,
        supervisor: &Supervisor,
        stopping: &watch::Receiver<bool>,
    ) -> JoinSet<()> {
        let mut front_ends = JoinSet::new();
        let context = (security.clone(), Arc::new(self.threads));
        if let Some(tls) = &security.tls {
            let fresh = tls.clone().keep_fresh(stopping.clone());
            front_ends.spawn(supervisor.essential_until(Part::Certificates, fresh));
        }
        if let Some(memcached) = self.memcached {
            let serve = node.clone().serve_memcached(memcached, context.clone(), stopping.clone());
            front_ends.spawn(supervisor.essential_until(Part::MemcachedClients, serve));
        }
        if let Some(http) = self.http {
            let serve = node.clone().serve_http(http, context.clone(), stopping.clone());
            front_ends.spawn(supervisor.essential_until(Part::HttpClients, serve));
        }
        let serve = node.clone().serve_after_start(
            (self.redis, self.further),
            room.take_held(),
            context,
            stopping.clone(),
        );
        front_ends.spawn(supervisor.essential_until(Part::RedisClients, serve));
        front_ends
    }
}

/// Opens the port for a kind of clients, if the settings name one.
pub(super) fn listen_if_set(
    kind: &str,
    address: Option<SocketAddr>,
    settings: &Settings,
) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = address else { return Ok(None) };
    let listener = listen(address, settings).with_context(|| {
        format!(
            "cannot listen for {kind} clients on {address}: if {kind} or another node uses this address, \
             stop it, or choose another --{}-listen",
            kind.to_lowercase()
        )
    })?;
    let bound = listener.local_addr().unwrap_or(address);
    tracing::info!(target: LOG, address = %bound, "listening for {kind} clients");
    Ok(Some(listener))
}

/// Opens the HTTP port. Returns `None` if the default address is taken: several nodes of one machine must
/// start without further settings.
fn listen_for_http(settings: &Settings) -> anyhow::Result<Option<TcpListener>> {
    let address = settings.http_listen;
    match listen(address, settings) {
        Ok(listener) => {
            let bound = listener.local_addr().unwrap_or(address);
            tracing::info!(target: LOG, address = %bound, "listening for HTTP clients");
            Ok(Some(listener))
        }
        Err(error) if error.kind() == ErrorKind::AddrInUse && !settings.is_explicit("http_listen") => {
            tracing::warn!(
                target: LOG,
                %address,
                "another program uses the address for HTTP: this node has no health checks and no \
                 metrics; set http_listen to another address"
            );
            Ok(None)
        }
        Err(error) => Err(error).with_context(|| {
            format!(
                "cannot listen for HTTP clients on {address}: if another node uses this address, stop it, or \
                 choose another --http-listen"
            )
        }),
    }
}

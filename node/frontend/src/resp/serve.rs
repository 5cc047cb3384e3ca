//! Runs the Redis front end: on a listening socket, or on the streams of a simulation.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{join, join_all};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

use super::commands;
use super::protocol::Resp;
use super::state::ServerState;
use crate::clients::departure::Probe;
use crate::connection::port::Port;
use crate::connection::protocol::{Accepted, ClientProtocol, Place};
use crate::connection::{Connection, server, stopped};
use crate::context::FrontEndContext;
use crate::databases::abandoned::release_abandoned;
use crate::databases::delayed::flush_when_due;
use crate::node::Node;
use crate::security::Held;

/// Serves Redis clients of `node` on `listener`, with the limits and the security of `context`, until
/// `stopping` is `true` or its sender is dropped; then waits for the connections to end. Takes over the
/// connections that have waited for the start. Serves the `further` ports, too.
pub async fn serve_after_start(
    node: Arc<dyn Node>,
    context: FrontEndContext,
    (listener, further): (TcpListener, Vec<Port>),
    held: Vec<Held>,
    stopping: watch::Receiver<bool>,
) {
    let state = Arc::new(Resp::state(node, context));
    let further = join_all(further.into_iter().map(|port| {
        if let Port::Sentinel(listener) = &port {
            listener.local_addr().iter().for_each(|address| _ = state.sentinel_port.set(address.port()));
        }
        server::accept::<Resp>(Arc::clone(&state), port, Vec::new(), stopping.clone())
    }));
    let clients = server::run::<Resp>(Arc::clone(&state), listener, held, stopping.clone());
    with_duties(&state, stopping, join(clients, further).map(drop)).await;
}

/// Serves each of `streams` as a client, until their sender is dropped.
pub async fn serve_streams<S: Probe + AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    node: Arc<dyn Node>,
    context: FrontEndContext,
    mut streams: mpsc::Receiver<S>,
    stopping: watch::Receiver<bool>,
) {
    let state = Arc::new(Resp::state(node, context));
    let accept = async {
        let mut stopping = stopping.clone();
        while let Some(stream) = tokio::select! {
            biased;
            () = stopped(&mut stopping) => None,
            stream = streams.recv() => stream,
        } {
            let peer = stream.peer().unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
            let place = if stream.is_of_sentinel() { Place::Sentinel } else { Place::Client };
            let accepted = Accepted { peer, local: None, place };
            let connection = Connection::<Resp, S>::new(Arc::clone(&state), stream, accepted);
            let served = connection.probing().run(stopping.clone());
            state.host.spawn_here(async { drop(served.await) });
        }
        drop(stopping);
        // The duties continue for the open connections.
        while streams.recv().await.is_some() {}
    };
    with_duties(&state, stopping.clone(), accept).await;
}

/// Does the work of the front end that belongs to no connection, until `accept` ends.
async fn with_duties(
    state: &Arc<ServerState>,
    mut stopping: watch::Receiver<bool>,
    accept: impl Future<Output = ()>,
) {
    commands::answer_other_nodes(state);
    let note_stop = async move {
        stopped(&mut stopping).await;
        drop(stopping);
        state.relays.note_stop();
        std::future::pending::<!>().await
    };
    tokio::select! {
        // First: the settings hold for the first client, too.
        biased;
        never = commands::follow_settings(state) => match never {},
        never = commands::watch_for_sentinel(state) => match never {},
        never = release_abandoned(state.node.as_ref()) => match never {},
        never = flush_when_due(state.node.as_ref()) => match never {},
        never = note_stop => match never {},
        () = accept => {}
    }
}

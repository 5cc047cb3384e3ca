//! Begins and ends CLIENT PAUSE: on all nodes by a document of the shared state, or on this one.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::databases::Pause;
use caskade_base::documents::DocumentName;

use crate::resp::reply::Refusal;
use crate::resp::state::ServerState;

/// Pauses the clients, and waits for the commands in flight. `is_inside`: the caller is an EXEC.
///
/// # Errors
/// A client may still get a write acknowledged.
pub(super) async fn begin(server: Arc<ServerState>, pause: Pause, is_inside: bool) -> Result<(), Refusal> {
    let (plane, directory) = (&server.plane, &server.directory);
    let _excuse = is_inside.then(|| directory.excuse());
    // Only loaded libraries tell which functions may run meanwhile. Without them all wait.
    drop(server.libraries.present(&server).await);
    if !is_shared(&server) {
        directory.change_pause(|former| Some(pause.after(former, plane.cluster_ms())));
        return check_reach(&server);
    }
    let edit = |former| ready(Ok((pause.after(Pause::read(&former), plane.cluster_ms()).encode(), ())));
    server.change_document(DocumentName::PAUSE, edit).await?;
    let late = plane.settle_pause(server.node.document(DocumentName::PAUSE).since).await;
    late.map_or(Ok(()), |node| {
        let node = plane.state().name_of(node);
        Err(format!(
            "UNKNOWN the clients are paused, but node {node} may still acknowledge an earlier write; send \
             the command again"
        )
        .into())
    })
}

/// Ends the pause.
///
/// # Errors
/// The clients of some nodes may stay paused.
pub(super) async fn end(server: Arc<ServerState>) -> Result<(), Refusal> {
    if is_shared(&server) {
        server.change_document(DocumentName::PAUSE, |_| ready(Ok((Bytes::new(), ())))).await?;
        // This node may have a pause of its own, from before an upgrade.
        if !server.node.document(DocumentName::PAUSE).text.is_empty() {
            return Ok(());
        }
    }
    server.directory.change_pause(|_| None);
    check_reach(&server)
}

/// Returns whether the nodes share one pause. Clients that are redirected pause each node themselves.
fn is_shared(server: &ServerState) -> bool {
    !server.redirects() && server.plane.state().uses_protocol_7()
}

fn check_reach(server: &ServerState) -> Result<(), Refusal> {
    if server.redirects() || is_shared(server) || server.plane.state().members.len() <= 1 {
        return Ok(());
    }
    Err("UNKNOWN this has concerned only the clients of this node, because some nodes run an older release; \
         send the command to each node, or upgrade all nodes"
        .into())
}

/// Loads the libraries at each pause, so that read-only functions need not wait.
pub(super) fn load_libraries(server: &Arc<ServerState>) {
    let (mut pauses, weak) = (server.directory.pauses(), Arc::downgrade(server));
    server.host.spawn_here(async move {
        while let Some(server) = weak.upgrade() {
            if pauses.borrow_and_update().is_some() {
                drop(server.libraries.present(&server).await);
            }
            drop(server);
            if pauses.changed().await.is_err() {
                return;
            }
        }
    });
}

//! Serves the queues of scripts: all that wait in one run in their order, and commit together.
//!
//! The scripts of a job queue all write the same few keys, so one commit for each would bound their rate by
//! the time of a commit. Invariant: a script's reply is sent when its group is durable.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::locked::{self, Part, Script};
use crate::frontend::resp::encoder::{Encoder, Protocol};
use crate::frontend::resp::reply::{Later, abandoned_task, write_error};
use crate::frontend::resp::state::ServerState;

struct Member {
    script: Script,
    reply: oneshot::Sender<Later>,
}

/// Adds a script to the queue of this name at once. Returns its reply.
pub(super) fn join(
    server: &Arc<ServerState>,
    name: Bytes,
    script: Script,
) -> impl Future<Output = Later> + use<> {
    let (reply, replied) = oneshot::channel();
    if server.script_queues.push(&name, Box::new(Member { script, reply })) {
        tokio::spawn(serve(Arc::clone(server), name));
    }
    async move { replied.await.unwrap_or_else(|_| abandoned_task()) }
}

async fn serve(server: Arc<ServerState>, name: Bytes) {
    while let Some(group) = server.script_queues.take(&name) {
        let mut members: VecDeque<Box<Member>> =
            group.into_iter().filter_map(|it| it.downcast().ok()).collect();
        let mut size = members.len();
        while !members.is_empty() {
            let parts: Vec<_> =
                members.iter().take(size).map(|member| Part::Script(&member.script)).collect();
            let (count, done) = (parts.len(), locked::execute_group(&server, &parts).await);
            match done {
                Ok(scripts) => {
                    for (member, (reply, called)) in members.drain(..scripts.len()).zip(scripts) {
                        called.record(server.monitors.as_deref());
                        // The receiver is gone if the client has disconnected.
                        drop(member.reply.send(reply));
                    }
                }
                // Nothing was done, and the cause may lie in one of them: a limit, a damaged key or a full
                // disk.
                Err(refusal)
                    if count > 1
                        && !refusal.0.starts_with(b"UNKNOWN")
                        && !refusal.0.starts_with(b"TRYAGAIN") =>
                {
                    size = 1
                }
                Err(refusal) => {
                    for member in members.drain(..count) {
                        let (mut out, mut tally) = Later::default();
                        write_error(&refusal.0, &mut Encoder::new(&mut out, Protocol::Resp2), &mut tally);
                        drop(member.reply.send((out, tally)));
                    }
                }
            }
        }
    }
}

//! Commands as bodies of the transaction driver: they find their keys while they run, and encode their reply.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::pool::Grant;
use caskade_data::{Abort, Body, Output, SharedWorkspace, Workspace};
use caskade_kv::ActionError;
use futures::future::BoxFuture;

use crate::monitor::ScriptLines;
use crate::resp::encoder::{Encoder, Protocol};
use crate::resp::reply::{Later, Refusal, abandoned_task, write_error};
use crate::stats::Tally;

/// The encoded reply of a body, and the commands that it has called, for monitors.
pub(super) type Ran = (Later, ScriptLines);

/// A command that works on the keys of its transaction, and writes its reply or returns an error reply.
pub(super) trait Compute:
    Fn(&mut Workspace, &mut Encoder<'_>, &mut Tally) -> Result<(), Refusal> + Send + Sync + 'static
{
}

impl<F> Compute for F where
    F: Fn(&mut Workspace, &mut Encoder<'_>, &mut Tally) -> Result<(), Refusal> + Send + Sync + 'static
{
}

/// The body of such a command.
pub(super) struct Computed {
    pub(super) keys: Vec<Bytes>,
    pub(super) protocol: Protocol,
    pub(super) compute: Arc<dyn Compute>,
}

impl Body for Computed {
    fn keys(&self) -> &[Bytes] {
        &self.keys
    }

    fn run<'a>(&'a self, workspace: &'a SharedWorkspace) -> BoxFuture<'a, Output> {
        let (compute, protocol) = (Arc::clone(&self.compute), self.protocol);
        let run = move |workspace: &mut Workspace| {
            let (reply, tally) = encoded(protocol, |to, tally| compute(workspace, to, tally));
            workspace.keep_reply(reply.len());
            (reply, tally)
        };
        Box::pin(async move {
            let reply = Workspace::compute(workspace, run).await.unwrap_or_default();
            output((reply, ScriptLines::default()), &workspace.lock())
        })
    }
}

/// Returns the reply that `write` encodes, or its error. It must fail before it writes.
pub(super) fn encoded(
    protocol: Protocol,
    write: impl FnOnce(&mut Encoder<'_>, &mut Tally) -> Result<(), Refusal>,
) -> Later {
    let (mut out, mut tally) = Later::default();
    let mut to = Encoder::new(&mut out, protocol);
    if let Err(refusal) = write(&mut to, &mut tally) {
        write_error(&refusal.0, &mut to, &mut tally);
    }
    (out, tally)
}

/// Returns the result of a body that the driver has executed, or its error.
pub(super) fn ran(output: Result<Output, Abort>) -> Ran {
    match output.map(|output| output.downcast::<(Option<Grant>, Ran)>()) {
        Ok(Ok(kept)) => kept.1,
        Ok(Err(_)) => (abandoned_task(), ScriptLines::default()),
        Err(abort) => (encoded(Protocol::Resp2, |_, _| Err(abort.into())), ScriptLines::default()),
    }
}

/// Returns such a result as the driver takes it. A large one counts until its connection takes it.
pub(super) fn output(ran: Ran, workspace: &Workspace) -> Output {
    Box::new((workspace.count_reply(ran.0.0.len()), ran))
}

/// Ends the transaction of a workspace without any effect, for a refusal that Redis would not make.
pub(super) fn abort(workspace: &mut Workspace, refusal: Refusal) -> Refusal {
    workspace.abort(Abort::Reply(Bytes::copy_from_slice(&refusal.0)));
    refusal
}

impl From<Abort> for Refusal {
    fn from(abort: Abort) -> Self {
        match abort {
            Abort::Failed(failure) => Self::of_write(&failure),
            Abort::Reply(text) => Self(text.to_vec().into()),
            Abort::NeedsStandstill(_) => Self::of_write(&ActionError::Impossible.into()),
        }
    }
}

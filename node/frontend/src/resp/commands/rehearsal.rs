//! The planned switch of a master, on the order of a Sentinel client.
//!
//! The master follows from the committed state, so the switch is a drain. Rejects it if no node could take
//! over.

use std::sync::Arc;

use super::context::{Context, Handled, later};
use super::errors::unknown_command;
use super::sentinel::{Described, NO_MEMBER};
use super::{audit, auth};
use crate::node::AdminRequest;
use crate::node::masters::Fitness;
use crate::resp::parser::{Args, OwnedArgs};
use crate::resp::reply::Refusal;

const NO_SUCCESSOR: &str = "NOGOODSLAVE No suitable replica to promote: no other node that this client can \
    reach is up, has the data and is not drained; start one, or run `caskctl node undrain NODE`";

/// `SENTINEL FAILOVER name`: drains the client's master, and replies when it has handed over.
pub(super) fn failover(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let name = args.bytes(2);
    let cluster = Described::to(context).within_reach();
    let old = cluster.master(&name).ok_or(NO_MEMBER)?;
    let node = old.id.to_string();
    // The rule `+sentinel`, which every Sentinel client has, must not let it drain nodes.
    let words = OwnedArgs::of([&b"cask.drain"[..], node.as_bytes()].into_iter());
    let drain = context.table.find(words.as_args()).ok_or_else(|| unknown_command(words.as_args()))?;
    auth::check(drain, context, words.as_args())?;
    if !cluster.has_successor(&name) {
        return Err(NO_SUCCESSOR.into());
    }
    if old.fitness == Fitness::Departing {
        return Err("INPROG Failover already in progress".into());
    }
    audit::note(context, "sentinel", args);
    let server = Arc::clone(context.server);
    let local = context.client.local;
    let drained = async move {
        let answer = server.node.admin(AdminRequest::Drain { node }, local).await;
        answer.map_err(|why| Refusal::from(format!("ERR {why}")))
    };
    later(context, drained, |_, to| to.ok())
}

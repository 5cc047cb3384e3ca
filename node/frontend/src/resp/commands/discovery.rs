//! The commands that a client without a login may send to the port that is only a sentinel, with the setting
//! `sentinel_open`.
//!
//! Invariant: such a client learns the names of masters and the addresses of nodes, and nothing else. It
//! stays a stranger to the limits on requests. Rejects INFO, SENTINEL FAILOVER, and each subscription that
//! could deliver the messages of applications.

use super::command::Command;
use super::context::Context;
use crate::resp::parser::Args;

const COMMANDS: &str = "client|id client|setinfo client|setname ping punsubscribe role unsubscribe \
    sentinel|ckquorum sentinel|get-master-addr-by-name sentinel|master sentinel|masters sentinel|myid \
    sentinel|replicas sentinel|sentinels sentinel|slaves";
/// The channels of Redis Sentinel to which libraries subscribe, also as the patterns of node-redis.
const TOPICS: &str = "+switch-master switch-master +sentinel +slave +sdown -sdown [-+]sdown +odown -odown \
    [-+]odown +slave-reconf-done +replica-reconf-done";

/// Returns whether the client's port needs no login for the discovery of masters.
pub(super) fn is_open(context: &Context<'_>) -> bool {
    context.client.is_of_sentinel && context.server.front_end.configured.borrow().node.sentinel_open
}

/// Returns whether a command belongs to the discovery of masters.
pub(super) fn includes(command: &Command, context: &Context<'_>, args: Args<'_>) -> bool {
    let is_in = |list: &str, word: &[u8]| list.split(' ').any(|listed| listed.as_bytes() == word);
    match context.table.subcommand(args.get(0), args.get(1)).unwrap_or(command).name {
        "subscribe" | "psubscribe" => args.from(1).all(|topic| is_in(TOPICS, topic)),
        name => is_in(COMMANDS, name.as_bytes()),
    }
}

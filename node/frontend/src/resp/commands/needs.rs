//! Decides which commands wait on a node that may lack a change of the users or functions.
//!
//! Invariant: a command that can reach a key, run a function or change the cluster never runs under former
//! rights. An operator can always log in, inspect the node, and take over.

use caskade_base::documents::MIN_REPLICAS;
use caskade_commands::spec::flags;

use super::command::Command;
use super::parameter::Parameter;
use super::table::TABLE;
use crate::connection::shared_state::Need;
use crate::resp::client::Client;
use crate::resp::parser::Args;
use crate::resp::state::ServerState;

/// Returns the need of a client's next command.
#[cold]
pub(in crate::resp) fn need(
    (server, client): (&ServerState, &Client),
    command: Option<&'static Command>,
    args: Args<'_>,
) -> Need {
    let Some(command) = command.filter(|command| command.arity_fits(args)) else { return Need::Nothing };
    // EXEC checks the rights to the queued commands again.
    let is_queued = client.queue.is_some() && !command.has(flags::IMMEDIATE);
    if is_queued || !command.has(flags::LOGS_IN) && !server.access().is_admitted(&client.session) {
        return Need::Nothing;
    }
    let row = TABLE.subcommand(args.get(0), args.get(1)).unwrap_or(command);
    let reads = row.has(flags::READONLY) && !row.runs_script();
    match row.name {
        // The users of an ACL file belong to this node alone.
        "acl|setuser" | "acl|deluser" if server.access().has_file() => Need::Nothing,
        _ if reads && (client.readonly || server.plane.reads_stale()) => Need::UnlessIsolated,
        _ => need_of_row(row, args),
    }
}

fn need_of_row(row: &Command, args: Args<'_>) -> Need {
    let is =
        |index, words: &[&str]| words.iter().any(|it| args.get(index).eq_ignore_ascii_case(it.as_bytes()));
    let is_shared = |name: &[u8]| {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        name == super::config::PASSWORD || Parameter::named(&name).is_some_and(|it| it.name == MIN_REPLICAS)
    };
    let needs_present = match row.name {
        "hello" if args.len() <= 2 => false,
        // Each message for a listener is checked, too.
        "auth" | "hello" | "acl|dryrun" | "acl|getuser" | "acl|list" | "acl|users" | "monitor"
        | "psubscribe" | "ssubscribe" | "subscribe" => return Need::Attempt,
        "acl|deluser"
        | "acl|setuser"
        | "cask.commit"
        | "cask.drain"
        | "cask.rebuild"
        | "cask.undrain"
        | "cluster|countkeysinslot"
        | "cluster|getkeysinslot"
        | "config|rewrite"
        | "function|dump"
        | "function|list"
        | "sentinel|failover" => true,
        "cask.backup" | "cask.databases" => !is(1, row.reading_forms),
        "cask.cluster" => is(1, &["getkeysinslot"]),
        "cask.config" => is(1, &["set", "reset"]),
        "cask.giveup" => is(2, &["confirm"]),
        "cask.plan" => is(1, &["abort", "auto", "pause", "resume", "stage", "throttle", "unstage"]),
        "config|set" => args.from(2).step_by(2).any(is_shared),
        _ if row.group == "pubsub" => row.publishes(),
        _ => row.uses_databases || row.has(flags::WRITE | flags::READONLY | flags::SCRIPT),
    };
    if needs_present { Need::Present } else { Need::Nothing }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::parser::OwnedArgs;

    fn need_of(line: &str) -> Need {
        let args = OwnedArgs::of(line.split(' ').map(str::as_bytes));
        let args = args.as_args();
        need_of_row(TABLE.subcommand(args.get(0), args.get(1)).or(TABLE.find(args)).unwrap(), args)
    }

    #[test]
    fn command_that_reaches_data_or_changes_the_cluster_needs_the_present_state() {
        let lines = "GET k; SET k v; SCAN 0; DBSIZE; FLUSHALL; SWAPDB 0 1; EXEC; WATCH k; BLPOP k 0; \
            OBJECT ENCODING k; MEMORY USAGE k; XINFO STREAM k; PUBLISH c m; SPUBLISH c m; EVAL s 0; \
            FCALL f 0; FCALL_RO f 0; FUNCTION LOAD c; FUNCTION DELETE l; FUNCTION FLUSH; FUNCTION \
            RESTORE p; FUNCTION LIST; ACL SETUSER u; ACL DELUSER u; CONFIG REWRITE; CONFIG SET \
            min-replicas-to-write 1; CONFIG SET timeout 1 min_replicas_to_write 1; CASK.CONFIG SET \
            timeout 1; CASK.CONFIG RESET timeout; CASK.BACKUP 1; CASK.DATABASES LIMIT 0 OFF; \
            CASK.DATABASES TOGETHER 1; CASK.PLAN THROTTLE 1; CASK.PLAN STAGE REBALANCE; CASK.COMMIT \
            STAGED t; CASK.DRAIN n; CASK.GIVEUP all CONFIRM w; CASK.CHANGES 0 FROM 0; CASK.MOMENT TAKE; \
            CASK.PREFIX p; CONFIG SET requirepass p; SENTINEL FAILOVER m; CLUSTER GETKEYSINSLOT 0 1";
        for line in lines.split("; ") {
            assert_eq!(need_of(line), Need::Present, "{line}");
        }
    }

    #[test]
    fn operator_is_never_refused_a_log_in_a_look_or_a_takeover() {
        let lines = "AUTH u p; HELLO 3 AUTH u p; PING; SELECT 1; READONLY; INFO; CLIENT LIST; CLUSTER \
            NODES; ACL LIST; CONFIG GET *; CONFIG SET loglevel debug; SCRIPT KILL; FUNCTION KILL; \
            CASK.STATUS; CASK.NODES; CASK.RING; CASK.EVENTS; CASK.LOGS; CASK.CONFIG GET; CASK.BACKUP; \
            CASK.DATABASES; CASK.DATABASES LIMITS; CASK.PLAN STATUS; CASK.GIVEUP all; CASK.TAKEOVER YES; \
            SUNSUBSCRIBE c";
        for line in lines.split("; ") {
            assert!(need_of(line) <= Need::Attempt, "{line}");
        }
    }
}

//! Decides which commands wait during CLIENT PAUSE.
//!
//! Invariant: no command that starts during a pause of writes changes a key. So a script waits unless it is
//! known to be read-only.

use caskade_base::databases::Pause;
use caskade_commands::spec::flags;

use super::command::Command;
use super::scripting::read_only;
use super::table::TABLE;
use crate::resp::client::Client;
use crate::resp::libraries::find;
use crate::resp::parser::Args;
use crate::resp::state::ServerState;

/// Commands that a Redis may pass on to its replicas, although they have not the flag of writes.
const REPLICATED: [&str; 3] = ["pfcount", "publish", "spublish"];
/// Commands by which an operator logs in, finds a pause and ends it. Redis holds them, too, but there a
/// restart ends the pause.
const OF_OPERATORS: [&str; 6] =
    ["auth", "hello", "quit", "client|setinfo", "client|setname", "client|unpause"];

/// Returns whether a command has to wait. As in Redis, an unknown or incomplete one gets its error at once.
#[cold]
pub(in crate::resp) fn holds(
    pause: Pause,
    (server, client): (&ServerState, &Client),
    command: Option<&'static Command>,
    args: Args<'_>,
) -> bool {
    let Some(command) = command.filter(|command| command.arity_fits(args)) else { return false };
    let writes = match client.queue.as_ref().filter(|_| command.has(flags::EXECUTES)) {
        Some(queue) => {
            queue.commands.iter().any(|(command, args)| may_write(server, command, args.as_args()))
        }
        None => may_write(server, command, args),
    };
    let is_of_operator = OF_OPERATORS.contains(&TABLE.name_of(command, args))
        || command.group == "caskade" && command.has(flags::ADMIN);
    (writes || !is_of_operator) && pause.holds(writes, server.plane.cluster_ms())
}

fn may_write(server: &ServerState, command: &Command, args: Args<'_>) -> bool {
    let only_reads = |source: &[u8]| read_only(source) == Ok(true);
    match command.name {
        "eval" => !only_reads(args.get(1)),
        "evalsha" => !server.scripts.find(args.get(1)).is_some_and(|script| only_reads(&script.source)),
        "fcall" => {
            let (libraries, name) = (server.libraries.at_hand(server), String::from_utf8_lossy(args.get(1)));
            !libraries.is_some_and(|all| find(&all, &name).is_none_or(|(_, function)| function.only_reads()))
        }
        name => {
            let sub = TABLE.subcommand(args.get(0), args.get(1));
            command.writes() || sub.unwrap_or(command).has(flags::WRITE) || REPLICATED.contains(&name)
        }
    }
}

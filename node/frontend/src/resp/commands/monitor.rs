//! `MONITOR`, and the commands that monitors see.
//!
//! As in Redis, they see no command that was rejected or is only queued, and none with the flag `admin`, such
//! as CONFIG SET and ACL SETUSER. In the other commands with a password, an argument is shown only if it is
//! known to be something else: a client may put the password in a wrong place.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::id::NodeId;
use caskade_commands::spec::flags;
use caskade_data::{Absence, MONITORS_MAX, Monitor, Sighting};

use super::command::{Command, CommandTable};
use super::context::{Context, GoOn, Handled, Reply};
use super::databases;
use crate::monitor::{self, now_us};
use crate::node::Node;
use crate::resp::encoder::Encoder;
use crate::resp::parser::Args;

const REDACTED: &[u8] = b"(redacted)";
/// The client of notices. No real client has this address, and clients' parsers expect a host and a port.
const NOTICES: &str = "caskade:0";
/// Bytes of output after which a connection looks at its input again, which may be RESET or QUIT.
const BURST_BYTES_MAX: usize = 64 << 10;
/// Index of the first option of MIGRATE.
const MIGRATE_OPTIONS: usize = 6;

/// `MONITOR`
pub(super) fn monitor(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    if context.within.is_some() {
        return Err("ERR MONITOR isn't allowed for DENY BLOCKING client".into());
    }
    if context.client.monitor.is_some() {
        return context.ok();
    }
    let monitors = Arc::clone(context.server.plane.monitors());
    Ok(Reply::Then(Box::pin(async move {
        let started = monitors.start().await;
        let go_on: Box<GoOn> = Box::new(move |context: &mut Context<'_>| {
            let full = || format!("ERR this node has {MONITORS_MAX} monitors; end one, or ask another node");
            context.client.set_monitor(Some(started.ok_or_else(full)?));
            context.ok()
        });
        go_on
    })))
}

/// Shows a command that starts now to the monitors, if there are any.
#[inline]
pub(super) fn show(context: &Context<'_>, command: &Command, args: Args<'_>) {
    show_in(context.client.database.number(), context, command, args);
}

/// Shows a command that has started in this database.
#[inline]
pub(super) fn show_in(database: u16, context: &Context<'_>, command: &Command, args: Args<'_>) {
    // EXEC follows the commands that it executes.
    if context.server.is_monitored() && !command.has(flags::EXECUTES) {
        record(context, line_of(database, context, command, args));
    }
}

/// Returns the line of EXEC; `None` if there is no monitor.
pub(super) fn line_of_exec(context: &Context<'_>, args: Args<'_>) -> Option<Bytes> {
    let client = &context.client;
    context.server.is_monitored().then(|| monitor::line(client.database.number(), client.peer, args.from(0)))
}

/// Returns the line of a command; `None` if monitors do not see it.
#[cold]
fn line_of(database: u16, context: &Context<'_>, command: &Command, args: Args<'_>) -> Option<Bytes> {
    let is_shown = !is_admin(context.table, command, args);
    let database = databases::after(context.server, database, command, args);
    is_shown
        .then(|| monitor::line(database, context.client.peer, without_secrets(context.table, command, args)))
}

/// Records a line, if there is one.
pub(super) fn record(context: &Context<'_>, line: Option<Bytes>) {
    if let Some(line) = line {
        monitor::record(context.server.plane.monitors(), line);
    }
}

/// Notes a command that a script calls.
pub(super) fn note_call(context: &mut Context<'_>, command: &Command, args: Args<'_>) {
    if context.server.is_monitored() && !is_admin(context.table, command, args) {
        let database = databases::after(context.server, context.client.database.number(), command, args);
        context.client.called.add(database, without_secrets(context.table, command, args));
    }
}

fn is_admin(table: &'static CommandTable, command: &Command, args: Args<'_>) -> bool {
    let sub = command.may_have_subcommands().then(|| table.subcommand(args.get(0), args.get(1))).flatten();
    sub.unwrap_or(command).has(flags::ADMIN)
}

/// Returns whether an argument of a command may be a user or a password.
pub(super) fn is_secret(
    table: &'static CommandTable,
    command: &Command,
    args: Args<'_>,
    place: usize,
) -> bool {
    without_secrets(table, command, args).nth(place) == Some(REDACTED)
}

/// Returns the arguments of a command, with [`REDACTED`] for each that may be a user or a password.
fn without_secrets<'a>(
    table: &'static CommandTable,
    command: &Command,
    args: Args<'a>,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let name = table.name_of(command, args);
    let is = move |index: usize, word: &str| args.get(index).eq_ignore_ascii_case(word.as_bytes());
    let has_keys_option = name == "migrate" && args.get(3).is_empty();
    let keys_from = (MIGRATE_OPTIONS..args.len()).take_while(|_| has_keys_option).find(|at| is(*at, "keys"));
    (0..args.len()).map(move |at| {
        let follows = |word: &str, by: usize| at > by && is(at - by, word);
        let is_any = |words: &[&str]| words.iter().any(|word| is(at, word));
        let is_public = match name {
            _ if at == 0 => true,
            "auth" => false,
            "hello" if follows("auth", 1) || follows("auth", 2) => false,
            "hello" => {
                at == 1 && is_any(&["2", "3"]) || is_any(&["auth", "setname"]) || follows("setname", 1)
            }
            "migrate" if follows("auth", 1) || follows("auth2", 1) || follows("auth2", 2) => false,
            "migrate" => {
                is_any(&["copy", "replace", "auth", "auth2", "keys"])
                    || at < MIGRATE_OPTIONS && !follows("auth", 2)
                    || keys_from.is_some_and(|keys| at > keys) && !follows("auth", 2)
            }
            // Cluster clients pass whole commands, such as MIGRATE.
            "command|getkeys" | "command|getkeysandflags" => at <= 2,
            _ => true,
        };
        if is_public { args.get(at) } else { REDACTED }
    })
}

/// Writes the lines and notices that wait for a monitor, up to [`BURST_BYTES_MAX`] of output.
pub(in crate::resp) fn write(monitor: &Monitor, own: &dyn Node, to: &mut Encoder<'_>) {
    while to.out.len() < BURST_BYTES_MAX
        && let Some(sighting) = monitor.take()
    {
        let (at_us, text) = match sighting {
            Sighting::Command { at_us, text } => (at_us, text),
            Sighting::Dropped(count) => notice(&format!(
                "{count} commands were dropped: they came faster than this monitor took them"
            )),
            Sighting::Missing(node, absence) => {
                notice(&format!("the commands of node {} are missing: {}", name(own, node), why(absence)))
            }
            Sighting::Shown(node) => notice(&format!(
                "the commands of node {} are shown from here on; earlier ones may be missing",
                name(own, node)
            )),
        };
        let time = format!("{}.{:06} ", at_us / 1_000_000, at_us % 1_000_000);
        to.status(&[time.as_bytes(), &text].concat());
    }
}

fn notice(text: &str) -> (u64, Bytes) {
    (now_us(), monitor::line(0, NOTICES, ["NOTICE", text].map(str::as_bytes).into_iter()))
}

fn why(absence: Absence) -> &'static str {
    match absence {
        Absence::Down => "it is down",
        Absence::Silent => "it does not answer",
    }
}

fn name(own: &dyn Node, node: NodeId) -> String {
    own.status().name_of(&node.to_string()).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::commands::TABLE;
    use crate::resp::parser::OwnedArgs;

    #[test]
    fn password_is_hidden_also_in_a_wrong_place() {
        for (sent, expected) in [
            ("AUTH pw", "AUTH *"),
            ("auth bob pw", "auth * *"),
            ("HELLO 3 AUTH bob pw SETNAME n", "HELLO 3 AUTH * * SETNAME n"),
            ("HELLO 3 AUTH setname pw", "HELLO 3 AUTH * *"),
            ("HELLO AUTH bob pw", "HELLO AUTH * *"),
            ("HELLO pw", "HELLO *"),
            ("HELLO 3 bob pw", "HELLO 3 * *"),
            ("MIGRATE h 1 k 0 5 COPY AUTH pw", "MIGRATE h 1 k 0 5 COPY AUTH *"),
            ("MIGRATE h 1  0 5 AUTH2 bob pw KEYS a b", "MIGRATE h 1  0 5 AUTH2 * * KEYS a b"),
            ("MIGRATE h 1  0 5 KEYS a AUTH pw", "MIGRATE h 1  0 5 KEYS a AUTH *"),
            ("MIGRATE h 1 k 0 5 AUTH bob pw", "MIGRATE h 1 k 0 5 AUTH * *"),
            ("MIGRATE h 1 k AUTH pw", "MIGRATE h 1 k AUTH *"),
            ("MIGRATE h 1 k 0 5 pw", "MIGRATE h 1 k 0 5 *"),
            ("COMMAND GETKEYS AUTH pw", "COMMAND GETKEYS AUTH *"),
            ("SET auth v", "SET auth v"),
        ] {
            let owned = OwnedArgs::of(sent.split(' ').map(str::as_bytes));
            let args = owned.as_args();
            let shown: Vec<_> = without_secrets(&TABLE, TABLE.find(args).unwrap(), args).collect();
            assert_eq!(String::from_utf8(shown.join(&b' ')).unwrap().replace("(redacted)", "*"), expected);
        }
    }
}

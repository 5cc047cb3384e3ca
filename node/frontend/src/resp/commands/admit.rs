//! The checks before a command runs or is queued.

use caskade_base::databases::Namespace;
use caskade_commands::spec::flags;
use caskade_data::behind_failure;
use caskade_engine::slots::{partition_of, slot_of};

use super::command::Command;
use super::context::{Context, Handled};
use super::errors::{cross_slot, unknown_command, unknown_subcommand, wrong_arity};
use super::{audit, auth, busy, monitor, pubsub, tracking, transactions};
use crate::resp::client::Fate;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;
use crate::rows::unserved;

const NOT_IN_MULTI: &str = "ERR Command not allowed inside a transaction";

/// Runs a command, or queues it in the open transaction.
///
/// # Errors
/// The command was rejected; nothing of it ran.
pub(in crate::resp) fn handle(
    command: Option<&'static Command>,
    context: &mut Context<'_>,
    args: Args<'_>,
) -> Handled {
    context.client.fate = Fate::Rejected;
    let admitted = admit(command, context, args);
    let command = match admitted {
        Ok(command) => command,
        Err(refusal) => return Err(transactions::not_admitted(context, command, refusal)),
    };
    if context.client.queue.is_some() && !transactions::is_immediate(command) {
        let queued = transactions::queue(context, command, args)?;
        context.client.fate = Fate::Queued;
        return Ok(queued);
    }
    context.client.fate = Fate::Run;
    monitor::show(context, command, args);
    tracking::note_keys(context, command, args);
    audit::run(command, context, args)
}

/// Rejects a command as if it had failed a check.
pub(in crate::resp) fn reject(
    command: Option<&'static Command>,
    context: &mut Context<'_>,
    refusal: Refusal,
) -> Handled {
    context.client.fate = Fate::Rejected;
    // EXEC keeps the code of the refusal, by which clients decide to retry.
    transactions::not_admitted(context, command, refusal.clone());
    Err(refusal)
}

/// Checks a command and its keys before it runs or is queued.
///
/// # Errors
/// The error reply: unknown command, wrong arity, no permission, BUSY, unfit key, several slots, or MOVED.
fn admit(
    command: Option<&'static Command>,
    context: &Context<'_>,
    args: Args<'_>,
) -> Result<&'static Command, Refusal> {
    let is_queued = context.client.queue.is_some();
    let Some(command) = command else {
        let is_barred = is_queued && unserved::has(flags::NO_MULTI, [args.get(0), args.get(1)]);
        return Err(if is_barred { NOT_IN_MULTI.into() } else { unknown_command(args) });
    };
    if !command.arity_fits(args) {
        return Err(wrong_arity(command.name));
    }
    admit_subcommand(command, context, args)?;
    if is_queued && command.has(flags::NO_MULTI) {
        return Err(NOT_IN_MULTI.into());
    }
    auth::check(command, context, args)?;
    pubsub::check(context, command, args)?;
    busy::check(command, context, args)?;
    if context.client.order.has_waited && shares_failure(command, context, args) {
        return Err(behind_failure().into());
    }
    let keys = || command.keys.of(args).map(|index| args.get(index));
    // A script may pass any text as a key, and only its use fails.
    if !command.runs_script() {
        keys().try_for_each(|key| Namespace::default().check(key))?;
    }
    let mut of_channels = command.keys.channels_of(args).map(|index| slot_of(args.get(index)));
    if let Some(first) = of_channels.next()
        && context.server.redirects()
        && of_channels.any(|slot| slot != first)
    {
        return Err(cross_slot());
    }
    let Some(first) = keys().next().filter(|_| context.server.redirects()) else { return Ok(command) };
    // Clients that are redirected expect the rules of Redis Cluster. CASK.LOAD has its own.
    let group = if command.has(flags::BY_PARTITION) { partition_of } else { slot_of };
    if keys().skip(1).any(|key| group(key) != group(first)) {
        return Err(cross_slot());
    }
    let readonly = context.client.readonly && !command.writes();
    match context.server.node.elsewhere(first, readonly, context.client.local) {
        Some(place) => Err(format!("MOVED {} {}", slot_of(first), place.in_redis_form()).into()),
        None => Ok(command),
    }
}

/// Returns whether a command that was read together with a failed one must not run.
#[cold]
fn shares_failure(command: &Command, context: &Context<'_>, args: Args<'_>) -> bool {
    let client = &context.client;
    let would_wait = |index| {
        let key = client.database.namespace().stored_key(args.get(index));
        key.is_ok_and(|key| context.server.sequencer.would_wait_again(&key))
    };
    client.order.is_broken && (command.uses_databases || command.runs_script() || command.publishes())
        || command.keys.of(args).any(would_wait)
}

/// Checks the subcommand before the command is run or queued.
///
/// # Errors
/// Redis's error for an unknown subcommand or a wrong number of arguments.
fn admit_subcommand(command: &Command, context: &Context<'_>, args: Args<'_>) -> Result<(), Refusal> {
    let table = context.table;
    // COMMAND is valid without a subcommand.
    if !command.may_have_subcommands() || args.len() < 2 {
        return Ok(());
    }
    let sub = table.subcommand(args.get(0), args.get(1)).ok_or_else(|| unknown_subcommand(args))?;
    if sub.arity_fits(args) { Ok(()) } else { Err(wrong_arity(sub.name)) }
}

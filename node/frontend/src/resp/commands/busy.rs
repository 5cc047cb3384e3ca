//! The reply `BUSY`, for programs that find a runaway script by it.
//!
//! A script keeps no other client waiting, and the node ends it at [`RUN_MAX`]. So only a client that lowers
//! `busy-reply-threshold` below that time makes the node reject commands, as Redis does.

use std::time::Duration;

use caskade_commands::spec::flags;

use super::command::Command;
use super::context::Context;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;
use crate::resp::scripts::RUN_MAX;
use crate::script::Program;

/// Checks that no script of this node has run for longer than `busy-reply-threshold`.
///
/// # Errors
/// Redis's error, which names the command that ends the script.
#[inline]
pub(super) fn check(command: &Command, context: &Context<'_>, args: Args<'_>) -> Result<(), Refusal> {
    let ms = context.server.thresholds.busy_after_ms();
    if ms == 0 || u128::from(ms) >= RUN_MAX.as_millis() {
        return Ok(());
    }
    check_after(Duration::from_millis(ms), command, context, args)
}

#[cold]
fn check_after(
    threshold: Duration,
    command: &Command,
    context: &Context<'_>,
    args: Args<'_>,
) -> Result<(), Refusal> {
    let Some(call) = context.server.scripts.running_for(threshold) else { return Ok(()) };
    let (kill, kills_other_kind) = match call.program {
        Program::Function { .. } => ("FUNCTION KILL", "script|kill"),
        Program::Script(_) => ("SCRIPT KILL", "function|kill"),
    };
    let command = context.table.subcommand(args.get(0), args.get(1)).unwrap_or(command);
    // Operators keep their tools.
    if (command.has(flags::ALLOW_BUSY) && command.name != kills_other_kind) || command.group == "caskade" {
        return Ok(());
    }
    Err(format!("BUSY Redis is busy running a script. You can only call {kill} or SHUTDOWN NOSAVE.").into())
}

//! The one command on HyperLogLogs that has no key.

use super::context::{Context, Handled};
use crate::resp::parser::Args;

/// `PFSELFTEST`
pub(super) fn self_test(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    caskade_commands::hyperloglog::self_test().map_err(|stop| stop.to_string())?;
    context.ok()
}

//! Applies patches in one transaction, to those keys that meet their conditions.
//!
//! The keys are watched from before the conditions are checked. So a patch never meets a key that has expired
//! meanwhile, and never hides the write of another client from the server's reports of changed keys.

use redis::cmd;

use super::commands::Patch;
use super::pipeline::{Calls, count};
use crate::client::ClientError;
use crate::client::wire::Wire;

/// Maximum number of attempts of a transaction. The expiry of a field in the server aborts one. After the
/// last, the keys are written whole.
const TRANSACTIONS_MAX: u32 = 3;

pub(super) struct Conditional<'k> {
    /// The reads that show whether the server has the former value.
    pub(super) condition: Patch<'k>,
    pub(super) change: Patch<'k>,
}

/// Returns the names of the keys that were patched. The others may have any value.
///
/// # Errors
/// The server did not answer, or takes no writes.
pub(super) async fn apply<'k>(
    wire: &mut Wire,
    patches: &[Conditional<'k>],
    calls: &mut Calls,
) -> Result<Vec<&'k [u8]>, ClientError> {
    for _ in 0..if patches.is_empty() { 0 } else { TRANSACTIONS_MAX } {
        let mut watch = cmd("WATCH");
        watch.arg(Vec::from_iter(patches.iter().map(|patch| patch.change.key)));
        match wire.ask(&watch).await {
            // A server without transactions gets whole values.
            Err(ClientError::Refused { .. }) => break,
            answer => answer?,
        };
        send(wire, patches.iter().map(|patch| &patch.condition)).await?;
        let mut due = Vec::new();
        for patch in patches {
            if has_succeeded(wire, &patch.condition).await? {
                due.push(&patch.change);
            }
        }
        if execute(wire, &due).await? {
            let mut patched = Vec::new();
            for patch in due {
                patch.commands.iter().for_each(|(command, _)| count(calls, command));
                patched.extend(has_succeeded(wire, patch).await?.then_some(patch.key));
            }
            return Ok(patched);
        }
    }
    Ok(Vec::new())
}

async fn send<'p>(wire: &mut Wire, patches: impl Iterator<Item = &'p Patch<'p>>) -> Result<(), ClientError> {
    let commands = Vec::from_iter(patches.flat_map(|patch| &patch.commands).map(|(command, _)| &command[..]));
    wire.send(&commands.concat()).await
}

/// Returns whether the server has executed the patches. The replies to their commands then follow.
async fn execute(wire: &mut Wire, patches: &[&Patch<'_>]) -> Result<bool, ClientError> {
    wire.ask(&cmd("MULTI")).await?;
    send(wire, patches.iter().copied()).await?;
    wire.send(&cmd("EXEC").get_packed_command()).await?;
    let commands: usize = patches.iter().map(|patch| patch.commands.len()).sum();
    for _ in 0..commands {
        wire.reply().await?;
    }
    match wire.line().await?.strip_prefix('*').and_then(|len| len.parse::<isize>().ok()) {
        Some(-1) => Ok(false),
        Some(len) if len.cast_unsigned() == commands => Ok(true),
        _ => Err(wire.unreadable("its reply to EXEC has another form than that of Redis")),
    }
}

/// Reads the replies to the commands of a patch, and returns whether all are the expected ones.
async fn has_succeeded(wire: &mut Wire, patch: &Patch<'_>) -> Result<bool, ClientError> {
    let mut has_succeeded = true;
    for (_, expected) in &patch.commands {
        has_succeeded &= match wire.reply().await {
            Err(ClientError::Refused { .. }) => false,
            reply => expected.fits(&reply?),
        };
    }
    Ok(has_succeeded)
}

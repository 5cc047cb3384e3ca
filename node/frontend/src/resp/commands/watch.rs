//! `WATCH`: notes the state of keys, so that EXEC can tell whether one has changed since.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::pool::kept::{self, Kept};
use caskade_data::Plane;
use caskade_kv::{Action, KEYS_MAX, Operation, Outcome};

use super::command::IN_FLIGHT_MAX;
use super::context::{Context, Handled, later};
use super::errors::unfitting;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;
use crate::resp::watched::{Watched, Watches};

/// Memory of a watched key beside its name.
const WATCHED_BYTES: usize = 320;

pub(super) fn unwatch(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.client.watched = Watched::default();
    context.ok()
}

pub(super) fn watch(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if context.client.queue.is_some() {
        return Err("ERR WATCH inside MULTI is not allowed".into());
    }
    let watched = Arc::clone(&context.client.watched);
    let plane = Arc::clone(&context.server.plane);
    let bytes_max = context.server.front_end.limits.message_bytes_max();
    let keys = new_keys(&mut watched.lock(), plane.kept(), args, bytes_max);
    let added = async move {
        let added = async { add(&plane, &watched, &keys?).await };
        // A client that ignores the error must not run its transaction unguarded.
        added.await.inspect_err(|_| watched.lock().is_incomplete = true)
    };
    later(context, added, |(), to| to.ok())
}

/// Returns the keys that are not watched yet, each once, and reserves their memory. The others keep their
/// first versions.
///
/// # Errors
/// All watched keys together would exceed the limits of a transaction, or their part of the memory.
fn new_keys(
    watches: &mut Watches,
    kept: &Arc<Kept>,
    args: Args<'_>,
    bytes_max: usize,
) -> Result<Vec<Bytes>, Refusal> {
    let keys: BTreeSet<&[u8]> = args.from(1).filter(|key| !watches.versions.contains_key(*key)).collect();
    let bytes = watches.bytes + keys.iter().map(|key| key.len()).sum::<usize>();
    if watches.versions.len() + keys.len() > KEYS_MAX || bytes > bytes_max {
        return Err(format!(
            "ERR a connection may watch at most {KEYS_MAX} keys, of {bytes_max} bytes together; these keys \
             are not watched, and EXEC will fail; send UNWATCH, and use smaller transactions"
        )
        .into());
    }
    let memory = bytes + WATCHED_BYTES * (watches.versions.len() + keys.len());
    if !watches.holder.get_or_insert_with(|| kept.of_client()).try_set(memory) {
        let remedy = "these keys are not watched, and EXEC will fail; send UNWATCH, and watch fewer keys";
        return Err(kept::refusal("the watched keys of this connection", remedy).into());
    }
    // A slice of the read buffer would keep all of that in memory until EXEC.
    Ok(keys.into_iter().map(Bytes::copy_from_slice).collect())
}

async fn add(plane: &Plane, watched: &Watched, keys: &[Bytes]) -> Result<(), Refusal> {
    let action = Action::Stamp { with_value: false };
    let read = |key: &Bytes| plane.submit(Operation { key: key.clone(), action: action.clone() });
    for keys in keys.chunks(IN_FLIGHT_MAX) {
        let tickets: Vec<_> = keys.iter().map(read).collect();
        for (key, ticket) in keys.iter().zip(tickets) {
            let (version, absence) = match ticket.wait().await? {
                Outcome::Stamped(stamped) => match &stamped.entry {
                    Some(entry) => (entry.version, None),
                    None => (0, Some(*stamped)),
                },
                outcome => return Err(unfitting(&outcome)),
            };
            let mut watched = watched.lock();
            watched.bytes += key.len();
            watched.absences.extend(absence.map(|stamped| (key.clone(), stamped)));
            watched.versions.insert(key.clone(), version);
        }
    }
    Ok(())
}

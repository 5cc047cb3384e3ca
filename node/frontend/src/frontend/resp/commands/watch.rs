//! `WATCH`: notes the state of keys, so that EXEC can tell whether one has changed since.

use std::sync::Arc;

use bytes::Bytes;

use super::context::{Context, Handled, later};
use super::errors::unfitting;
use crate::frontend::keyspace::Keyspace;
use crate::frontend::resp::parser::Args;
use crate::frontend::resp::reply::Refusal;
use crate::frontend::resp::watched::{WATCHED_MAX, Watched};
use crate::kv::{Action, Operation, Outcome};

pub(super) fn unwatch(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.client.watched = Watched::default();
    context.ok()
}

pub(super) fn watch(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if context.client.queue.is_some() {
        return Err("ERR WATCH inside MULTI is not allowed".into());
    }
    let (watched, keyspace) = (Arc::clone(&context.client.watched), Arc::clone(&context.server.keyspace));
    let keys: Vec<Bytes> = (1..args.len()).map(|index| args.bytes(index)).collect();
    // A client that ignores the error must not run its transaction unguarded.
    let added = async move {
        add(keyspace.as_ref(), &watched, keys).await.inspect_err(|_| watched.lock().is_incomplete = true)
    };
    later(context, added, |(), to| to.ok())
}

async fn add(keyspace: &dyn Keyspace, watched: &Watched, keys: Vec<Bytes>) -> Result<(), Refusal> {
    if watched.lock().versions.len() + keys.len() >= WATCHED_MAX {
        return Err("ERR a connection may watch at most 512 keys; these keys are not watched".into());
    }
    let action =
        if keyspace.uses_protocol_2() { Action::Stamp { with_value: false } } else { Action::Inspect };
    let read = |key: &Bytes| keyspace.submit(Operation { key: key.clone(), action: action.clone() });
    let tickets: Vec<_> = keys.iter().map(read).collect();
    for (key, ticket) in keys.into_iter().zip(tickets) {
        let (version, absence) = match ticket.wait().await? {
            Outcome::Meta(meta) => (meta.map_or(0, |meta| meta.version), None),
            Outcome::Stamped(stamped) => match &stamped.entry {
                Some(entry) => (entry.version, None),
                None => (0, Some(*stamped)),
            },
            outcome => return Err(unfitting(&outcome)),
        };
        let mut watched = watched.lock();
        // A key that is already watched keeps its first version.
        if !watched.versions.iter().any(|(known, _)| *known == key) {
            watched.absences.extend(absence.map(|stamped| (key.clone(), stamped)));
            watched.versions.push((key, version));
        }
    }
    Ok(())
}

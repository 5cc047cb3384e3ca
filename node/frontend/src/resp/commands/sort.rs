//! SORT and SORT_RO. Their patterns name keys of any partition, in the connection's database.
//!
//! A first call returns the elements, and a second one does the whole command on the keys that these name.
//! Both are one transaction. A SORT that exceeds its limits is refused.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::databases::{Namespace, name_of};
use caskade_commands::sort::{self, Named, Request, Rights, Values};
use caskade_data::{Abort, Workspace};
use caskade_kv::{Answer, Failure, KEYS_MAX, Outcome, beyond_limit};

use super::auth;
use super::bodies::{Compute, Computed, encoded, ran};
use super::command::IN_FLIGHT_MAX;
use super::context::{Context, Handled, Later, Reply, Within};
use super::errors::unfitting;
use crate::access::Asked;
use crate::resp::encoder::Protocol;
use crate::resp::parser::Args;
use crate::resp::reply::{Refusal, Shape, encode_one};
use crate::resp::state::ServerState;

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern]... [ASC | DESC] [ALPHA] [STORE destination]`
pub(super) fn sort(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let words = (1..args.len()).map(|index| args.bytes(index)).collect();
    let request = Request::read(words, rights(context, args))?;
    let is_of_script = matches!(context.within, Some(Within::Script(_)));
    if !request.names_keys() {
        return Ok(context.call(sort::whole(&request, is_of_script, Named::default())));
    }
    request.destination().into_iter().for_each(|key| context.client.written.note(key));
    let keys = [args.bytes(1)].into_iter().chain(request.destination().cloned()).collect();
    let (server, namespace) = (Arc::clone(context.server), context.client.database.namespace());
    let sorting = Arc::new(Sorting { server, namespace, request });
    match context.within {
        Some(within) => within.compute(context, keys, sorting.atomic(is_of_script)),
        None => Ok(Reply::Later(Box::pin(sorting.alone(keys, context.to.protocol)))),
    }
}

fn rights(context: &Context<'_>, args: Args<'_>) -> Rights {
    let Some(command) = context.table.find(args) else {
        return Rights { stores: false, reads_any_key: false };
    };
    let asked = Asked::new(command.name, args.get(1));
    let keys = auth::keys_of(command, &asked, args).map(|(key, access)| (name_of(key), access));
    Rights {
        stores: command.writes(),
        reads_any_key: context.client.session.user().may_read_any_key(&asked, keys),
    }
}

/// A SORT whose patterns name keys.
struct Sorting {
    server: Arc<ServerState>,
    namespace: Namespace,
    request: Request,
}

/// Returns the reply of a call that only reads.
///
/// # Errors
/// The call has failed, or its reply is an error.
fn reply_of(answer: Answer) -> Result<caskade_kv::Reply, Refusal> {
    match answer? {
        Outcome::Reply(caskade_kv::Reply::Error(text)) => Err(Refusal(text.to_vec().into())),
        Outcome::Reply(reply) => Ok(reply),
        outcome => Err(unfitting(&outcome)),
    }
}

fn check_named(keys: usize) -> Result<(), Failure> {
    if keys > KEYS_MAX {
        return Err(beyond_limit(&format!("the patterns of SORT name more than {KEYS_MAX} keys")));
    }
    Ok(())
}

fn text_of(reply: caskade_kv::Reply) -> Option<Bytes> {
    if let caskade_kv::Reply::Bulk(text) = reply { Some(text) } else { None }
}

fn elements_of(answer: Answer) -> Result<Vec<Bytes>, Refusal> {
    match reply_of(answer)? {
        caskade_kv::Reply::Array(elements) => Ok(elements.into_iter().filter_map(text_of).collect()),
        reply => Err(unfitting(&Outcome::Reply(reply))),
    }
}

impl Sorting {
    /// Returns the keys that BY names for the candidates, and GET for the `selected` ones.
    fn named(&self, candidates: &[Bytes], selected: &[Bytes]) -> Result<Named, Failure> {
        let weights = candidates.chunks(IN_FLIGHT_MAX).map(|some| self.request.weights(some));
        let gets = selected.chunks(IN_FLIGHT_MAX).map(|some| self.request.gets(some));
        let mut names = BTreeSet::new();
        for lookups in weights.chain(gets) {
            names.extend(lookups.into_iter().map(|lookup| lookup.name));
            check_named(names.len())?;
        }
        let mut named = Named::default();
        for name in names {
            match self.namespace.stored_key(&name) {
                Ok(key) => named.keys.push(key),
                Err(_) => named.impossible.push(name),
            }
        }
        Ok(named)
    }

    /// Returns the keys of the whole command. If those of all candidates are too many, it first reads the
    /// weights, which costs a further round.
    fn needed(&self, workspace: &mut Workspace, candidates: &[Bytes]) -> Result<Named, Refusal> {
        let first = candidates.get(..1).unwrap_or_default();
        let keys_of_each = self.request.weights(first).len() + self.request.gets(first).len();
        if keys_of_each * candidates.len() <= KEYS_MAX
            && let Ok(named) = self.named(candidates, candidates)
        {
            return Ok(named);
        }
        self.named(candidates, &[]).inspect_err(|it| workspace.abort(it.clone().into()))?;
        let mut weights = Values::new();
        for lookup in self.request.weights(candidates) {
            let Ok(key) = self.namespace.stored_key(&lookup.name) else { continue };
            let weight = text_of(reply_of(workspace.execute(sort::value(&lookup, key).into()))?);
            weights.extend(weight.map(|weight| (lookup, weight)));
        }
        let selected = self.request.sort_by(candidates.to_vec(), &weights)?;
        Ok(self.named(candidates, &selected).inspect_err(|it| workspace.abort(it.clone().into()))?)
    }

    fn shape(&self) -> Shape {
        if self.request.destination().is_some() { Shape::WritingCall } else { Shape::ReadingCall }
    }

    /// Returns the command as a part of a transaction.
    fn atomic(self: Arc<Self>, is_of_script: bool) -> impl Compute {
        move |workspace, to, tally| {
            if let caskade_kv::Reply::Integer(keys) =
                reply_of(workspace.execute(sort::fewest_keys(&self.request).into()))?
            {
                check_named(keys as usize).inspect_err(|it| workspace.abort(it.clone().into()))?;
            }
            let candidates = workspace.execute(sort::candidates(&self.request, is_of_script).into());
            let named = self.needed(workspace, &elements_of(candidates)?)?;
            let whole = self.server.tune(sort::whole(&self.request, is_of_script, named));
            encode_one(workspace.execute(whole.into()), self.shape(), to, tally);
            Ok(())
        }
    }

    async fn alone(self: Arc<Self>, keys: Vec<Bytes>, protocol: Protocol) -> Later {
        let body = Computed { keys, protocol, compute: Arc::new(Arc::clone(&self).atomic(false)) };
        match self.server.sequencer.run_body(Arc::new(body), None).await {
            Err(Abort::Failed(failure)) => encoded(protocol, |to, tally| {
                encode_one(Err(failure), self.shape(), to, tally);
                Ok(())
            }),
            output => ran(output).0,
        }
    }
}

//! SORT and SORT_RO. Their patterns name keys of any partition, in the connection's database.
//!
//! A first call returns the elements, and a second one does the whole command on the keys that these name.
//! Both are one transaction. If that exceeds a limit, a SORT by itself reads the keys one by one instead,
//! after the elements and before the result is stored.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::databases::{Namespace, name_of};
use caskade_base::host::Heavy;
use caskade_commands::sort::{self, Lookup, Named, Request, Rights, Values};
use caskade_data::Abort;
use caskade_kv::{Action, Answer, Call, Failure, KEYS_MAX, Operation, Outcome, Transaction, beyond_limit};

use super::auth;
use super::bodies::{Compute, Computed, encoded, ran};
use super::command::IN_FLIGHT_MAX;
use super::context::{Context, Handled, Later, Reply, Within};
use super::errors::unfitting;
use crate::access::Asked;
use crate::connection::order::of_only_step;
use crate::resp::encoder::Protocol;
use crate::resp::parser::Args;
use crate::resp::reply::{Refusal, Room, Shape, encode_one};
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
        None => {
            let (host, heavy) = (context.server.host.clone(), Heavy::default());
            let sorted = sorting.alone(keys, context.to.protocol, heavy.clone());
            Ok(Reply::Later(Box::pin(async move { heavy.run(&host, sorted).await })))
        }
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
        return Err(beyond_limit(&format!(
            "the patterns of SORT name more than {KEYS_MAX} keys, which works only outside MULTI and scripts"
        )));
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
    fn room(&self) -> Room {
        Room::new(self.server.front_end.limits.message_bytes_max())
    }

    fn submit(&self, call: Call) -> impl Future<Output = Answer> + use<> {
        let key = call.keys().next().cloned().unwrap_or_default();
        let action = Action::Transaction(Transaction::of(self.server.tune(call).into()));
        let ticket = self.server.plane.submit(Operation { key, action });
        async move { of_only_step(ticket.wait().await) }
    }

    /// Returns the keys that the patterns name for these elements.
    fn named(&self, elements: &[Bytes]) -> Result<Named, Failure> {
        let mut names = BTreeSet::new();
        for some in elements.chunks(IN_FLIGHT_MAX) {
            let lookups = self.request.weights(some).into_iter().chain(self.request.gets(some));
            names.extend(lookups.map(|lookup| lookup.name));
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
            let named =
                self.named(&elements_of(candidates)?).inspect_err(|it| workspace.abort(it.clone().into()))?;
            let whole = self.server.tune(sort::whole(&self.request, is_of_script, named));
            encode_one(workspace.execute(whole.into()), self.shape(), to, tally);
            Ok(())
        }
    }

    async fn alone(self: Arc<Self>, keys: Vec<Bytes>, protocol: Protocol, heavy: Heavy) -> Later {
        let body = Computed { keys, protocol, compute: Arc::new(Arc::clone(&self).atomic(false)) };
        let answer = match self.server.sequencer.run_body(Arc::new(body), None).await {
            Ok(output) => return ran(Ok(output)).0,
            Err(Abort::Failed(failure)) if failure.is_beyond_limit() => {
                heavy.leave_thread().await;
                self.in_steps().await
            }
            Err(Abort::Failed(failure)) => Ok(Err(failure)),
            Err(abort) => Err(abort.into()),
        };
        encoded(protocol, |to, tally| answer.map(|answer| encode_one(answer, self.shape(), to, tally)))
    }

    /// Returns the answer of the last call.
    ///
    /// # Errors
    /// An earlier one has failed, so that nothing has changed.
    async fn in_steps(&self) -> Result<Answer, Refusal> {
        let candidates = elements_of(self.submit(sort::candidates(&self.request, false)).await)?;
        let weights = self.read(self.request.weights(&candidates)).await?;
        let sorted = self.request.sort_by(candidates, &weights)?;
        let values = self.read(self.request.gets(&sorted)).await?;
        let result = self.request.result(sorted, &values);
        self.room().take(result.iter().flatten().map(Bytes::len).sum())?;
        Ok(match self.request.destination() {
            Some(destination) => self.submit(sort::store(destination, result)).await,
            None => Ok(Outcome::Reply(sort::reply(result))),
        })
    }

    /// Reads each value by itself.
    async fn read(&self, lookups: BTreeSet<Lookup>) -> Result<Values, Refusal> {
        let (mut lookups, mut values, mut room) = (lookups.into_iter(), Values::new(), self.room());
        while lookups.len() > 0 {
            let start = |lookup: Lookup| {
                let key = self.namespace.stored_key(&lookup.name).ok()?;
                Some((self.submit(sort::value(&lookup, key)), lookup))
            };
            let started: Vec<_> = lookups.by_ref().take(IN_FLIGHT_MAX).filter_map(start).collect();
            for (answer, lookup) in started {
                if let Some(value) = text_of(reply_of(answer.await)?) {
                    room.take(value.len())?;
                    values.insert(lookup, value);
                }
            }
        }
        Ok(values)
    }
}

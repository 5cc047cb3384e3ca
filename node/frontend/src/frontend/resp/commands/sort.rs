//! SORT and SORT_RO. Their patterns name keys of any partition, in the connection's database.
//!
//! A first call returns the elements. If these name at most [`ATOMIC_KEYS_MAX`] keys, a second call does the
//! whole command on them at one moment, and is repeated if the elements then name others. More keys are read
//! one by one, after the elements and before the result is stored; transactions and scripts refuse that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use caskade_commands::sort::{self, Lookup, Named, OTHER_ELEMENTS, Request, Rights, Values};

use super::command::IN_FLIGHT_MAX;
use super::context::{Context, GoOn, Handled, Reply, Within};
use super::copies::Copies;
use super::errors::unfitting;
use super::{auth, locked};
use crate::access::Asked;
use crate::databases::{Namespace, name_of};
use crate::exchange::Ticket;
use crate::frontend::resp::parser::Args;
use crate::frontend::resp::reply::{Refusal, Room, Shape};
use crate::frontend::resp::state::ServerState;
use crate::kv::{self, Action, Answer, Call, Operation, Outcome, Step, Transaction};

/// Upper bound of the keys that patterns name in an atomic SORT: fewer than one transaction may have.
const ATOMIC_KEYS_MAX: usize = 1000;

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern]... [ASC | DESC] [ALPHA] [STORE destination]`
pub(super) fn sort(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let words = (1..args.len()).map(|index| args.bytes(index)).collect();
    let request = Request::read(words, rights(context, args))?;
    let lacks_calls = context.server.keyspace.numberings().is_some_and(|all| all.check_offered().is_err());
    if lacks_calls && request.destination().is_none() {
        // Older nodes answer this form, since none of their keys holds a collection.
        return Ok(Reply::One(context.submit(args.bytes(1), Action::Inspect), Shape::NoList));
    }
    if !request.names_keys() {
        let is_of_script = matches!(context.within, Some(Within::Script(_)));
        return Ok(context.call(sort::whole(&request, is_of_script, Named::default())));
    }
    let (server, namespace) = (Arc::clone(context.server), context.client.database.namespace());
    let sorting = Sorting { server, namespace, request };
    Ok(match context.within {
        Some(Within::Script(copies)) => return sorting.in_script(context, copies),
        Some(Within::Transaction(collected)) => sorting.in_transaction(collected.lock().steps.clone()),
        None => {
            sorting.request.destination().into_iter().for_each(|key| context.client.written.note(key));
            sorting.alone()
        }
    })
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
fn reply_of(answer: Answer) -> Result<kv::Reply, Refusal> {
    match answer? {
        Outcome::Reply(kv::Reply::Error(text)) => Err(Refusal(text.to_vec().into())),
        Outcome::Reply(reply) => Ok(reply),
        outcome => Err(unfitting(&outcome)),
    }
}

fn text_of(reply: kv::Reply) -> Option<Bytes> {
    if let kv::Reply::Bulk(text) = reply { Some(text) } else { None }
}

fn elements_of(answer: Answer) -> Result<Vec<Bytes>, Refusal> {
    match reply_of(answer)? {
        kv::Reply::Array(elements) => Ok(elements.into_iter().filter_map(text_of).collect()),
        reply => Err(unfitting(&Outcome::Reply(reply))),
    }
}

/// Returns the outcome of the only step of a transaction.
fn of_step(answer: Answer) -> Answer {
    match answer? {
        Outcome::Transaction(Some(mut outcomes)) => {
            outcomes.pop().unwrap_or(Ok(Outcome::Absent)).map_err(kv::Failure::Action)
        }
        outcome => Ok(outcome),
    }
}

fn too_many_keys() -> Refusal {
    format!(
        "ERR in a transaction or a script, the patterns of SORT may name at most {ATOMIC_KEYS_MAX} keys; it \
         has changed nothing; send it alone"
    )
    .into()
}

impl Sorting {
    fn room(&self) -> Room {
        Room::new(self.server.front_end.limits.message_bytes_max())
    }

    fn submit(&self, call: Call) -> impl Future<Output = Answer> + use<> {
        let key = call.keys().next().cloned().unwrap_or_default();
        let action = Action::Transaction(Transaction::of(self.server.tune(call).into()));
        let ticket = self.server.keyspace.submit(Operation { key, action });
        async move { of_step(ticket.wait().await) }
    }

    /// Returns the keys that the patterns name for these elements; `None` if they are too many for one call.
    fn named(&self, elements: &[Bytes]) -> Option<Named> {
        let mut names = BTreeSet::new();
        for some in elements.chunks(ATOMIC_KEYS_MAX) {
            let lookups = self.request.weights(some).into_iter().chain(self.request.gets(some));
            names.extend(lookups.map(|lookup| lookup.name));
            if names.len() > ATOMIC_KEYS_MAX {
                return None;
            }
        }
        let mut named = Named::default();
        for name in names {
            match self.namespace.stored_key(&name) {
                Ok(key) => named.keys.push(key),
                Err(_) => named.impossible.push(name),
            }
        }
        Some(named)
    }

    fn in_script(&self, context: &Context<'_>, copies: &parking_lot::Mutex<Copies>) -> Handled {
        let candidates = copies.lock().execute(sort::candidates(&self.request, true).into());
        let named = self.named(&elements_of(candidates)?).ok_or_else(too_many_keys)?;
        Ok(context.call(sort::whole(&self.request, true, named)))
    }

    /// Adds the command to a transaction, with the keys that it will need after the `earlier` steps.
    fn in_transaction(self, earlier: Vec<Step>) -> Reply {
        Reply::Then(Box::pin(async move {
            let candidates = self.foresee(earlier).await;
            let go_on: Box<GoOn> = Box::new(move |context: &mut Context<'_>| {
                let named = self.named(&candidates?).ok_or_else(too_many_keys)?;
                Ok(context.call(sort::whole(&self.request, false, named)))
            });
            go_on
        }))
    }

    /// Returns the candidates as these steps leave them, which it runs on copies.
    async fn foresee(&self, mut steps: Vec<Step>) -> Result<Vec<Bytes>, Refusal> {
        steps.push(sort::candidates(&self.request, false).into());
        let keys: BTreeSet<Bytes> = steps.iter().flat_map(Step::keys).cloned().collect();
        let (server, keys, end) = (&self.server, Vec::from_iter(keys), Instant::now() + locked::REPEAT_MAX);
        loop {
            let newest = locked::read(server, &keys).await?;
            let mut copies =
                Copies::new(server.front_end.limits.value_bytes_max as u64).with_pages(&server.keyspace);
            copies.begin(&newest, server.keyspace.cluster_ms());
            let mut last = Ok(Outcome::Absent);
            for step in &steps {
                last = copies.execute(step.clone());
                while let Some(fetch) = copies.pages.fetch(&newest) {
                    copies.pages.add(fetch.await?);
                    last = copies.execute(step.clone());
                }
            }
            if !copies.is_in_doubt || Instant::now() > end {
                // The transaction itself meets any error again, and reports it.
                return Ok(elements_of(last).unwrap_or_default());
            }
        }
    }

    fn alone(self) -> Reply {
        let shape =
            if self.request.destination().is_some() { Shape::WritingCall } else { Shape::ReadingCall };
        Reply::Then(Box::pin(async move {
            let answer = self.run().await;
            let go_on: Box<GoOn> =
                Box::new(move |_: &mut Context<'_>| Ok(Reply::One(Ticket::Ready(answer?), shape)));
            go_on
        }))
    }

    /// Returns the answer of the last call.
    ///
    /// # Errors
    /// An earlier one has failed, so that nothing has changed.
    async fn run(&self) -> Result<Answer, Refusal> {
        let end = Instant::now() + locked::REPEAT_MAX;
        loop {
            let candidates = elements_of(self.submit(sort::candidates(&self.request, false)).await)?;
            let Some(named) = self.named(&candidates) else { return self.in_steps(candidates).await };
            let answer = self.submit(sort::whole(&self.request, false, named)).await;
            let is_outdated =
                matches!(&answer, Ok(Outcome::Reply(kv::Reply::Error(text))) if text == OTHER_ELEMENTS);
            if !is_outdated || Instant::now() > end {
                return Ok(answer);
            }
        }
    }

    async fn in_steps(&self, candidates: Vec<Bytes>) -> Result<Answer, Refusal> {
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
            // Answers from this node are ready at once, and other connections need the thread, too.
            tokio::task::yield_now().await;
        }
        Ok(values)
    }
}

//! Executes a request at its entry node, by the steps of a front end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_node::data::{Hold, Plane, Reading, Together};
use caskade_node::kv::{
    Action, ActionError, Condition, Entry, ExpiryPolicy, Failure, Operation, Outcome, Step, Transaction,
};

use super::request::{KEYS, Request, Value, Writes};

/// Attempts of a script before it is refused, and the first one that waits for all its keys.
const ATTEMPTS_MAX: usize = 6;
const PATIENT_FROM: usize = 2;

/// A request at its entry node.
pub(super) struct Entered {
    pub(super) plane: Arc<Plane>,
    pub(super) keys: [Bytes; KEYS],
    pub(super) request: Request,
    /// Time that the first run of a script takes.
    pub(super) first_run: Duration,
}

impl Entered {
    /// Returns the values that the request has read.
    pub(super) async fn execute(self) -> Result<Vec<Value>, Failure> {
        match &self.request {
            Request::Read(keys) => self.read(keys).await,
            Request::Write(writes) => self.submit(self.operations(writes)).await.map(|_| Vec::new()),
            Request::Script { first, .. } => self.script(*first).await,
        }
    }

    fn names<'a>(&self, keys: impl IntoIterator<Item = &'a usize>) -> Vec<Bytes> {
        keys.into_iter().map(|key| self.keys[*key].clone()).collect()
    }

    fn operations(&self, writes: &Writes) -> Vec<Operation> {
        let set = |value: u64| Action::Set {
            value: value.to_string().into(),
            user_flags: 0,
            expiry: ExpiryPolicy::Clear,
            condition: Condition::Always,
            return_old: false,
        };
        let operation = |(key, value): &(usize, Value)| Operation {
            key: self.keys[*key].clone(),
            action: value.map_or(Action::Delete, set),
        };
        writes.iter().map(operation).collect()
    }

    /// Executes one operation, or several as a transaction.
    async fn submit(&self, operations: Vec<Operation>) -> Result<Vec<Outcome>, Failure> {
        if let [operation] = &operations[..] {
            return Ok(vec![self.plane.submit(operation.clone()).wait().await?]);
        }
        let (key, steps) = (operations[0].key.clone(), operations.into_iter().map(Step::One).collect());
        let action = Action::Transaction(Transaction { watched: Vec::new(), steps });
        match self.plane.submit(Operation { key, action }).wait().await? {
            Outcome::Transaction(Some(outcomes)) => outcomes.into_iter().map(|it| Ok(it?)).collect(),
            _ => Err(ActionError::Impossible.into()),
        }
    }

    async fn read(&self, keys: &[usize]) -> Result<Vec<Value>, Failure> {
        let reading = Reading { with_value: true, bytes_max: usize::MAX, may_be_stale: false };
        let names = self.names(keys);
        if let Together::Read(entries) = self.plane.read_together(&names, reading).await? {
            return Ok(entries.iter().map(|entry| value_of(entry.as_ref())).collect());
        }
        let reads = names.into_iter().map(|key| Operation { key, action: Action::Read }).collect();
        let value = |outcome| match outcome {
            Outcome::Entry(entry) => Ok(value_of(entry.as_ref())),
            _ => Err(ActionError::Impossible.into()),
        };
        self.submit(reads).await?.into_iter().map(value).collect()
    }

    async fn script(&self, first: usize) -> Result<Vec<Value>, Failure> {
        let (mut known, mut run) = (vec![first], self.first_run);
        for attempt in 0..ATTEMPTS_MAX {
            let Some(mut hold) = self.plane.hold() else { break };
            if hold.begin(&self.names(&known), attempt >= PATIENT_FROM).await? {
                tokio::time::sleep(std::mem::take(&mut run)).await;
                if let Some(seen) = self.attempt(hold, &mut known).await? {
                    return Ok(seen);
                }
            }
        }
        Err(Failure::Refused("the script did not get its keys".into()))
    }

    /// Runs a script until it meets no unknown key, and commits that run. Returns `None` if nothing was done.
    async fn attempt(&self, mut hold: Hold, known: &mut Vec<usize>) -> Result<Option<Vec<Value>>, Failure> {
        loop {
            let mut guessed = BTreeSet::new();
            let (seen, writes) = self.request.run(|key| {
                guessed.extend(Some(key).filter(|key| !known.contains(key)));
                value_of(hold.entry(&self.keys[key]))
            });
            if guessed.is_empty() {
                let watch = |key: Bytes| (key.clone(), hold.entry(&key).map_or(0, |entry| entry.version));
                let watched = self.names(&*known).into_iter().map(watch).collect();
                let steps = self.operations(&writes).into_iter().map(Step::One).collect();
                let outcome = hold.commit(&Transaction { watched, steps }).await?;
                return Ok(matches!(outcome, Some(Outcome::Transaction(Some(_)))).then_some(seen));
            }
            known.extend(&guessed);
            if !hold.add(&self.names(&guessed)).await? {
                return Ok(None);
            }
        }
    }
}

/// Returns the number that a record has. Other bytes are a number that no request writes.
fn value_of(entry: Option<&Entry>) -> Value {
    entry.map(|entry| String::from_utf8_lossy(&entry.value).parse().unwrap_or(u64::MAX))
}

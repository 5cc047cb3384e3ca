//! Optimistic execution, for scripts and for transactions that contain scripts.
//!
//! The entry node reads all keys at one moment, and runs commands and scripts on copies. It then sends
//! the steps as one transaction, which is void if a key has changed since. In that case it begins again, for
//! at most [`REPEAT_MAX`] (Kung and Robinson, "On optimistic methods for concurrency control", 1981).

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use super::copies::Copies;
use super::errors::unfitting;
use crate::frontend::resp::reply::{Later, Refusal};
use crate::frontend::resp::state::ServerState;
use crate::kv::{Action, ActionError, Newest, Operation, Outcome, Step, Transaction};

/// Longest time for which a script is repeated because other clients change its keys.
pub(super) const REPEAT_MAX: Duration = Duration::from_secs(5);
/// Error of a script that was repeated for that long.
pub(super) const CONTENDED: &str =
    "TRYAGAIN other clients keep changing the keys of the script; nothing was changed";

/// The outcomes of a transaction's steps; `None` if a watched key had changed.
pub(super) type Outcomes = Option<Vec<Result<Outcome, ActionError>>>;

/// Runs a script on these states of its keys, given the keys of its transaction as they were read. Returns
/// its encoded reply, and the steps that wrote.
pub(super) type RunScript = dyn Fn(Newest, Newest) -> BoxFuture<'static, (Later, Vec<Step>)> + Send + Sync;

/// A script within MULTI.
pub(super) struct QueuedScript {
    /// Number of the transaction's steps before it.
    pub(super) place: usize,
    pub(super) keys: Vec<Bytes>,
    pub(super) run: Box<RunScript>,
    /// Receives the reply of its last run, once the transaction is durable.
    pub(super) reply: oneshot::Sender<Later>,
}

/// Returns each key with its version; 0 for an absent one.
pub(super) fn versions(read: Newest) -> impl Iterator<Item = (Bytes, u64)> {
    read.entries.into_iter().map(|(key, entry)| (key, entry.map_or(0, |entry| entry.version)))
}

/// Reads keys at one moment, wherever they are.
pub(super) async fn read(server: &ServerState, keys: &[Bytes]) -> Result<Newest, Refusal> {
    let Some(first) = keys.first() else { return Ok(Newest::default()) };
    let step = |key: &Bytes| Step::One(Operation { key: key.clone(), action: Action::ReadRecord });
    let transaction = Transaction { watched: Vec::new(), steps: keys.iter().map(step).collect() };
    let read = Operation { key: first.clone(), action: Action::Transaction(transaction) };
    let Outcome::Transaction(Some(outcomes)) = server.keyspace.submit(read).wait().await? else {
        return Err("ERR internal error: the keys of the script were not read".into());
    };
    let entry = |outcome| match outcome {
        Ok(Outcome::Entry(entry)) => entry,
        _ => None,
    };
    let entries = keys.iter().cloned().zip(outcomes.into_iter().map(entry)).collect();
    Ok(Newest { entries, is_pending: false })
}

/// Executes a transaction with scripts between its steps. Returns the outcomes of its own steps.
///
/// # Errors
/// The keys cannot be read or written, or other clients keep changing them.
pub(super) async fn execute(
    server: &ServerState,
    own: Transaction,
    scripts: Vec<QueuedScript>,
) -> Result<Outcomes, Refusal> {
    let keys: BTreeSet<&Bytes> = own.keys().chain(scripts.iter().flat_map(|script| &script.keys)).collect();
    let keys: Vec<Bytes> = keys.into_iter().cloned().collect();
    let _turn = match keys.first() {
        Some(key) => Some(server.scripts.queue(key).lock().await),
        None => None,
    };
    let end = Instant::now() + REPEAT_MAX;
    while Instant::now() < end {
        let newest = read(server, &keys).await?;
        let mut copies =
            Copies::new(server.front_end.limits.value_bytes_max as u64).with_pages(&server.keyspace);
        let now_ms = server.keyspace.cluster_ms();
        copies.begin(&newest, now_ms);
        if own
            .watched
            .iter()
            .any(|(key, version)| copies.get(key).map_or(0, |entry| entry.version) != *version)
        {
            return Ok(None);
        }
        let (mut steps, runs) = run_scripts(copies, &newest, &own.steps, &scripts).await?;
        // The scripts have seen the effects of the calls at this time.
        steps.iter_mut().for_each(|step| step.fix_time(now_ms));
        let whole = Transaction { watched: versions(newest).collect(), steps };
        let Some(mut outcomes) = commit(server, whole).await? else { continue };
        // From the end, so that the places of earlier scripts stay valid.
        for (script, (reply, steps)) in scripts.into_iter().zip(runs).rev() {
            outcomes.drain(steps.start.min(outcomes.len())..steps.end.min(outcomes.len()));
            // The receiver is gone if the client has disconnected.
            drop(script.reply.send(reply));
        }
        return Ok(Some(outcomes));
    }
    Err(CONTENDED.into())
}

/// Runs each script on the effects of all that precedes it. Returns all steps in their order, and for each
/// script its reply and the places of its steps.
async fn run_scripts(
    mut copies: Copies,
    read: &Newest,
    own: &[Step],
    scripts: &[QueuedScript],
) -> Result<(Vec<Step>, Vec<(Later, Range<usize>)>), Refusal> {
    let (mut steps, mut runs, mut executed) = (Vec::new(), Vec::new(), 0);
    let mut left = own.iter().cloned();
    for script in scripts {
        let taken = own.len() - left.len();
        steps.extend(left.by_ref().take(script.place - taken));
        // The primary computes the outcomes that the client receives.
        for step in steps.iter().skip(executed) {
            drop(copies.execute(step.clone()));
            while let Some(fetch) = copies.pages.fetch(read) {
                copies.pages.add(fetch.await?);
                drop(copies.execute(step.clone()));
            }
        }
        executed = steps.len();
        let entries = script.keys.iter().map(|key| (key.clone(), copies.get(key).cloned()));
        let entries = entries.chain(copies.pages.written.clone()).collect();
        let (reply, of_script) = (script.run)(Newest { entries, is_pending: false }, read.clone()).await;
        steps.extend(of_script);
        runs.push((reply, executed..steps.len()));
    }
    steps.extend(left);
    Ok((steps, runs))
}

/// Sends a transaction to its primaries, and waits for the outcomes of its steps.
///
/// # Errors
/// The transaction was refused, or its outcome is unknown.
pub(super) async fn commit(server: &ServerState, transaction: Transaction) -> Result<Outcomes, Refusal> {
    let Some(key) = transaction.keys().next().cloned() else { return Ok(Some(Vec::new())) };
    match server.keyspace.submit(Operation { key, action: Action::Transaction(transaction) }).wait().await {
        Ok(Outcome::Transaction(outcomes)) => Ok(outcomes),
        Ok(outcome) => Err(unfitting(&outcome)),
        Err(failure) => Err(Refusal::of_write(&failure)),
    }
}

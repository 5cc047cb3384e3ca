//! Brings the local copy of a standby to a new moment of the source.
//!
//! Rejects another cluster at the source's address, so a source that starts empty never empties its standby.

use anyhow::{bail, ensure};
use caskade_api::Status;
use caskade_engine::options::Budget;
use caskade_engine::slots::all_partitions;

use super::copy::LocalCopy;
use super::state::{Moment, Phase, State};
use crate::backup::setup::{Part, Saved};
use crate::client::{Addr, Client, ClientError};
use crate::clock::now_ms;
use crate::follow::directory::Directory;
use crate::mirror::continuity::{Era, is_continued, partitions_of_other_content, runs};
use crate::{members, mirror};

/// The name of the task in `caskctl tasks`.
const TASK: &str = "export";
/// Age of the last moment up to which the next one is taken at once, in milliseconds.
const NEAR_MS: u64 = 30_000;

/// Failure of a pull that no later attempt mends.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unfit(String);

/// Pulls a moment, and returns it when the copy has it durably. After an error or a cancellation, the next
/// pull continues.
pub(super) async fn pull(
    source: &Addr,
    copy: &mut LocalCopy,
    state: &mut State,
    directory: &Directory,
) -> anyhow::Result<Moment> {
    let before = status(source, state).await?;
    let budget = Budget::new(0);
    let runs_before = runs(source, &before).await;
    let is_trusted = is_continued(&state.runs, &runs_before) || copy.store.stats().live_keys == 0;
    if is_trusted && !runs_before.is_empty() {
        state.runs.clone_from(&runs_before);
    }
    let now_ms = source.login().surroundings.as_ref().and_then(|it| it.now_ms()).unwrap_or_else(now_ms);
    let is_recent = now_ms.saturating_sub(state.pushed_ms) < NEAR_MS;
    let era = Era::of(&before);
    let is_current = era == state.era;
    let is_near = state.phase == Phase::Rest && is_recent && is_current;
    state.phase = Phase::Pull;
    directory.save(state)?;
    if !is_current {
        // After a takeover or a correction of the clocks, a version may have another content.
        copy.forget(&Vec::from_iter(all_partitions()))?;
        state.era = era;
    }
    let mut updated = mirror::update_from(source, TASK, copy, &budget, is_near).await?;
    if !is_trusted {
        copy.forget(&partitions_of_other_content(source, TASK, &copy.store, &budget).await?)?;
        updated = mirror::update(source, TASK, copy, &budget).await?;
    }
    let Some(time_ms) = updated.moment_ms else {
        bail!(Unfit(format!(
            "{source} offers no consistent snapshot; the target is not updated; upgrade all nodes, and allow \
             this user +cask.moment"
        )));
    };
    let mut client = Client::connect(source).await?;
    let functions = unless_refused(Part::Functions.save(&mut client).await)?;
    let users = unless_refused(Part::Users.save(&mut client).await)?;
    let after = status(source, state).await?;
    let is_same = Era::of(&after) == era && is_continued(&runs_before, &runs(source, &after).await);
    ensure!(is_same, "the source has restarted, was taken over or has set its time during the snapshot");
    copy.settle()?;
    copy.renumber(updated.databases.clone());
    state.runs = runs_before;
    let keys = copy.keyspace().values().map(|size| size.keys).sum();
    let checksum = copy.checksum();
    let limited = after.limits.iter().map(|limit| limit.database).collect();
    Ok(Moment { time_ms, keys, checksum, databases: updated.databases, functions, users, limited })
}

/// Returns the status of the source, if it is still the same cluster.
async fn status(source: &Addr, state: &State) -> anyhow::Result<Status> {
    let status = members::status(&mut Client::connect(source).await?).await?;
    ensure!(!status.cluster_id.is_empty(), "{source} belongs to no cluster yet");
    ensure!(
        status.cluster_id == state.cluster_id,
        Unfit(format!(
            "{source} belongs to another cluster than the one that was followed; the target keeps its keys; \
             check --addr, or promote the target by --finish --accept-loss"
        ))
    );
    source.learn(status.members.iter().filter_map(|member| member.client_addr.parse().ok()));
    Ok(status)
}

fn unless_refused(items: Result<Saved, ClientError>) -> Result<Option<Saved>, ClientError> {
    match items {
        Err(error) if error.cause().starts_with("NOPERM") => Ok(None),
        items => items.map(Some),
    }
}

//! The nodes' part in the move of a database into a spare one with the other placement. A *mover* copies the
//! keys (docs/design/tools.md#moving-a-database).
//!
//! Invariants (rule R28): only the present mover uses the keys of the spare database. Clients get the new
//! copy only if neither copy has changed since the versions at which the mover found them equal. The pause
//! merely makes that likely, so no write is lost if it ends early, or if a command gets past it.

use std::num::NonZeroU32;
use std::time::Duration;

use caskade_api::databases::{Databases, Move};
use caskade_base::databases::Numbering;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_data::{ChangesQuery, Plane};
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::{Database, Space, space_of};
use caskade_kv::Failure;
use caskade_kv::refusals::Refused;
use futures::future::try_join_all;
use tokio::time::timeout;

use super::{ChangeError, WAIT_MAX, keys_of, release, replace, unchanged};
use crate::node::Node;

/// Maximum of the requests to sync before one switch. Then it fails with `TRYAGAIN`.
const SYNC_ROUNDS_MAX: u32 = 2;
/// Longest search for changes before a switch. All clients wait for the last one. A longer one fails with
/// `TRYAGAIN`.
pub(super) const CHECK_MAX: Duration = Duration::from_millis(1_500);
/// Partitions that it reads one after the other. Such groups are read concurrently.
const CHECKED_IN_TURN: usize = 16;

/// Reason why a move keeps a connection from the keys of its database.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Bar {
    #[error(
        "database {} holds a copy of database {}, whose placement is changing; nothing was done; use another \
         database, or wait until `caskctl database list` shows no move",
        .0.spare,
        .0.database
    )]
    Reserved(Move),
    #[error("{}; nothing was done", Refused::MOVE_ENDED.0)]
    Ended,
}

impl From<Bar> for ChangeError {
    fn from(bar: Bar) -> Self {
        Self::Unfit(bar.to_string())
    }
}

/// Checks that a connection may use the keys of a database. `pass`: the one by which it has selected it.
///
/// # Errors
/// The reason why not.
pub(crate) fn check_access(databases: &Databases, number: u16, pass: Option<u16>) -> Result<(), Bar> {
    match (pass, databases.moving()) {
        (Some(pass), _) => with_pass(databases, pass).map(drop),
        (None, Some(moving)) if moving.spare == number => Err(Bar::Reserved(moving)),
        (None, _) => Ok(()),
    }
}

fn with_pass(databases: &Databases, pass: u16) -> Result<Move, Bar> {
    databases.moving().filter(|moving| moving.pass == pass).ok_or(Bar::Ended)
}

/// Checks that no move uses one of these numbers.
pub(super) fn check_unmoved(databases: &Databases, numbers: &[u16]) -> Result<(), ChangeError> {
    let is_used = |moving: &Move| numbers.contains(&moving.database) || numbers.contains(&moving.spare);
    databases.moving().filter(is_used).map_or(Ok(()), |moving| Err(in_progress(moving)))
}

fn in_progress(Move { database, spare, .. }: Move) -> ChangeError {
    ChangeError::Unfit(format!(
        "database {database} is changing its placement by way of database {spare}; nothing was changed; wait \
         for the end of `caskctl database together {database} --move` or `spread {database} --move`, or \
         repeat that command"
    ))
}

/// A step of a move that changes the databases. All but the first name the move by its pass.
#[derive(Debug)]
pub(crate) enum Step {
    /// Reserves the spare database, or takes the same move over from a former mover.
    Begin { database: u16, spare: u16 },
    /// Gives the clients the new copy. Both copies were equal at these versions, one for each partition.
    Switch { pass: u16, versions: Vec<u64> },
    /// Frees the spare database, which is empty again.
    End { pass: u16 },
}

impl Step {
    /// Takes the step in `after`, which equals the databases of `former`.
    pub(super) async fn apply(
        &mut self,
        plane: &Plane,
        former: &Numbering,
        after: &mut Databases,
    ) -> Result<(), ChangeError> {
        let before = &former.databases;
        match *self {
            Self::Begin { database, spare } => {
                match before.moving() {
                    Some(moving) if (moving.database, moving.spare) == (database, spare) => {}
                    Some(other) => return Err(in_progress(other)),
                    None => check_spare(plane, before, database, spare).await?,
                }
                after.begin_move(database, spare);
            }
            Self::Switch { pass, ref mut versions } => {
                let moving = with_pass(before, pass)?;
                if moving.is_switched {
                    return Ok(());
                }
                // Only for a pause do the nodes confirm that no popped element can return.
                if !former.is_paused {
                    return Err(unchanged("the pause of the database has ended").into());
                }
                // The copy replaces durable keys. Under the hold, the next check finds it unchanged.
                if !former.is_held {
                    sync_copies(plane).await?;
                }
                let copies = [moving.database, moving.spare].map(|number| before.stored(number));
                check_unchanged(plane, copies, versions).await?;
                after.switch_move(plane.cluster_ms());
            }
            Self::End { pass } => {
                let spare = with_pass(before, pass)?.spare;
                if keys_of(plane, before.stored(spare)).await? > 0 {
                    return Err(unchanged(&format!("database {spare} still has keys")).into());
                }
                after.end_move(plane.cluster_ms());
            }
        }
        Ok(())
    }
}

/// Makes all acknowledged writes durable, whatever the setting `sync` is.
async fn sync_copies(plane: &Plane) -> Result<(), Failure> {
    // A round also fails if this node has yet to follow the newest state.
    for _ in 0..SYNC_ROUNDS_MAX {
        if plane.front_ends().make_durable().await.is_complete {
            return Ok(());
        }
    }
    Err(unchanged("a node has not confirmed its sync"))
}

/// Checks that a move may begin with this spare database.
async fn check_spare(
    plane: &Plane,
    databases: &Databases,
    database: u16,
    spare: u16,
) -> Result<(), ChangeError> {
    let why = if spare == database {
        "it is the one that moves"
    } else if spare == 0 {
        "every connection begins there"
    } else if databases.is_together(spare) {
        "it is kept together"
    } else if keys_of(plane, databases.stored(spare)).await? > 0 {
        "it has keys"
    } else {
        return Ok(());
    };
    Err(ChangeError::Unfit(format!(
        "database {spare} cannot be the spare one: {why}; nothing was changed; choose another one"
    )))
}

/// Checks that no key of these stored databases has changed after the versions. Raises the versions to the
/// present ones, so that the next check has less to read.
async fn check_unchanged(plane: &Plane, copies: [Database; 2], versions: &mut [u64]) -> Result<(), Failure> {
    if planted(Mutation::SwitchPastWrite) {
        return Ok(());
    }
    let mut checks = Vec::new();
    for (first, group) in all_partitions().step_by(CHECKED_IN_TURN).zip(versions.chunks_mut(CHECKED_IN_TURN))
    {
        checks.push(check_group(plane, copies, first, group));
    }
    let checked = timeout(CHECK_MAX, try_join_all(checks)).await;
    checked.map_err(|_| unchanged("the nodes were too slow"))?.map(drop)
}

/// Does that for consecutive partitions.
async fn check_group(
    plane: &Plane,
    copies: [Database; 2],
    first: Partition,
    versions: &mut [u64],
) -> Result<(), Failure> {
    for (partition, version) in (first..).zip(versions) {
        loop {
            let query = ChangesQuery { partition, after: Some(*version), count: NonZeroU32::MAX, wait_ms: 0 };
            let page = plane.changes(query).await.map_err(|why| unchanged(&why.to_string()))?;
            // The primary no longer knows all deletions, or the cluster has lost writes.
            let has_gap = page.horizon > *version || page.up_to < *version;
            let is_of_copy = |key: &[u8]| copies.map(Space::Keys).contains(&space_of(key));
            if has_gap || page.records.iter().any(|record| is_of_copy(&record.key)) {
                return Err(unchanged(Refused::KEYS_CHANGED.0));
            }
            *version = page.up_to;
            if page.digest.is_some() {
                break;
            }
        }
    }
    Ok(())
}

/// Makes the commands on keys of the moving database wait on all nodes, for at most [`super::HOLD_MAX`], and
/// waits for those in flight. The caller has no command on keys in flight.
///
/// # Errors
/// The move has another pass, or a node is late. No pause lasts because of this call.
pub(crate) async fn pause(node: &dyn Node, pass: u16) -> Result<(), ChangeError> {
    let numberings = node.plane().numberings();
    let free = timeout(WAIT_MAX, numberings.directory().wait_for(|numbering| !numbering.is_held)).await;
    let free = free.map_err(|_| unchanged("other changes of the databases take long"))?;
    if with_pass(&free.databases, pass)?.is_switched {
        return Ok(());
    }
    // First without a pause, so that no client waits while a node is down.
    numberings.settle_all(free.since).await?;
    if free.is_paused {
        return Ok(());
    }
    let wanted = Numbering { is_paused: true, ..Numbering::clone(&free) };
    let paused = replace(node, &free, wanted).await.map_err(|why| unchanged(&why))?;
    let paused = paused.ok_or_else(|| unchanged("another change came first"))?;
    if let Err(failure) = numberings.settle_all(paused.since).await {
        release(node, &paused).await;
        return Err(failure.into());
    }
    Ok(())
}

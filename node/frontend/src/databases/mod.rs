//! The database that a connection has selected, and changes of the numbering for the whole cluster.
//!
//! A change takes three entries of the topology log: it holds the old numbering, holds the new one, and
//! releases it. Each hold ends only when all members have confirmed it. So no two nodes ever run commands
//! under different numberings. Any node releases a hold that its author has abandoned. A [`flush`] holds the
//! numbering without a change, so that no other command runs beside it. The steps of [`moves`] are changes,
//! too.

pub(super) mod abandoned;
pub(crate) mod capacity;
pub(super) mod continuity;
pub(crate) mod delayed;
pub(crate) mod flush;
pub(super) mod moves;
pub(crate) mod standstill;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use caskade_api::databases::{DATABASES_MAX, Databases, Move};
use caskade_base::databases::{Directory, DirectoryUser, Namespace, Numbering};
use caskade_base::documents::DocumentName;
use caskade_data::Plane;
use caskade_kv::Failure;
use tokio::time::timeout;

use self::moves::{Bar, Step};
use super::node::Node;

/// Time after which a hold, or the pause of a database, counts as abandoned.
const HOLD_MAX: Duration = Duration::from_secs(4);
/// Longest wait of a command for the end of a hold. Then it fails with `TRYAGAIN`.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// The database of a connection.
#[derive(Clone, Debug)]
pub(super) struct Selected {
    number: u16,
    namespace: Namespace,
    /// The pass by which the mover of a database has selected the spare one.
    pass: Option<u16>,
    /// Whether a move or a long flush keeps the connection from the keys, by `numbering`.
    is_barred: bool,
    /// Whether `numbering` is open for the database.
    is_open: bool,
    numbering: Arc<Numbering>,
}

impl Selected {
    /// Registers a connection, which begins in database 0.
    pub(super) fn new(directory: &Arc<Directory>) -> (Self, DirectoryUser) {
        let (user, numbering) = DirectoryUser::new(directory);
        let namespace = Namespace::default();
        let mut selected =
            Self { number: 0, namespace, pass: None, is_barred: false, is_open: true, numbering };
        selected.follow();
        (selected, user)
    }

    pub(super) fn number(&self) -> u16 {
        self.number
    }

    pub(super) fn namespace(&self) -> Namespace {
        self.namespace
    }

    pub(super) fn numbering(&self) -> &Arc<Numbering> {
        &self.numbering
    }

    /// Returns the amount by which the versions that the client sees exceed the stored ones.
    pub(super) fn version_offset(&self) -> u64 {
        self.numbering.databases.version_offset(self.number)
    }

    /// Returns whether the client's keys are stored keys as they are.
    #[inline]
    pub(super) fn is_plain(&self) -> bool {
        self.namespace.stored == 0 && self.is_usable()
    }

    /// Returns whether commands on keys are accepted.
    #[inline]
    pub(super) fn is_usable(&self) -> bool {
        !self.is_barred
    }

    /// Checks that no move keeps the connection from the keys under this numbering.
    ///
    /// # Errors
    /// The reason.
    pub(super) fn check_in(&self, numbering: &Numbering) -> Result<(), Bar> {
        moves::check_access(&numbering.databases, self.number, self.pass)
    }

    pub(super) fn select(&mut self, number: u16) {
        (self.number, self.pass) = (number, None);
        self.follow();
    }

    /// Selects the spare database, as the mover.
    pub(super) fn select_spare(&mut self, moving: Move) {
        (self.number, self.pass) = (moving.spare, Some(moving.pass));
        self.follow();
    }

    fn follow(&mut self) {
        self.namespace = self.numbering.namespace(self.number);
        self.is_barred = self.check_in(&self.numbering).is_err() || self.numbering.is_flushing(self.number);
        self.is_open = self.numbering.is_open(self.number);
    }

    /// Returns whether a command on keys may start. If not, the connection must finish its commands, and call
    /// [`Selected::renew`].
    #[inline]
    pub(super) fn enter(&self, user: &DirectoryUser) -> bool {
        user.enter() && self.is_open
    }

    /// Waits for the present numbering, and for the end of its database's pause. The connection has no
    /// command in flight.
    ///
    /// # Errors
    /// The numbering stays held.
    pub(super) async fn renew(&mut self, user: &mut DirectoryUser) -> Result<(), Failure> {
        // A pause ends with a hold.
        let directory = Arc::clone(user.directory());
        let limit =
            if directory.present().paused() == Some(self.number) { HOLD_MAX + WAIT_MAX } else { WAIT_MAX };
        self.numbering = beyond_flush(&directory, limit, user.renew(self.number)).await?;
        self.follow();
        Ok(())
    }

    /// Waits until a command on keys may start, which its connection has not checked against CLIENT PAUSE.
    ///
    /// # Errors
    /// The numbering stays held.
    pub(super) async fn enter_unpaused(
        &mut self,
        user: &mut DirectoryUser,
        plane: &Plane,
        writes: bool,
    ) -> Result<(), Failure> {
        loop {
            user.leave();
            plane.outwait_pause(writes).await;
            if self.enter(user) {
                return Ok(());
            }
            self.renew(user).await?;
        }
    }
}

/// Limits a wait for the end of a hold. The time begins again while a long flush is renewed, because the
/// clients of Redis wait for a flush of any length.
async fn beyond_flush<T>(
    directory: &Directory,
    limit: Duration,
    wait: impl Future<Output = T>,
) -> Result<T, Failure> {
    let mut wait = std::pin::pin!(wait);
    loop {
        let since = directory.present().since;
        if let Ok(result) = timeout(limit, &mut wait).await {
            return Ok(result);
        }
        let present = directory.present();
        if present.flush.as_ref().is_some_and(|flush| flush.is_stuck) {
            return Err(stuck());
        }
        if present.since == since || !present.has_long_flush() {
            return Err(held());
        }
    }
}

fn stuck() -> Failure {
    Failure::Refused(
        "a flush cannot remove its last keys, because their partitions take no writes; nothing was done; \
         retry; `caskctl doctor` shows the cause"
            .to_owned(),
    )
}

fn held() -> Failure {
    Failure::Refused(
        "this node waits for the end of a change of the databases; nothing was done; retry; if that lasts, \
         `caskctl status` shows which nodes are down"
            .to_owned(),
    )
}

/// A change of the numbering.
#[derive(Debug)]
pub(super) enum Change {
    /// Exchanges the keys of two numbers.
    Swap(u16, u16),
    /// Keeps an empty database together, or spreads it.
    Place { number: u16, is_together: bool },
    /// Takes a step in the move of a database that has keys.
    Move(Step),
}

impl Change {
    /// Returns the database that it takes for empty.
    fn vacates(&self) -> Option<u16> {
        match *self {
            Self::Place { number, .. } | Self::Move(Step::Begin { spare: number, .. }) => Some(number),
            _ => None,
        }
    }

    /// Returns the versions of all partitions, if it has checked them.
    fn versions(&self) -> Option<&[u64]> {
        if let Self::Move(Step::Switch { versions, .. }) = self { Some(versions) } else { None }
    }

    /// Returns the databases after the change.
    ///
    /// # Errors
    /// The database has keys or is moving, or a condition of the change cannot be checked.
    async fn apply(&mut self, plane: &Plane, former: &Numbering) -> Result<Databases, ChangeError> {
        let before = &former.databases;
        let mut after = before.clone();
        match *self {
            Self::Swap(one, other) => {
                moves::check_unmoved(before, &[one, other])?;
                after.swap(one, other);
            }
            Self::Place { number, is_together } if before.is_together(number) != is_together => {
                moves::check_unmoved(before, &[number])?;
                if let keys @ 1.. = keys_of(plane, before.stored(number)).await? {
                    return Err(ChangeError::NotEmpty(number, keys));
                }
                after.place(number, is_together);
            }
            Self::Place { .. } => {}
            Self::Move(ref mut step) => step.apply(plane, former, &mut after).await?,
        }
        Ok(after)
    }
}

/// Returns the number of the keys of a stored database.
async fn keys_of(plane: &Plane, stored: u16) -> Result<u64, Failure> {
    Ok(plane.walker().count_databases().await?.get(&stored).map_or(0, |size| size.keys))
}

/// Failure of a change.
#[derive(Debug)]
pub(super) enum ChangeError {
    /// The database with this number has so many keys.
    NotEmpty(u16, u64),
    /// No repetition can succeed, for this reason.
    Unfit(String),
    Failed(Failure),
}

impl From<Failure> for ChangeError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Changes the numbering on all nodes, and returns the new databases. The caller has no command on keys in
/// flight.
///
/// # Errors
/// Nothing was changed, unless the failure is [`Failure::Unknown`].
pub(super) async fn change(node: &dyn Node, mut change: Change) -> Result<Databases, ChangeError> {
    let numberings = node.plane().numberings();
    let held = timeout(WAIT_MAX, async {
        loop {
            let free = numberings.directory().wait_for(|numbering| !numbering.is_held).await;
            // First without a hold, so that no client waits for a change that cannot succeed.
            if change.apply(node.plane(), &free).await? == free.databases {
                return Ok(ControlFlow::Break(free.databases.clone()));
            }
            numberings.settle_all(free.since).await?;
            let mut hold = Numbering { is_held: true, vacated: change.vacates(), ..Numbering::clone(&free) };
            if free.databases.moving().is_none() {
                hold.copied_after = numberings.term_floors().into_iter().min().unwrap_or(0);
            }
            match replace(node, &free, hold).await {
                Ok(Some(held)) => return Ok(ControlFlow::Continue(held)),
                Ok(None) => drop(numberings.directory().wait_for(|found| found.since > free.since).await),
                Err(why) => return Err(ChangeError::from(unchanged(&why))),
            }
        }
    });
    let held = match held.await.map_err(|_| unchanged("other changes of the databases take long"))?? {
        ControlFlow::Continue(held) => held,
        ControlFlow::Break(present) => return Ok(present),
    };
    let prepared = async {
        numberings.settle_all(held.since).await?;
        let mut after = change.apply(node.plane(), &held).await?;
        let raised = continuity::raise_offsets(node.plane(), &held, &mut after, change.versions());
        let raised =
            timeout(moves::CHECK_MAX, raised).await.map_err(|_| unchanged("the nodes were too slow"))?;
        raised.map_err(|why| unchanged(&why))?;
        Ok(after)
    };
    let mut databases = match prepared.await {
        Ok(databases) => databases,
        Err(error) => {
            release(node, &held).await;
            return Err(error);
        }
    };
    databases.epoch = held.since;
    if matches!(change, Change::Swap(..)) {
        databases.swapped_ms = node.plane().cluster_ms();
    }
    let changed = write(node, &held, databases, true).await.map_err(|_| unknown())?;
    let changed = changed.ok_or_else(|| unchanged("the nodes were too slow"))?;
    // The change stands in any case: a node that misses it runs no command on keys until it has it.
    if let Err(failure) = numberings.settle_all(changed.since).await {
        tracing::warn!(%failure, "a node is late for a change of the databases; its clients wait");
    }
    release(node, &changed).await;
    Ok(changed.databases)
}

/// Holds or releases a numbering, as [`replace`] does. A pause lasts through a hold, and ends with it.
async fn write(
    node: &dyn Node,
    former: &Numbering,
    databases: Databases,
    is_held: bool,
) -> Result<Option<Numbering>, String> {
    let is_paused = former.is_paused && is_held;
    let mut new = Numbering {
        databases,
        is_held,
        is_paused,
        vacated: None,
        author: None,
        held_since: None,
        flush: None,
        ..former.clone()
    };
    for number in 0..DATABASES_MAX {
        if new.namespace(number) != former.namespace(number) {
            *new.changes.entry(number).or_default() += 1;
        }
    }
    replace(node, former, new).await
}

/// Replaces a numbering. Returns the new one; `None` if another has replaced it.
async fn replace(node: &dyn Node, former: &Numbering, new: Numbering) -> Result<Option<Numbering>, String> {
    let new = Numbering { replaces: former.since, since: former.since, ..new };
    if !node.write_document(DocumentName::DATABASES, former.since, new.encode()).await? {
        return Ok(None);
    }
    // If a later text has followed, the next write of the caller must fail: it gets the replaced epoch.
    let found = Numbering::read(&node.document(DocumentName::DATABASES));
    Ok(Some(if found.replaces == former.since { found } else { new }))
}

/// Ends a hold or a pause. If that fails, [`abandoned::release_abandoned`] does it.
async fn release(node: &dyn Node, held: &Numbering) {
    if let Err(error) = write(node, held, held.databases.clone(), false).await {
        tracing::warn!(error, "cannot end a change of the databases; commands on keys wait; retrying");
    }
}

fn unchanged(why: &str) -> Failure {
    Failure::Refused(format!("the databases were not changed: {why}; retry"))
}

fn unknown() -> Failure {
    Failure::Unknown(
        "the coordinator did not confirm the change of the databases; it may or may not have been made; \
         CASK.DATABASES shows which"
            .to_owned(),
    )
}

//! `database together --move` and `spread --move`: changes the placement of a database that has keys and
//! clients (docs/design/tools.md#moving-a-database).
//!
//! The mover follows the database into a spare one, pauses its clients, pushes the rest, and asks the nodes
//! to switch. They do that only if no key has changed since the comparison. Invariant: whatever step fails,
//! clients have one whole copy, and the spare database has the other one, which is never needed again. It
//! never switches to a copy that got a write with an unknown outcome: that write could arrive later, and
//! replace a client's value.

mod backlog;
mod checks;
mod copy;
mod copying;
mod spare;

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use caskade_api::Status;
use caskade_api::databases::{Databases, Move};
use caskade_kv::refusals::Refused;
use redis::{Cmd, cmd};
use tokio::time::Instant;

use self::copy::{LocalKeys, NO_PLACE};
use self::copying::Copying;
use self::spare::Spare;
use crate::client::{Addr, Client, ClientError};
use crate::faults::{cause, may_pass, patiently};
use crate::follow::push::push;
use crate::members;
use crate::output::{count, note};

/// Duration of a round after which the spare database is near enough for a pause.
const NEAR: Duration = Duration::from_millis(200);
/// Time of a pause within which its rounds must begin. The nodes end it after 4 s. A later round needs
/// another attempt.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Time for which the clients work between two attempts to switch.
const BETWEEN_ATTEMPTS: Duration = Duration::from_secs(2);
/// Maximum number of attempts to switch.
const SWITCHES_MAX: u32 = 20;
/// Maximum number of spare databases that one command tries.
const STARTS_MAX: u32 = 3;

/// The reason why the pass of this process is no longer valid.
#[derive(Debug, thiserror::Error)]
#[error("another caskctl has taken this move over")]
struct TakenOver;

/// Replaces the errors by which a node rejects a former pass. To SELECT, it is a number like any other.
fn or_taken_over(error: anyhow::Error) -> anyhow::Error {
    let cause = cause(&error);
    let is_rejected = Refused::NO_DATABASE.is_in(&cause) || Refused::MOVE_ENDED.is_in(&cause);
    if is_rejected { TakenOver.into() } else { error }
}

fn lags(client: &Client) -> ClientError {
    let answer = "TRYAGAIN this node does not know the last step of the move yet".to_owned();
    ClientError::Refused { addr: client.addr().clone(), answer, hint: "" }
}

/// The reason to give a copy up, and to begin again in another database.
#[derive(Debug, thiserror::Error)]
enum Doubt {
    #[error("a node did not confirm a write to the copy, which may still arrive there")]
    Unconfirmed,
    /// A relative expiry that was read before a correction, and written after it, has another length.
    #[error("the cluster has set its time meanwhile")]
    Corrected,
}

/// The result of a move.
pub struct Moved {
    pub keys: u64,
    /// The longest time for which the clients of the database may have waited.
    pub pause: Duration,
}

/// A move of which this process has the pass.
struct Mover {
    addr: Addr,
    /// The databases at the begin.
    databases: Databases,
    moving: Move,
    spare: Spare,
    /// The longest pause so far.
    pause: Duration,
}

fn command(step: &str, number: u16) -> Cmd {
    cmd("CASK.DATABASES").arg(step).arg(number).to_owned()
}

/// Gives a database a placement, unless `interruption` returns. Returns `None` if no key had to be copied.
pub async fn run(
    addr: &Addr,
    number: u16,
    is_together: bool,
    spare: Option<u16>,
    interruption: &impl AsyncFn() -> anyhow::Error,
) -> anyhow::Result<Option<Moved>> {
    let addr = &addr.in_database(0).in_background().marking_relative();
    let mut client = Client::connect(addr).await?;
    let status = checks::nodes(addr, &mut client).await?;
    let again = format!("repeat `caskctl database {} {number} --move`", placement(is_together));
    let databases = client.databases().await?;
    checks::numbers(&databases, number, spare)?;
    if let Some(left) = databases.moving().filter(|left| left.database == number) {
        note(&format!("removing the keys that an unfinished move has left in database {}", left.spare));
        let ended = async { Mover::begin(addr, &status, number, left.spare).await?.end().await };
        ended
            .await
            .map_err(|error| anyhow!("{}; database {number} has all its keys; {again}", cause(&error)))?;
        client = Client::connect(addr).await?;
    }
    match client.ask::<()>(&command(placement(is_together), number)).await {
        Err(error) if error.is(Refused::NOT_EMPTY) => {}
        done => return Ok(done.map(|()| None)?),
    }
    let mut starts = 1;
    loop {
        let databases = client.databases().await?;
        let chosen = checks::spare(addr, &mut client, &databases, spare).await?;
        let addr = &addr.noting_doubts();
        match move_through(addr, &status, (number, is_together), chosen, &again, interruption).await? {
            Err(error) if error.is::<Doubt>() && spare.is_none() && starts < STARTS_MAX => starts += 1,
            Err(error) => bail!(
                "database {number} keeps its keys and its placement, and its copy is removed: {}",
                cause(&error)
            ),
            moved => return moved,
        }
        client = Client::connect(addr).await?;
    }
}

/// Moves a database by way of one spare database. The inner error: the move has ended without a switch.
/// `again` is the advice after any other one.
async fn move_through(
    addr: &Addr,
    status: &Status,
    (number, is_together): (u16, bool),
    spare: u16,
    again: &str,
    interruption: &impl AsyncFn() -> anyhow::Error,
) -> anyhow::Result<anyhow::Result<Option<Moved>>> {
    let left = |error: anyhow::Error| {
        anyhow!(
            "{}; database {number} has all its keys, and database {spare} may stay reserved for a copy; see \
             `caskctl database list`, and {again}",
            cause(&error)
        )
    };
    let mut mover = match Mover::begin(addr, status, number, spare).await {
        Err(error) if may_pass(&error) => return Err(left(error)),
        begun => begun?,
    };
    let finished = tokio::select! {
        biased;
        finished = mover.finish(status, is_together) => finished,
        error = interruption() => Err(error),
    };
    let (moved, after) = match finished {
        Ok(finished) => finished,
        Err(error) if error.is::<TakenOver>() => bail!(
            "{TakenOver}; database {number} has all its keys; `caskctl database list` shows when that move \
             has ended"
        ),
        Err(error) if mover.moving.is_switched => bail!(
            "{}; the new placement of database {number} is in force, and database {spare} may stay reserved \
             for the former copy; to remove that, {again}",
            cause(&error)
        ),
        Err(error) => return Err(left(error)),
    };
    // The reply to a switch may have been lost.
    Ok(match after.is_together(number) == is_together {
        true => Ok(moved.ok()),
        false => moved.and_then(|_| bail!(TakenOver)),
    })
}

impl Mover {
    /// Begins a move, or takes it over.
    async fn begin(addr: &Addr, status: &Status, number: u16, spare: u16) -> anyhow::Result<Self> {
        let begin = async || {
            let mut client = Client::connect(addr).await?;
            let pass: u16 = client.ask(command("MOVE", number).arg(spare)).await?;
            Ok((pass, client.databases().await?))
        };
        let (pass, databases) = patiently("cannot begin the move", begin).await?;
        let moving = databases.moving().filter(|moving| moving.pass == pass).context(TakenOver)?;
        let spare = Spare::new(addr, &status.cluster_id, pass);
        Ok(Self { addr: addr.clone(), databases, moving, spare, pause: Duration::ZERO })
    }

    /// Tries to switch, and ends the move in any case. Returns the outcome, and the databases after it.
    async fn finish(
        &mut self,
        status: &Status,
        is_together: bool,
    ) -> anyhow::Result<(anyhow::Result<Moved>, Databases)> {
        let moved = self.copy_and_switch(status, is_together).await.map_err(or_taken_over);
        self.moving.is_switched |= moved.is_ok();
        match &moved {
            Ok(_) => note(&format!("removing the former copy from database {}", self.moving.spare)),
            Err(error) if error.is::<TakenOver>() => {}
            Err(error) => note(&format!("{}; emptying database {}", cause(error), self.moving.spare)),
        }
        Ok((moved, self.end().await?))
    }

    async fn copy_and_switch(&mut self, status: &Status, is_together: bool) -> anyhow::Result<Moved> {
        let Move { database, spare, is_switched, .. } = self.moving;
        ensure!(!is_switched && self.databases.is_together(spare) == is_together, TakenOver);
        let mut work = Copying::new(&self.addr, LocalKeys::new(self.databases.clone(), self.moving)?).await?;
        work.correction_epoch = self.correction_epoch().await?;
        work.backlog.changes.note_database(spare);
        note(&format!("reading database {database}"));
        work.pull().await?;
        let bytes = work.bytes.get();
        patiently("cannot ask the nodes", async || {
            checks::room(&self.addr, status, bytes, is_together).await
        })
        .await?;
        note(&format!("copying {} keys into database {spare}", count(work.copy.count())));
        self.push(&mut work).await?;
        let mut attempts = 1;
        while let Some(why) = self.try_switch(&mut work).await? {
            let why =
                why.trim_end_matches("; retry").to_owned() + &checks::about_absent_node(&self.addr).await;
            ensure!(
                attempts < SWITCHES_MAX,
                "{attempts} attempts to switch have failed, the last because {why}"
            );
            note(&format!("cannot switch yet (attempt {attempts} of {SWITCHES_MAX}): {why}; trying again"));
            tokio::time::sleep(BETWEEN_ATTEMPTS).await;
            attempts += 1;
        }
        Ok(Moved { keys: work.copy.count(), pause: self.pause })
    }

    async fn push(&mut self, work: &mut Copying) -> anyhow::Result<()> {
        if !work.backlog.changes.databases.is_empty() {
            // A mover that was taken over may have left keys.
            patiently("cannot empty the spare database", async || self.spare.empty().await).await?;
        }
        while !work.backlog.is_empty() {
            push(&work.copy, &mut self.spare, &mut work.backlog.changes, false).await?;
            work.backlog.refill(self.moving.spare).context(NO_PLACE)?;
        }
        // Each switch follows a call of this function, with no write in between.
        ensure!(!self.addr.has_doubt(), Doubt::Unconfirmed);
        ensure!(self.correction_epoch().await? <= work.correction_epoch, Doubt::Corrected);
        Ok(())
    }

    async fn correction_epoch(&self) -> anyhow::Result<u64> {
        let ask =
            async || Ok(members::status(&mut Client::connect(&self.addr).await?).await?.correction_epoch);
        patiently("cannot ask the nodes", ask).await
    }

    /// Catches up, and tries to switch in one pause. Returns an obstacle that may pass.
    async fn try_switch(&mut self, work: &mut Copying) -> anyhow::Result<Option<String>> {
        let attempt = async {
            if self.present().await?.1.moving().context(TakenOver)?.is_switched {
                return Ok(None);
            }
            if self.catch_up(work).await? > PAUSE_MAX {
                return Ok(Some("clients write faster than their keys are copied".to_owned()));
            }
            note(&format!("pausing the clients of database {}", self.moving.database));
            let began = Instant::now();
            let obstacle = self.switch_in_pause(work, began + PAUSE_MAX).await;
            self.pause = self.pause.max(began.elapsed());
            obstacle
        };
        attempt.await.or_else(|error| if may_pass(&error) { Ok(Some(cause(&error))) } else { Err(error) })
    }

    /// Pushes the changes in rounds while these become shorter. Returns the duration of the last one.
    async fn catch_up(&mut self, work: &mut Copying) -> anyhow::Result<Duration> {
        let mut last = Duration::MAX;
        loop {
            let began = Instant::now();
            work.pull().await?;
            self.push(work).await?;
            let took = began.elapsed();
            // While no pause is long enough, any progress counts.
            if took <= NEAR || took >= if took > PAUSE_MAX { last } else { last / 4 * 3 } {
                return Ok(took);
            }
            last = took;
        }
    }

    async fn switch_in_pause(&mut self, work: &mut Copying, end: Instant) -> anyhow::Result<Option<String>> {
        let mut client = Client::connect(&self.addr).await?;
        client.ask::<()>(&command("PAUSE", self.moving.pass)).await?;
        loop {
            work.pull().await?;
            if work.backlog.is_empty() {
                match client.ask(command("SWITCH", self.moving.pass).arg(work.versions())).await {
                    // A popped element has returned, or a client of another database has written to this one.
                    Err(error) if error.is(Refused::KEYS_CHANGED) => {}
                    switched => return Ok(switched.map(|()| None)?),
                }
            }
            if Instant::now() > end {
                return Ok(Some("the last changes take longer than a pause".to_owned()));
            }
            self.push(work).await?;
        }
    }

    /// Returns a connection, and the databases at its node. Fails if another process has the move.
    async fn present(&self) -> anyhow::Result<(Client, Databases)> {
        let mut client = Client::connect(&self.addr).await?;
        let databases = client.databases().await?;
        if databases.epoch < self.databases.epoch {
            bail!(lags(&client));
        }
        ensure!(databases.moving().is_none_or(|moving| moving.pass == self.moving.pass), TakenOver);
        Ok((client, databases))
    }

    /// Empties and frees the spare database, whichever copy it has. Returns the databases after that.
    async fn end(&self) -> anyhow::Result<Databases> {
        let end = async || {
            let (mut client, databases) = self.present().await?;
            // The reply to an earlier attempt may have been lost.
            if databases.moving().is_none() {
                return Ok(databases);
            }
            let ended = async {
                self.spare.empty().await?;
                Ok(client.ask::<()>(&command("END", self.moving.pass)).await?)
            };
            match ended.await.map_err(or_taken_over) {
                // That attempt may have ended the move, too. The next one sees who has.
                Err(error) if error.is::<TakenOver>() => bail!(lags(&client)),
                ended => ended?,
            }
            Ok(client.databases().await?)
        };
        patiently("cannot free the spare database", end).await
    }
}

/// Returns the name of a placement.
pub fn placement(is_together: bool) -> &'static str {
    if is_together { "together" } else { "spread" }
}

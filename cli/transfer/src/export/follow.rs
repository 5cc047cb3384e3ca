//! `export --follow`: keeps a Redis server or a second cluster equal to a recent moment of the cluster.
//!
//! A pull brings the local copy to a moment, and a push writes its changes into the target and checks it.
//! Invariant: after the first pull, the directory has one whole moment, in the copy or in its [`kept`] files.
//! So the target can be checked and made whole without the source. The changed keys are in memory only: a
//! process that ends within a pull or a push leaves the next one to push all keys.

mod compare;
mod copy;
mod fence;
mod finish;
mod kept;
mod metrics;
mod patch;
mod pull;
mod server;
mod state;
#[cfg(test)]
mod tests;
mod view;
mod watch;
mod writer;

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use caskade_client::target::{Target, TargetArgs};
use serde_json::json;
use tokio::time::Instant;

use self::copy::LocalCopy;
use self::metrics::Health;
use self::pull::{Unfit, pull};
use self::state::{Identity, Moment, Phase, State};
use self::view::{Pair, View, described};
use self::writer::Writer;
use crate::args::StandbyArgs;
use crate::client::Addr;
use crate::clock::{block_in_place, now_ms};
use crate::exit::Exit;
use crate::faults::{Outage, is_denied, may_pass};
use crate::follow::changes::Changes;
use crate::follow::directory::{Directory, Job, Verdict};
use crate::follow::push::{Origin as _, Pushed, filled};
use crate::follow::repairs::Repairs;
use crate::output::{Output, count, note};

/// The folder of the local copy, in the directory.
const RECORDS: &str = "records";
const NO_SNAPSHOT: &str = "neither the directory nor the target has a complete snapshot, so the target may \
    hold parts of transactions; follow the source again, or restore a backup";

struct Standby {
    source: Addr,
    /// The target, with the operator's login.
    target: Addr,
    directory: Directory,
    state: State,
    copy: LocalCopy,
    writer: Writer,
    /// The changes that a push has left, under the numbers of the target.
    changes: Changes,
    health: Arc<Health>,
    repairs: Repairs,
    /// Whether the files of the copy could not be kept at the last attempt.
    is_unkept: bool,
    outage: Outage,
}

/// Follows the cluster until `--finish` succeeds.
pub(super) async fn run(
    path: &Path,
    url: &str,
    args: &StandbyArgs,
    source: &TargetArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let (target, database) = Addr::of_url(url, "target").await?;
    let source = source.find().await?;
    let only = Pair::of(source.login.database(), args.database, database)?;
    follow(path, (source, target), only, args, out).await
}

/// Does the same between these servers.
pub async fn follow(
    path: &Path,
    (source, target): (Target, Addr),
    only: Option<Pair>,
    args: &StandbyArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let job = Job {
        command: "export",
        server: only.map_or_else(|| target.to_string(), |_| format!("{target} with {}", described(only))),
        databases: None,
        finishes: args.finish,
        accepts_loss: args.accept_loss,
    };
    let mut standby = match Directory::open(path, job, out).await? {
        ControlFlow::Break(exit) => return Ok(exit),
        ControlFlow::Continue(directory) => {
            Standby::open(directory, Addr::of(source).await.in_database(0), target, only, args).await?
        }
    };
    loop {
        let Some(request) = standby.directory.request()? else {
            let round = standby.round(Duration::from_millis(args.every_ms), out).await;
            round.or_else(|error| if may_pass(&error) { Ok(()) } else { Err(error) })?;
            continue;
        };
        let verdict =
            standby.finish(&request).await.unwrap_or_else(|error| Verdict::Failed(format!("{error:#}")));
        if let Some(exit) = standby.directory.answer(&request, &verdict, out)? {
            return Ok(exit);
        }
    }
}

impl Standby {
    /// Continues with the state in the directory, or begins. Only a beginning needs the source.
    async fn open(
        directory: Directory,
        source: Addr,
        target: Addr,
        only: Option<Pair>,
        args: &StandbyArgs,
    ) -> anyhow::Result<Self> {
        let earlier = directory.state::<State>()?;
        let health = Arc::new(Health::new(earlier.as_ref().map_or(0, |state| state.pushed_ms)));
        if let Some(addr) = args.metrics_listen.filter(|_| !args.finish) {
            metrics::serve(addr, Arc::clone(&health)).await?;
        }
        let identity = Identity::of(&target).await?;
        let name = directory.path.display();
        let mut state = match earlier {
            Some(state) => state,
            None if args.accept_loss => {
                bail!("{name} has no snapshot; nothing was changed; name the directory of --follow")
            }
            None => State::begin(&source, (&target, identity.clone()), only, args.delete).await?,
        };
        ensure!(
            state.scope.only == only,
            "{name} follows {}; nothing was written; name the same databases, or a new directory",
            described(state.scope.only)
        );
        if state.target != identity {
            state.accept_restart(&target, identity).await?;
        }
        state.address = target.to_string();
        state.scope.notes().for_each(|line| note(&line));
        let databases = state.moment.as_ref().map(|moment| moment.databases.clone()).unwrap_or_default();
        let copy = LocalCopy::open(&directory.path.join(RECORDS), databases)?;
        // A copy that has lost records must not be pushed.
        match (state.phase, state.moment.as_ref().is_some_and(|moment| moment.checksum == copy.checksum())) {
            (Phase::Push, false) => (state.phase, state.moment) = (Phase::Pull, None),
            (Phase::Rest, false) => state.phase = Phase::Pull,
            _ => {}
        }
        if state.phase != Phase::Rest {
            copy.noted.lock().changes = Changes::all();
        }
        copy.noted.lock().only = only.map(|pair| pair.source);
        // Without a point, the audit trusts that all keys are written next. A promotion may write none.
        let may_be_promoted = state.phase != Phase::Push && state.moment.is_some();
        state.audited = may_be_promoted.then(|| state.audited.take().unwrap_or_default());
        directory.save(&state)?;
        Ok(Self {
            writer: Writer::new(&state, &target),
            source,
            target,
            directory,
            state,
            copy,
            changes: Changes::default(),
            health,
            repairs: Repairs::default(),
            is_unkept: false,
            outage: Outage::default(),
        })
    }

    fn view(&self, copy: &LocalCopy) -> View {
        View { copy: copy.clone(), scope: self.state.scope.clone(), health: Arc::clone(&self.health) }
    }

    async fn round(&mut self, every: Duration, out: &mut Output) -> anyhow::Result<()> {
        let began = Instant::now();
        ensure!(
            self.state.phase != Phase::Promote,
            "the promotion has begun, so the target is not updated; repeat --finish"
        );
        if self.state.phase != Phase::Push {
            match self.pull().await {
                Ok(moment) => self.adopt(moment).await?,
                Err(error) if error.is::<Unfit>() || is_denied(&error) => {
                    return Err(error);
                }
                Err(_) if self.directory.request()?.is_some() => return Ok(()),
                Err(error) => {
                    self.outage.pause("cannot take a snapshot of the source", &error).await;
                    return Ok(());
                }
            }
        }
        let Pushed { keys: written, repaired, .. } = self.push().await?;
        let keys = self.view(&self.copy).keys();
        let time_ms = self.state.pushed_ms;
        let age_ms = now_ms().saturating_sub(time_ms);
        let text = format!(
            "following: {} keys, {} written, age {:.1}s",
            count(keys),
            count(written),
            age_ms as f64 / 1000.0
        );
        out.either(
            &text,
            &json!({
                "following": true,
                "keys": keys,
                "written": written,
                "repaired": repaired,
                "moment_ms": time_ms,
                "age_ms": age_ms,
            }),
        )?;
        out.flush()?;
        self.outage = Outage::default();
        self.directory.rest(every.saturating_sub(began.elapsed())).await
    }

    /// Pulls a moment, unless the operator gives the source up meanwhile.
    async fn pull(&mut self) -> anyhow::Result<Moment> {
        if self.state.phase == Phase::Rest {
            let kept = block_in_place(|| kept::keep(&self.directory.path));
            if let (Err(error), false) = (&kept, self.is_unkept) {
                note(&format!(
                    "cannot link the files in {}: {error}; if the source is lost within a pull, \
                     --accept-loss cannot check the target; use a file system with hard links",
                    self.directory.path.display()
                ));
            }
            self.is_unkept = kept.is_err();
        }
        tokio::select! {
            biased;
            pulled = pull(&self.source, &mut self.copy, &mut self.state, &self.directory) => pulled,
            _ = self.directory.requested(|request| request.accepts_loss) => bail!("the source was given up"),
        }
    }

    /// Makes a pulled moment the one to push. A target that cannot take it keeps its whole earlier one.
    async fn adopt(&mut self, moment: Moment) -> anyhow::Result<()> {
        self.widen().await?;
        let view = self.view(&self.copy);
        while let Err(error) = self.writer.inspect(&view, None).await {
            self.recover(error).await?;
        }
        if let (Writer::Server(server), true) = (&self.writer, self.state.scope.is_whole()) {
            server.dialect.check_functions(&self.target, moment.functions.as_ref())?;
        }
        (self.state.phase, self.state.moment) = (Phase::Push, Some(moment));
        self.directory.save(&self.state)
    }

    /// Begins to follow each further database in which the source has got keys, if the target has none left.
    async fn widen(&mut self) -> anyhow::Result<()> {
        for (database, _) in self.copy.sizes() {
            if self.state.scope.used.as_ref().is_some_and(|used| !used.contains(&database)) {
                ensure!(
                    filled(&self.target, |other| other == database).await?.is_empty(),
                    "the source has got keys in database {database}, in which {} has keys of its own; it \
                     is not updated; empty that database on one side and repeat the command, or follow \
                     single databases with --db",
                    self.target
                );
                self.state.scope.spared.remove(&database);
                self.state.scope.used.get_or_insert_default().insert(database);
                self.copy.noted.lock().changes.note_database(database);
            }
        }
        Ok(())
    }

    /// Makes the target equal to the local copy, which has a whole moment.
    async fn push(&mut self) -> anyhow::Result<Pushed> {
        let pulled = std::mem::take(&mut self.copy.noted.lock().changes);
        self.changes.add(pulled, |database| self.state.scope.target_of(database));
        let pushed = self.write(&self.copy.clone()).await?;
        if matches!(self.writer, Writer::Server(_)) {
            self.copy.mark_pushed();
        }
        self.state.pushed_ms = self.state.moment.as_ref().context(NO_SNAPSHOT)?.time_ms;
        self.state.phase = Phase::Rest;
        self.directory.save(&self.state)?;
        Ok(pushed)
    }

    /// Writes the changes from a copy that has the state's moment, and mends the target's other differences.
    async fn write(&mut self, copy: &LocalCopy) -> anyhow::Result<Pushed> {
        let view = self.view(copy);
        let pushed = loop {
            match self.writer.push(&view, &mut self.changes).await {
                Ok(pushed) => break pushed,
                Err(error) => self.recover(error).await?,
            }
        };
        self.state.audited = self.writer.audited();
        self.repairs.add(pushed.repaired);
        if pushed.is_equal {
            self.health.confirm(self.state.moment.as_ref().context(NO_SNAPSHOT)?.time_ms);
        }
        Ok(pushed)
    }

    /// Continues with the new process of a Redis server whose restart has caused an error. Otherwise fails.
    async fn recover(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        let target = &self.target;
        let user = self.state.user();
        match Identity::ask(target).await {
            Ok(identity) if identity != self.state.target && !self.state.target.is_cluster() => {
                self.state.accept_restart(target, identity).await?;
                self.writer = Writer::new(&self.state, target);
                self.directory.save(&self.state)
            }
            // The server may have ended again, so the next attempt judges the error.
            Err(silence) if silence.is_silence() && !self.state.target.is_cluster() => Err(silence.into()),
            identity if fence::is_rejected(&error, &user) => {
                self.state.is_locked_out |= identity.is_ok();
                self.directory.save(&self.state)?;
                bail!(
                    "{target} no longer accepts the user {user}: it was promoted, or is written from \
                     another directory; it is not updated; to overwrite it, follow with a new directory and \
                     --replace --delete"
                )
            }
            _ => Err(error),
        }
    }
}

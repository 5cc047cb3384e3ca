//! `export --follow`: keeps a Redis server or a second cluster equal to a recent moment of the cluster.
//!
//! A pull brings the local copy to a moment, and a push writes its changes into the target. Invariant: after
//! the first pull, the copy or the target is one whole moment, and the directory records which. So the target
//! can be made whole without the source. The changed keys are in memory only: a process that ends within a
//! pull or a push leaves the next one to push all keys.

mod copy;
mod fence;
mod metrics;
mod pull;
mod server;
mod state;

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use caskade_client::target::TargetArgs;
use caskade_client::units;
use serde_json::json;

use self::copy::LocalCopy;
use self::pull::{Unfit, pull};
use self::server::Server;
use self::state::{Identity, Moment, Phase, State};
use crate::args::StandbyArgs;
use crate::client::{Addr, Client};
use crate::clock::now_ms;
use crate::command::backup::setup::Part;
use crate::exit::Exit;
use crate::follow::changes::Changes;
use crate::follow::cluster::Cluster;
use crate::follow::directory::{Directory, Job, Request, Verdict};
use crate::follow::faults::{Outage, cause, is_denied, may_pass, patiently};
use crate::follow::push::{Pushed, Target, push};
use crate::follow::time::QUIET;
use crate::output::{Output, count};

/// The folder of the local copy, in the directory.
const RECORDS: &str = "records";
const NO_SNAPSHOT: &str = "neither the directory nor the target has a complete snapshot, so the target may \
    hold parts of transactions; follow the source again, or restore a backup";

/// The target, with the login of the standby's own user.
enum Writer {
    Cluster(Box<Cluster>),
    Server(Box<Server>),
}

struct Standby {
    source: Addr,
    /// The target, with the operator's login.
    target: Addr,
    directory: Directory,
    state: State,
    copy: LocalCopy,
    writer: Writer,
    /// [`State::pushed_ms`], for the metrics.
    pushed_ms: Arc<AtomicU64>,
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
    let source = source.read()?;
    ensure!(
        database.unwrap_or(0) == 0 && source.login.database().is_none(),
        "--follow copies all databases under their own numbers; nothing was written; name no database"
    );
    let job = Job {
        command: "export",
        server: target.to_string(),
        finishes: args.finish,
        accepts_loss: args.accept_loss,
    };
    let mut standby = match Directory::open(path, job, out).await? {
        ControlFlow::Break(exit) => return Ok(exit),
        ControlFlow::Continue(directory) => {
            Standby::open(directory, Addr::of(source).await, target, args).await?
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
        args: &StandbyArgs,
    ) -> anyhow::Result<Self> {
        let earlier = directory.state::<State>()?;
        let pushed_ms = Arc::new(AtomicU64::new(earlier.as_ref().map_or(0, |state| state.pushed_ms)));
        if let Some(addr) = args.metrics_listen.filter(|_| !args.finish) {
            metrics::serve(addr, Arc::clone(&pushed_ms)).await?;
        }
        let (identity, name) = (Identity::of(&target).await?, directory.path.display());
        let mut state = match earlier {
            Some(state) => state,
            None if args.accept_loss => {
                bail!("{name} has no snapshot; nothing was changed; name the directory of --follow")
            }
            None => State::begin(&source, (&target, identity.clone()), args.delete).await?,
        };
        ensure!(
            state.target == identity,
            "{target} is another target than that of {name}, or a Redis server that has restarted; nothing \
             was written; to overwrite it, follow with a new directory and --replace --delete"
        );
        let databases = state.moment.as_ref().map(|moment| moment.databases.clone()).unwrap_or_default();
        let copy = LocalCopy::open(&directory.path.join(RECORDS), databases)?;
        // A copy that has lost records must not be pushed.
        match (state.phase, state.moment.as_ref().is_some_and(|moment| moment.checksum == copy.checksum())) {
            (Phase::Push, false) => (state.phase, state.moment) = (Phase::Pull, None),
            (Phase::Rest, false) => state.phase = Phase::Pull,
            _ => {}
        }
        if state.phase != Phase::Rest {
            (copy.noted.lock().changes, state.audited) = (Changes::all(), None);
        }
        directory.save(&state)?;
        let own = |password| {
            target.with_login(target.login().as_user(Some(fence::USER.to_owned()), Some(password)))
        };
        let addr = state.password.clone().map_or_else(|| target.clone(), own);
        let writer = match &identity {
            Identity::Cluster(id) => Writer::Cluster(Cluster::new(&addr, id, state.audited.clone()).into()),
            Identity::Server(run_id) => Writer::Server(Server::new(&addr, run_id).into()),
        };
        Ok(Self { source, target, directory, state, copy, writer, pushed_ms, outage: Outage::default() })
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
        let written = self.push().await?.keys;
        let (keys, time_ms) = (self.copy.store.client_keys(), self.state.pushed_ms);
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
        tokio::select! {
            pulled = pull(&self.source, &mut self.copy, &mut self.state, &self.directory) => pulled,
            _ = self.directory.requested(|request| request.accepts_loss) => bail!("the source was given up"),
        }
    }

    /// Makes a pulled moment the one to push. A target that cannot take it keeps its whole earlier one.
    async fn adopt(&mut self, moment: Moment) -> anyhow::Result<()> {
        match &mut self.writer {
            Writer::Cluster(cluster) => prepare(&mut **cluster, &self.copy).await?,
            Writer::Server(server) => prepare(&mut **server, &self.copy).await?,
        }
        (self.state.phase, self.state.moment) = (Phase::Push, Some(moment));
        self.directory.save(&self.state)
    }

    /// Makes the target equal to the local copy, which has a whole moment.
    async fn push(&mut self) -> anyhow::Result<Pushed> {
        let mut changes = std::mem::take(&mut self.copy.noted.lock().changes);
        let (pushed, audited) = match &mut self.writer {
            Writer::Cluster(cluster) => {
                (push(&self.copy, &mut **cluster, &mut changes, true).await, cluster.audited())
            }
            Writer::Server(server) => (push(&self.copy, &mut **server, &mut changes, true).await, None),
        };
        self.copy.noted.lock().changes = changes;
        let pushed = pushed.map_err(fence::explain)?;
        let time_ms = self.state.moment.as_ref().context(NO_SNAPSHOT)?.time_ms;
        (self.state.phase, self.state.pushed_ms, self.state.audited) = (Phase::Rest, time_ms, audited);
        self.directory.save(&self.state)?;
        self.pushed_ms.store(time_ms, Ordering::Relaxed);
        Ok(pushed)
    }

    async fn finish(&mut self, request: &Request) -> anyhow::Result<Verdict> {
        let mut is_equal = self.state.phase != Phase::Push || self.push().await?.is_equal;
        let asks_source = self.state.phase != Phase::Promote && !request.accepts_loss;
        if asks_source {
            let write;
            (is_equal, write) = self.take_last_writes().await?;
            if let Some(write) = write {
                return Ok(Verdict::Unequal(format!(
                    "the source still takes writes, such as to {write}; stop its writers, and repeat --finish"
                )));
            }
        }
        if !is_equal {
            return Ok(Verdict::Unequal(
                "clients write to the target; stop them, and repeat --finish".to_owned(),
            ));
        }
        let moment = self.state.moment.clone().context(NO_SNAPSHOT)?;
        let notes = self.promote(&moment).await?;
        let (keys, time) = (count(moment.keys), units::date_and_time(moment.time_ms));
        let result = match asks_source {
            true => format!("finished: the target equals the source, with {keys} keys"),
            false => format!("finished: the target has {keys} keys, and lacks all writes after its snapshot"),
        };
        let text =
            [vec![result, format!("it has the state of {time} UTC")], notes.clone()].concat().join("\n");
        let json = json!({
            "finished": true,
            "keys": moment.keys,
            "moment_ms": moment.time_ms,
            "has_all_writes": asks_source,
            "notes": notes,
        });
        Ok(Verdict::Finished(text, json))
    }

    /// Pushes two moments. Returns whether the target equals the second one, and a write between both.
    async fn take_last_writes(&mut self) -> anyhow::Result<(bool, Option<String>)> {
        let lost = |error: anyhow::Error| match error.is::<Unfit>() {
            true => error,
            false => anyhow::anyhow!(
                "cannot take a last snapshot of the source: {}; the target may lack writes; if the source is \
                 lost, add --accept-loss",
                cause(&error)
            ),
        };
        let source_ms = async { anyhow::Ok(Client::connect(&self.source).await?.time_ms().await?) };
        let offset_ms = source_ms.await.map_err(lost)?.wrapping_sub(now_ms()).cast_signed();
        let moment = self.pull().await.map_err(lost)?;
        let began = Instant::now();
        self.adopt(moment).await?;
        self.push().await?;
        tokio::time::sleep(QUIET.saturating_sub(began.elapsed())).await;
        self.copy.watch(Some(offset_ms));
        let (moment, write) = (self.pull().await, self.copy.watch(None));
        self.adopt(moment.map_err(lost)?).await?;
        Ok((self.push().await?.is_equal, write))
    }

    /// Gives the target the source's functions and users, and ends all pushes. Returns lines for the report.
    async fn promote(&mut self, moment: &Moment) -> anyhow::Result<Vec<String>> {
        let (target, is_cluster, mut notes) = (&self.target, self.state.target.is_cluster(), Vec::new());
        let is_same = Identity::of(target).await? == self.state.target;
        ensure!(is_same, "{target} has restarted or was replaced, and may have lost keys; check them first");
        match &moment.functions {
            Some(functions) => {
                let different = Part::Functions.load(target, functions, true).await?;
                ensure!(different.is_empty(), "the target has other functions in {}", different.join(", "));
            }
            None => {
                notes.push("functions were not copied: the source's user lacks +function|list".to_owned())
            }
        }
        self.state.phase = Phase::Promote;
        self.directory.save(&self.state)?;
        if self.state.password.is_some() {
            fence::delete(target, is_cluster).await?;
        }
        // Last, because the users may lock this program out. Redis rejects rules that name Caskade's
        // commands.
        match &moment.users {
            None => notes.push("users were not copied: the source's user lacks +acl|list".to_owned()),
            Some(users) if users.is_empty() => {}
            Some(users) if is_cluster && self.state.password.is_some() => {
                let different = Part::Users.load(target, users, false).await?;
                notes.extend(different.iter().map(|name| format!("the target keeps its own user {name}")));
            }
            Some(_) => notes.push("users were not copied: the target has its own".to_owned()),
        }
        Ok(notes)
    }
}

async fn prepare(target: &mut impl Target<LocalCopy>, copy: &LocalCopy) -> anyhow::Result<()> {
    let what = format!("cannot reach {}", target.addr());
    let prepare = async || target.prepare(copy).await.inspect_err(|_| target.disconnect());
    patiently(&what, prepare).await.map_err(fence::explain)
}

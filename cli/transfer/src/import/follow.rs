//! `import --follow`: acts as a replica of a Redis server or cluster, and keeps the cluster equal to it.
//!
//! Each round applies the received commands to the [`shadow`], and pushes the changed keys. The shadow ends
//! with the process, so the next one takes a new dump. Invariant: the directory names the source's history
//! before a key of it is pushed, so no later process follows a source that has lost its data.

mod expiries;
mod link;
mod progress;
mod shadow;
mod source;
mod spool;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use caskade_api::{Status, escape};
use caskade_client::target::TargetArgs;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{sleep, timeout};

use self::link::{Link, Received};
use self::progress::Progress;
use self::shadow::{Scope, Shadow, Shard};
use self::source::{History, Replicas, SLOTS_MOVE, Source, explain};
use self::timeline::Timeline;
use super::cluster::Import;
use super::server;
use super::spill::Spill;
use crate::args::ImportArgs;
use crate::backup::setup::Part;
use crate::client::info::Info;
use crate::client::{Addr, Client};
use crate::exit::Exit;
use crate::faults::{PATIENCE, cause, is_denied, may_pass, patiently};
use crate::follow::changes::Changes;
use crate::follow::cluster::Cluster;
use crate::follow::directory::{Directory, Job, Verdict};
use crate::follow::push::{Origin as _, Pushed, claim, push};
use crate::follow::repairs::Repairs;
use crate::follow::time::{QUIET, compare_clocks};
use crate::members;
use crate::output::{Output, count, note};
use crate::task::as_task;

/// Shortest time from one round to the next. A key that changes often is written once in a round.
const ROUND_EVERY: Duration = Duration::from_millis(200);
/// Time between two checks of the cluster's changes, and of the source's slots.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// Pause between two looks at a link that is behind.
const POLL: Duration = Duration::from_millis(5);
/// Time for which a round waits for the source's answers about expiries.
const ASKING_TIME: Duration = Duration::from_secs(2);
/// Time after which a round asks again, if the source has not answered them.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(30);

/// The facts with which a later process continues.
#[derive(Clone, PartialEq, Deserialize, Serialize)]
struct State {
    cluster_id: String,
    scope: Scope,
    /// [`Source::fingerprint`].
    slots: u32,
    /// For each shard, a recent point of its history; empty until the first push.
    histories: Vec<History>,
    /// [`Replicas::known`].
    #[serde(default)]
    replicas: BTreeSet<String>,
}

struct Follower<'a> {
    args: &'a ImportArgs,
    addr: Addr,
    directory: Directory,
    state: State,
    shadow: Shadow,
    cluster: Cluster,
    changes: Changes,
    progress: Progress,
    repairs: Repairs,
    replicas: Replicas,
    /// The end of the last check.
    checked: Instant,
    /// The last time at which the source did not answer about expiries.
    unanswered: Option<Instant>,
}

/// Follows the source until `--finish` succeeds.
pub(super) async fn run(
    path: &Path,
    args: &ImportArgs,
    target: &TargetArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let (source, database) = Addr::of_url_or_sentinels(&args.source, "source of --follow").await?;
    let target = target.find().await?;
    let job = Job {
        command: "import",
        server: source.to_string(),
        databases: Scope::named(args.database.or(database), target.login.database()).flags(),
        finishes: args.finish,
        accepts_loss: args.accept_loss,
    };
    let mut follower = match Directory::open(path, job, out).await? {
        ControlFlow::Break(exit) => return Ok(exit),
        ControlFlow::Continue(directory) => Follower::start(directory, args, Addr::of(target).await).await?,
    };
    as_task(&follower.addr.clone(), "import", follow(&mut follower, out)).await
}

async fn follow(follower: &mut Follower<'_>, out: &mut Output) -> anyhow::Result<Exit> {
    loop {
        let Some(request) = follower.directory.request()? else {
            follower.round(out).await.or_else(|error| if may_pass(&error) { Ok(()) } else { Err(error) })?;
            continue;
        };
        let outcome = follower.finish(request.accepts_loss).await;
        let is_fatal = outcome.as_ref().is_err_and(|error| !may_pass(error));
        let verdict = outcome.unwrap_or_else(|error| Verdict::Failed(format!("{error:#}")));
        if let Some(exit) =
            follower.directory.answer(&request, &verdict, out)?.or(is_fatal.then_some(Exit::Failed))
        {
            return Ok(exit);
        }
    }
}

impl<'a> Follower<'a> {
    /// Checks both sides, and starts the links.
    async fn start(directory: Directory, args: &'a ImportArgs, addr: Addr) -> anyhow::Result<Self> {
        let mut import = Import::connect(&addr, args).await?;
        import.spill = Arc::new(Spill::within(&directory.path));
        let first = server::of_url(&args.source, &mut import.account).await?;
        let source = Arc::new(inspect(&first, &addr).await?.limited_to(&import.account));
        let Status { cluster_id, .. } = members::status(&mut Client::connect(&addr).await?).await?;
        let (scope, slots) = (Scope::of(&import.account), source.fingerprint());
        let new = State { cluster_id, scope, slots, histories: Vec::new(), replicas: BTreeSet::new() };
        let state = directory.state()?.unwrap_or_else(|| new.clone());
        ensure!(
            (&state.cluster_id, state.scope) == (&new.cluster_id, scope),
            "{} is of an import into another cluster, or of other databases; nothing was written; name its \
             cluster and {}, or a new directory",
            directory.path.display(),
            state.scope.flags().unwrap_or_else(|| "no database".to_owned())
        );
        ensure!(state.slots == slots, SLOTS_MOVE);
        if state.histories.is_empty() {
            // This spares the source a dump. The check that counts precedes the first push.
            claim(&addr, |database| scope.covers(database), args.delete, true).await?;
        }
        let replicas = Replicas::watch(&source, state.replicas.clone()).await;
        let mut links = Vec::new();
        for shard in 0..source.shards() {
            let timeline = Timeline::start(&source, shard).await;
            let history = state.histories.get(shard).cloned();
            links
                .push((Link::start(&source, shard, &directory.path, &args.psync_command, history), timeline));
        }
        let mut shadow = Shadow::new(source, links, import);
        shadow.shards.iter_mut().for_each(|shard| shard.replay.stage.keeps_pages = true);
        let (cluster, changes) = (Cluster::new(&addr, &state.cluster_id, None), Changes::all());
        let (progress, checked) = (Progress::new(), Instant::now());
        Ok(Self {
            args,
            addr,
            directory,
            state,
            shadow,
            cluster,
            changes,
            progress,
            repairs: Repairs::default(),
            replicas,
            checked,
            unanswered: None,
        })
    }

    async fn round(&mut self, out: &mut Output) -> anyhow::Result<()> {
        // Read first and reported last, so that the cluster gets all that a failed link has received.
        let (began, links) = (Instant::now(), self.check_links());
        let is_linked = self.shadow.shards.iter().all(|shard| shard.link.lock().is_streaming);
        // If the source is lost, applications may have moved to the cluster; a check would revert their
        // writes.
        let checks = is_linked && self.checked.elapsed() > CHECK_EVERY;
        // A source that does not answer must not delay the writes that have arrived.
        if checks && let Ok(Err(error)) = timeout(ROUND_EVERY, self.shadow.source.servers()).await {
            ensure!(may_pass(&error), error);
        }
        let is_done = self.shadow.advance(&[], &mut self.changes)?;
        if self.shadow.is_complete() {
            let pushed = self.push(checks || self.changes.is_all).await?;
            self.progress.add(began, pushed, is_done && is_linked);
            self.progress.print(self.keys(), is_linked, out)?;
        }
        if is_done {
            links?;
        }
        if is_done && is_linked {
            self.ask_for_expiries().await;
        }
        self.directory.rest(ROUND_EVERY.saturating_sub(began.elapsed())).await
    }

    /// Asks for expiries that are in doubt, ahead of `--finish`. Only warns if the source does not answer.
    async fn ask_for_expiries(&mut self) {
        if self.unanswered.is_some_and(|time| time.elapsed() < ASK_AGAIN_AFTER) {
            return;
        }
        let asked = timeout(ASKING_TIME, self.shadow.ask_for_expiries()).await;
        if let Err(error) = asked.unwrap_or_else(|_| Err(anyhow!("it does not answer in time"))) {
            note(&expiries_unknown(&error));
            self.unanswered = Some(Instant::now());
        }
    }

    /// Pushes the changes of a complete shadow.
    async fn push(&mut self, checks: bool) -> anyhow::Result<Pushed> {
        if !checks && self.changes.is_empty() {
            return Ok(Pushed::default());
        }
        if self.state.histories.is_empty() {
            let claim = async || {
                claim(&self.addr, |number| self.shadow.covers(number), self.args.delete, self.keys() > 0)
                    .await
            };
            patiently("cannot read the cluster", claim).await?;
        }
        let histories =
            Vec::from_iter(self.shadow.shards.iter().filter_map(|it| it.link.lock().history.clone()));
        let replicas = self.replicas.known();
        if histories != self.state.histories || replicas != self.state.replicas {
            (self.state.histories, self.state.replicas) = (histories, replicas);
            self.directory.save(&self.state)?;
        }
        let pushed = push(&self.shadow, &mut self.cluster, &mut self.changes, checks).await?;
        self.repairs.add(pushed.repaired);
        if checks {
            self.checked = Instant::now();
        }
        Ok(pushed)
    }

    /// Pushes the source's last writes, and checks that both sides are equal and stay so.
    async fn finish(&mut self, accepts_loss: bool) -> anyhow::Result<Verdict> {
        let primaries = match self.catch_up_with_expiries().await? {
            Ok(primaries) => primaries,
            Err(verdict) => return Ok(verdict),
        };
        let began = Instant::now();
        self.shadow.first_write = None;
        if !self.stays_equal().await? {
            return Ok(Verdict::Unequal(
                "clients write to the cluster; stop them, and repeat --finish".to_owned(),
            ));
        }
        sleep(QUIET.saturating_sub(began.elapsed())).await;
        if let Err(verdict) = self.catch_up().await? {
            return Ok(verdict);
        }
        if let Some(write) = &self.shadow.first_write {
            return Ok(Verdict::Unequal(format!(
                "the source still takes writes, such as {write}; the cluster lacks them; stop its writers, \
                 and repeat --finish"
            )));
        }
        if let Some(verdict) = self.check_replicas(accepts_loss).await {
            return Ok(verdict);
        }
        // Keys and fields have expired meanwhile.
        self.push(false).await?;
        crate::durable::sync_cluster(self.shadow.import.get_mut().router.addr()).await?;
        let copied = self.copy_functions(&primaries).await;
        let (keys, account) = (self.keys(), &mut self.shadow.import.get_mut().account);
        match copied {
            Err(error) if self.args.skip_types => account.note(format!("functions were skipped: {error:#}")),
            Err(error) => {
                return Ok(Verdict::Failed(format!("{error:#}; --skip-types accepts their absence")));
            }
            Ok(()) => {}
        }
        let (mut json, omissions) = (json!({ "finished": true, "keys": keys }), account.text());
        account.add_to(&mut json);
        let but = if omissions.is_empty() { "" } else { ", except for these parts:" };
        Ok(Verdict::Finished(
            format!("finished: the cluster equals the source, with {} keys{but}{omissions}", count(keys)),
            json,
        ))
    }

    /// Returns the refusal to finish while a replica has left the source, unless the user accepts that.
    async fn check_replicas(&mut self, accepts_loss: bool) -> Option<Verdict> {
        let left = match self.replicas.left(&self.shadow.source).await {
            Ok(left) if left.is_empty() => return None,
            Ok(left) => escape::line(&left.join(", ")).into_owned(),
            Err(error) => return Some(Verdict::Failed(format!("{:#}", explain(error)))),
        };
        if accepts_loss {
            let account = &mut self.shadow.import.get_mut().account;
            account.note(format!("not read: any write to a replica that has left the source: {left}"));
            return None;
        }
        Some(Verdict::Failed(format!(
            "a replica has left the source: {left}; if it was promoted, the cluster lacks its writes; then \
             follow that server, and otherwise repeat --finish with --accept-loss"
        )))
    }

    /// Pushes the changes, and returns whether the cluster is equal and no client changes it again.
    async fn stays_equal(&mut self) -> anyhow::Result<bool> {
        if !self.push(true).await?.is_equal {
            return Ok(false);
        }
        Ok(!self.repairs.await_quiet().await || self.push(true).await?.repaired == 0)
    }

    /// Catches up as [`Follower::catch_up`] does, until no expiry is in doubt.
    async fn catch_up_with_expiries(&mut self) -> anyhow::Result<Result<Vec<Info>, Verdict>> {
        let began = Instant::now();
        loop {
            let caught_up = self.catch_up().await?;
            if caught_up.is_err() {
                return Ok(caught_up);
            }
            let error = match self.shadow.ask_for_expiries().await {
                Ok(false) => return Ok(caught_up),
                Ok(true) if began.elapsed() < PATIENCE => continue,
                Ok(true) => anyhow!("they are too many, or it still takes writes"),
                Err(error) => error,
            };
            return Ok(Err(Verdict::Failed(expiries_unknown(&error))));
        }
    }

    /// Applies all writes that the primaries have now. Returns their INFO, or the reason for which the source
    /// cannot be reached.
    async fn catch_up(&mut self) -> anyhow::Result<Result<Vec<Info>, Verdict>> {
        let (mut primaries, mut moved) = (Vec::<Info>::new(), Instant::now());
        while moved.elapsed() < PATIENCE {
            self.check_links()?;
            let links = Vec::from_iter(self.shadow.shards.iter().map(|shard| shard.link.lock().clone()));
            // An offset has a meaning only with its id, which a failover or the first dump changes.
            let fits = |(link, info): (&Received, &Info)| {
                link.history.as_ref().is_some_and(|history| history.id == info.text("master_replid"))
            };
            let applied = Vec::from_iter(self.shadow.shards.iter().map(Shard::applied));
            if primaries.is_empty() || !links.iter().zip(&primaries).all(fits) {
                if !primaries.is_empty() {
                    // After a failover, a link waits until the former primary's commands are applied.
                    self.shadow.advance(&[], &mut self.changes)?;
                    sleep(ROUND_EVERY).await;
                }
                primaries = match self.shadow.source.primaries().await {
                    Ok(primaries) => primaries,
                    Err(error) => return Ok(Err(Verdict::Failed(format!("{:#}", explain(error))))),
                };
            } else if self.reach(&primaries).await? {
                match self.shadow.source.confirms(&primaries).await {
                    Ok(true) => return Ok(Ok(primaries)),
                    Ok(false) => primaries.clear(),
                    Err(error) => return Ok(Err(Verdict::Failed(format!("{:#}", explain(error))))),
                }
                sleep(ROUND_EVERY).await;
            } else {
                sleep(POLL).await;
            }
            let awaits_dump = links.iter().any(|link| link.is_connected && !link.is_streaming);
            if awaits_dump || self.shadow.shards.iter().map(Shard::applied).ne(applied) {
                moved = Instant::now();
            }
        }
        let reason = "the last writes of the source do not arrive; check the link to it, and repeat --finish";
        Ok(Err(Verdict::Failed(reason.to_owned())))
    }

    /// Applies the received commands up to the offsets of these primaries, and returns whether all are
    /// reached.
    async fn reach(&mut self, primaries: &[Info]) -> anyhow::Result<bool> {
        let ends: Option<Vec<u64>> = primaries.iter().map(|info| info.number("master_repl_offset")).collect();
        let ends = ends.context("the INFO of the source has no offset, so its last write is unknown")?;
        if !self.shadow.advance(&ends, &mut self.changes)? && self.shadow.is_complete() {
            self.push(false).await?;
        }
        for ((shard, info), end) in self.shadow.shards.iter().zip(primaries).zip(ends) {
            if shard.applied() < Some(end) {
                return Ok(false);
            }
            // INFO counts the keys at its offset. Of a skipped type it is unknown whether a key is left.
            let (own, sizes) = (shard.replay.stage.sizes(), info.sizes());
            let sizes = BTreeMap::from_iter(sizes.into_iter().map(|(database, size)| (database, size.keys)));
            ensure!(
                own == sizes || shard.applied() > Some(end) || self.args.skip_types,
                "the databases of the source have {sizes:?} keys, but its commands lead to {own:?}; the \
                 cluster differs from it; repeat the command, which takes a new dump"
            );
        }
        Ok(true)
    }

    async fn copy_functions(&self, primaries: &[Info]) -> anyhow::Result<()> {
        // A move of one database must not overwrite the library of another application.
        let is_whole = self.shadow.import.borrow().account.takes_all;
        for (server, info) in self.shadow.source.servers().await?.iter().zip(primaries) {
            if info.number("number_of_libraries") > Some(0) {
                let libraries = Part::Functions.save(&mut Client::connect(server).await?).await?;
                let different = Part::Functions.load(&self.addr, &libraries, is_whole).await?;
                ensure!(
                    different.is_empty(),
                    "the cluster has other functions in {}; load them there by FUNCTION LOAD REPLACE",
                    different.join(", ")
                );
            }
        }
        Ok(())
    }

    /// Fails if a link has ended.
    fn check_links(&self) -> anyhow::Result<()> {
        let failure = self.shadow.shards.iter().find_map(|shard| shard.link.lock().failure.clone());
        failure.map_or(Ok(()), |failure| Err(anyhow!(failure)))
    }

    fn keys(&self) -> u64 {
        self.shadow.sizes().iter().map(|(_, keys)| keys).sum()
    }
}

/// Returns the message for expiries in doubt that the source has not answered.
fn expiries_unknown(error: &anyhow::Error) -> String {
    let remedy = if is_denied(error) { "allow its user +pttl +select ~*" } else { "check its primary" };
    format!(
        "cannot ask the source for times to live that it sent while this program could not read its clock: \
         {}; these keys would expire late in the cluster, so --finish fails; {remedy}, or start the import \
         again, which takes a new dump",
        cause(error)
    )
}

/// Finds the servers of a source, and checks that the cluster can follow them.
async fn inspect(first: &Addr, cluster: &Addr) -> anyhow::Result<Source> {
    let inspecting = async {
        let source = Source::discover(first).await?;
        for server in source.servers().await? {
            if Client::connect(&server).await?.info().await?.number("min_slaves_good_slaves").is_some() {
                note(&format!(
                    "{server} counts this program for min-replicas-to-write, although it cannot be promoted; \
                     raise that setting by 1 while it follows"
                ));
            }
            compare_clocks(&server, cluster).await?;
        }
        Ok(source)
    };
    inspecting.await.map_err(explain)
}

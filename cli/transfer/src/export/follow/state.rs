//! The durable state of a standby, and the checks before its first write into a server.

use anyhow::{Context as _, anyhow, ensure};
use caskade_api::databases::Databases;
use caskade_kv::refusals::Refused;
use serde::{Deserialize, Serialize};

use super::view::{Pair, Scope};
use super::{fence, server};
use crate::backup::setup::Saved;
use crate::client::wire::Wire;
use crate::client::{Addr, Client, ClientError};
use crate::faults::patiently;
use crate::follow::circle::refuse_import;
use crate::follow::cluster::Audited;
use crate::follow::push::{claim, filled};
use crate::follow::time::compare_clocks;
use crate::members;
use crate::mirror::continuity::Era;
use crate::output::note;

/// The facts about one moment of the source, besides its records.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Moment {
    /// Cluster time in milliseconds since 1970.
    pub(super) time_ms: u64,
    pub(super) keys: u64,
    /// The checksum of the local copy when it has this moment.
    pub(super) checksum: u64,
    pub(super) databases: Databases,
    /// `None`: the source refuses them to this user.
    pub(super) functions: Option<Saved>,
    pub(super) users: Option<Saved>,
    /// The numbers of the source's databases that have a limit.
    #[serde(default)]
    pub(super) limited: Vec<u16>,
}

/// The step that was begun last. At most one side is between two moments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
    /// The local copy changes. The target has the moment, if there is one, and so have the kept files.
    Pull,
    /// The target changes. The local copy has the moment.
    Push,
    /// Both have the moment.
    Rest,
    /// The target has the moment, and gets no further key.
    Promote,
}

/// The identity of a target.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Identity {
    /// A Caskade cluster, by its id.
    Cluster(String),
    /// A Redis server, by its `run_id`.
    Server(String),
}

impl Identity {
    pub(super) async fn ask(target: &Addr) -> Result<Self, ClientError> {
        let mut client = Client::connect(target).await?;
        match members::status(&mut client).await {
            Err(error) if error.is(Refused::UNKNOWN_COMMAND) => {
                Ok(Self::Server(client.info().await?.text("run_id").to_owned()))
            }
            status => status.map(|status| Self::Cluster(status.cluster_id)),
        }
    }

    /// Returns what [`Identity::ask`] does, or an error with advice about the URL.
    pub(super) async fn of(target: &Addr) -> anyhow::Result<Self> {
        Self::ask(target).await.map_err(|error| {
            if error.concerns_url() {
                return anyhow!("cannot use the target; nothing was written: {error}");
            }
            if error.has_code("NOPERM") {
                return anyhow!(
                    "cannot use the target {target}: {}; nothing was written; allow its user that command, \
                     as in docs/backup.md#standby",
                    error.cause()
                );
            }
            anyhow!(
                "cannot use the target {target}: {}; nothing was written; check that it runs, and that the \
                 URL has its USER:PASSWORD@ before the host, and begins with rediss:// if it needs TLS",
                error.cause()
            )
        })
    }

    pub(super) fn is_cluster(&self) -> bool {
        matches!(self, Self::Cluster(_))
    }
}

#[derive(Deserialize, Serialize)]
pub(super) struct State {
    pub(super) phase: Phase,
    /// `None`: neither side has a whole moment.
    pub(super) moment: Option<Moment>,
    /// The time of the last moment that the target has got completely; 0: none.
    pub(super) pushed_ms: u64,
    /// Id and era of the source, and the `run_id` of its nodes at the last pull.
    pub(super) cluster_id: String,
    #[serde(flatten)]
    pub(super) era: Era,
    pub(super) runs: Vec<String>,
    /// Releases that know no scope would write all databases. They reject a state without the former name.
    #[serde(rename = "identity", alias = "target")]
    pub(super) target: Identity,
    /// The address at which the target had that identity.
    #[serde(default)]
    pub(super) address: String,
    #[serde(default)]
    pub(super) scope: Scope,
    /// The password of [`State::user`]; `None`: the target has no such user.
    pub(super) password: Option<String>,
    /// Whether the target has rejected that user although it had not restarted.
    #[serde(default)]
    pub(super) is_locked_out: bool,
    pub(super) audited: Option<Audited>,
}

impl State {
    /// Checks that a target may become the standby of a source, and creates its user.
    pub(super) async fn begin(
        source: &Addr,
        (addr, target): (&Addr, Identity),
        only: Option<Pair>,
        may_replace: bool,
    ) -> anyhow::Result<Self> {
        let mut client = Client::connect(source).await?;
        let status = members::status(&mut client).await?;
        ensure!(!status.cluster_id.is_empty(), "{source} belongs to no cluster yet; nothing was written");
        ensure!(
            target != Identity::Cluster(status.cluster_id.clone()),
            "{source} and {addr} belong to the same cluster; nothing was written; name the source by --addr, \
             and the target by --to"
        );
        for (side, database) in only.iter().flat_map(|pair| [(source, pair.source), (addr, pair.target)]) {
            let lacks = || format!("cannot select database {database} of {side}; nothing was written");
            Client::connect(&side.in_database(database)).await.with_context(lacks)?;
        }
        if !target.is_cluster() {
            server::check_settings(addr, &Client::connect(addr).await?.info().await?)?;
            refuse_import(addr, only.map(|pair| pair.target)).await?;
        }
        compare_clocks(source, addr).await?;
        let mut scope = Scope { only, ..Scope::default() };
        let used = filled(source, |database| scope.target_of(database).is_some()).await;
        let used = used.context("cannot count the keys of the source")?;
        claim(addr, |database| scope.covers(database), may_replace, !used.is_empty()).await?;
        if only.is_none() {
            // No move has taken these keys, so they are of another application.
            scope.spared = filled(addr, |database| !used.contains(&database)).await?;
            scope.used = (!scope.spared.is_empty()).then_some(used);
        }
        fence::refuse_overlap(addr, &scope).await?;
        Ok(Self {
            phase: Phase::Pull,
            moment: None,
            pushed_ms: 0,
            era: Era::of(&status),
            cluster_id: status.cluster_id,
            runs: Vec::new(),
            password: fence::create(addr, target.is_cluster(), &fence::user(&scope)).await?,
            is_locked_out: false,
            target,
            address: addr.to_string(),
            scope,
            audited: None,
        })
    }

    pub(super) fn user(&self) -> String {
        fence::user(&self.scope)
    }

    /// Returns the target's address with the login of the standby's own user, if it has one.
    pub(super) fn login(&self, operator: &Addr) -> Addr {
        let own = |password| operator.with_login(operator.login().as_user(Some(self.user()), Some(password)));
        self.password.clone().map_or_else(|| operator.clone(), own)
    }

    /// Accepts the new identity of a Redis server that has restarted.
    ///
    /// # Errors
    /// It is another target, or it may have been promoted: it has keys, and lacks the standby's user.
    pub(super) async fn accept_restart(&mut self, addr: &Addr, identity: Identity) -> anyhow::Result<()> {
        let is_server =
            !self.target.is_cluster() && !identity.is_cluster() && self.address == addr.to_string();
        ensure!(
            is_server && !self.is_locked_out && self.phase != Phase::Promote,
            "{addr} is another target than that of this directory, or a Redis server that has restarted \
             and may have been promoted; nothing was written; to overwrite it, follow with a new directory \
             and --replace --delete"
        );
        let loaded = async || {
            let info = Client::connect(addr).await?.info().await?;
            let cause = "it is loading its keys".to_owned();
            ensure!(info.text("loading") != "1", ClientError::NoAnswer { addr: addr.clone(), cause });
            server::check_settings(addr, &info)
        };
        patiently("waiting for the target", loaded).await?;
        let has_user = match Wire::connect(&self.login(addr)).await {
            Err(error) if error.may_pass() => return Err(error.into()),
            connected => connected.is_ok() && self.password.is_some(),
        };
        if !has_user {
            let filled = filled(addr, |database| self.scope.covers(database)).await?;
            ensure!(
                filled.is_empty(),
                "{addr} has restarted with keys and without the user {}, so it may have been promoted; \
                 it is not updated; if no application uses its databases {}, empty them, and repeat the \
                 command",
                self.user(),
                Vec::from_iter(filled.iter().map(u16::to_string)).join(", ")
            );
            self.password = fence::create(addr, false, &self.user()).await?;
        }
        note(&format!("{addr} has restarted; all its keys are compared, and written where they differ"));
        self.target = identity;
        Ok(())
    }
}

//! The durable state of a standby, and the checks before its first write.

use anyhow::{Context as _, anyhow, ensure};
use caskade_api::databases::Databases;
use serde::{Deserialize, Serialize};

use super::{fence, server};
use crate::client::{Addr, Client, ClientError};
use crate::command::backup::setup::Saved;
use crate::follow::cluster::Audited;
use crate::follow::push::claim;
use crate::follow::time::compare_clocks;
use crate::members;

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
}

/// The step that was begun last. At most one side is between two moments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
    /// The local copy changes. The target has the moment, if there is one.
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
    pub(super) async fn of(target: &Addr) -> anyhow::Result<Self> {
        let asking = async {
            let mut client = Client::connect(target).await?;
            match members::status(&mut client).await {
                Err(ClientError::Refused { answer, .. }) if answer.contains("unknown command") => {
                    Ok(Self::Server(client.info().await?.text("run_id").to_owned()))
                }
                status => status.map(|status| Self::Cluster(status.cluster_id)),
            }
        };
        asking.await.map_err(|error| {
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
    /// Id and generation of the source, and the `run_id` of its nodes at the last pull.
    pub(super) cluster_id: String,
    pub(super) generation: u32,
    pub(super) runs: Vec<String>,
    pub(super) target: Identity,
    /// The password of [`fence::USER`]; `None`: the target has no such user.
    pub(super) password: Option<String>,
    pub(super) audited: Option<Audited>,
}

impl State {
    /// Checks that a target may become the standby of a source, and creates its user.
    pub(super) async fn begin(
        source: &Addr,
        (addr, target): (&Addr, Identity),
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
        if !target.is_cluster() {
            let info = Client::connect(addr).await?.info().await?;
            server::check_settings(addr, &info)?;
            let replicas = (0..).map(|at: u32| info.text(&format!("slave{at}")));
            ensure!(
                !replicas
                    .take_while(|replica| !replica.is_empty())
                    .any(|replica| replica.contains(",port=0,")),
                "{addr} has a replica without a port, as `caskctl import --follow` is, so the keys could run \
                 in a circle; nothing was written; finish that import first"
            );
        }
        compare_clocks(source, addr).await?;
        let sizes = client.info().await.context("cannot count the keys of the source")?.sizes();
        claim(addr, |_| true, may_replace, !sizes.is_empty()).await?;
        Ok(Self {
            phase: Phase::Pull,
            moment: None,
            pushed_ms: 0,
            cluster_id: status.cluster_id,
            generation: status.generation,
            runs: Vec::new(),
            password: fence::create(addr, target.is_cluster()).await?,
            target,
            audited: None,
        })
    }
}

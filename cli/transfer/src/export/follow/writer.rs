//! The target of a standby, whichever kind it is.

use super::server::Server;
use super::state::{Identity, Phase, State};
use super::view::View;
use crate::client::Addr;
use crate::faults::patiently;
use crate::follow::changes::Changes;
use crate::follow::cluster::{Audited, Cluster};
use crate::follow::push::{Finding, Origin as _, Pushed, Target, push};

pub(super) enum Writer {
    Cluster(Box<Cluster>),
    Server(Box<Server>),
}

impl Writer {
    /// Creates it with the login of the standby's own user. From its promotion on, the target is only read,
    /// with the operator's login.
    pub(super) fn new(state: &State, operator: &Addr) -> Self {
        let addr = if state.phase == Phase::Promote { operator.clone() } else { state.login(operator) };
        match &state.target {
            Identity::Cluster(id) => Self::Cluster(Cluster::new(&addr, id, state.audited.clone()).into()),
            Identity::Server(run_id) => Self::Server(Server::new(&addr, operator, run_id).into()),
        }
    }

    /// Checks that the target can take the keys of a view. With `differences`, also adds the keys in which it
    /// differs. Changes no key.
    pub(super) async fn inspect(
        &mut self,
        view: &View,
        differences: Option<&mut Changes>,
    ) -> anyhow::Result<()> {
        match self {
            Self::Cluster(cluster) => inspect(&mut **cluster, view, differences).await,
            Self::Server(server) => inspect(&mut **server, view, differences).await,
        }
    }

    /// Writes the changes, and then finds and mends other differences.
    pub(super) async fn push(&mut self, view: &View, changes: &mut Changes) -> anyhow::Result<Pushed> {
        match self {
            Self::Cluster(cluster) => push(view, &mut **cluster, changes, true).await,
            Self::Server(server) => push(view, &mut **server, changes, true).await,
        }
    }

    pub(super) fn audited(&self) -> Option<Audited> {
        match self {
            Self::Cluster(cluster) => cluster.audited(),
            Self::Server(_) => None,
        }
    }
}

async fn inspect(
    target: &mut impl Target<View>,
    view: &View,
    mut differences: Option<&mut Changes>,
) -> anyhow::Result<()> {
    let what = format!("cannot reach {}", target.addr());
    patiently(&what, async || {
        let mut outcome = target.prepare(view).await;
        if let (Ok(()), Some(differences)) = (&outcome, &mut differences) {
            outcome = target.check(view, differences).await;
        }
        outcome.inspect_err(|_| {
            view.observe(Finding::Gap);
            target.disconnect();
        })
    })
    .await
}

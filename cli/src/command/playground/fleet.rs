//! The nodes of a playground: starts, adds, kills and stops their processes.
//!
//! Invariant: `nodes[i]` is the newest process of `plan.nodes[i]`, and a node is in the stored plan before
//! it starts, so that the next run with the directory starts every member.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use caskade_api::advice::quoted;

use super::ask::{CHECK_EVERY, START_MAX, connect, status};
use super::folder::{Folder, Plan, PlannedNode};
use super::process::NodeProcess;
use crate::args::PlaygroundArgs;

/// Time limit for the nodes to stop; after it they are killed.
const STOP_MAX: Duration = Duration::from_secs(15);
/// Time limit of the wait for the first copies without a change of the cluster; the dashboard then shows why.
const SETTLE_MAX: Duration = Duration::from_secs(15);
/// Settings that bound the disk space of an endless load. Only complete files are merged, so they get the
/// smallest size that holds the largest value.
const LOAD_SETTINGS: [(&str, &str); 2] = [("history_bytes", "64M"), ("max_file_size", "64M")];
/// The setting of a playground with samples: a day of history.
const HISTORY: (&str, &str) = ("history_keep_s", "86400");

/// The processes of a playground. Dropping the value kills them.
pub(super) struct Fleet {
    pub(super) nodes: Vec<NodeProcess>,
    pub(super) plan: Plan,
    pub(super) folder: Folder,
    caskd: PathBuf,
    /// Whether the nodes get [`LOAD_SETTINGS`].
    has_load: bool,
    /// The setting `redirect` of all nodes, if the user chose one.
    redirect: Option<String>,
    /// Whether the user has asked to keep database 0 together.
    is_together: bool,
}

impl Fleet {
    /// Creates a fleet without processes. A directory that has samples keeps their history in every run.
    pub(super) fn new(
        caskd: PathBuf,
        folder: Folder,
        plan: Plan,
        gets_samples: bool,
        args: &PlaygroundArgs,
    ) -> Self {
        Self {
            nodes: Vec::new(),
            has_load: gets_samples || plan.has_samples,
            plan,
            folder,
            caskd,
            redirect: args.redirect.clone(),
            is_together: args.together,
        }
    }

    /// Checks that database 0 is kept together if the user has asked for that. A kept cluster may be older.
    pub(super) async fn check_together(&self) -> anyhow::Result<()> {
        if !self.is_together {
            return Ok(());
        }
        let kept = status(self.plan.first_addr()).await?.together;
        anyhow::ensure!(
            kept.iter().any(|kept| kept.database == 0),
            "--together applies only to a new cluster, and this one spreads database 0; its keys are \
             unchanged; omit the flag, or name a new directory with --keep"
        );
        Ok(())
    }

    /// Starts all nodes of the plan, and waits until they serve and hold the same epoch.
    pub(super) async fn start(&mut self) -> anyhow::Result<()> {
        for node in &self.plan.nodes {
            // The first node founds the cluster and needs no other; afterwards every node knows the others.
            let flags = self.flags(node, &self.plan.nodes[..1]);
            self.nodes.push(self.spawn(node, &flags)?);
        }
        let deadline = Instant::now() + START_MAX;
        loop {
            if let Some(death) = self.nodes.iter_mut().find_map(NodeProcess::death) {
                bail!("the cluster did not start: {death}");
            }
            let waiting_for = match self.nodes.iter().find(|node| !node.is_ready()) {
                Some(node) => format!("{} has not reported that it is ready", node.name()),
                None => match unlike(&self.plan).await {
                    None => return Ok(()),
                    Some(unlike) => unlike,
                },
            };
            if Instant::now() > deadline {
                let tails: String = self.nodes.iter().map(NodeProcess::tail).collect();
                bail!("the cluster did not start within {} s: {waiting_for}\n{tails}", START_MAX.as_secs());
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    /// Waits until the nodes have their copies and votes: until then the cluster depends on its first node.
    pub(super) async fn settle(&self) {
        let voters = if self.nodes.len() < 3 { 1 } else { 3 };
        let mut epoch: u64 = 0;
        let began: Instant = Instant::now();
        let mut changed_at: Instant = began;
        // On an overloaded machine leases expire again and again, so changes alone must not prolong the wait.
        while changed_at.elapsed() < SETTLE_MAX && began.elapsed() < START_MAX {
            if let Ok(Ok(status)) = tokio::time::timeout(SETTLE_MAX, status(self.plan.first_addr())).await {
                let unsettled: u32 = status.partitions_moving + status.partitions_under_replicated;
                if status.plan.is_none() && unsettled == 0 && status.voters.len() >= voters {
                    return;
                }
                if std::mem::replace(&mut epoch, status.epoch) != epoch {
                    changed_at = Instant::now();
                }
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    /// Turns the history on before the samples are written. The first start omits it, because a history would
    /// be passed on with each copy of the empty partitions, which delays them.
    pub(super) async fn begin_history(&self) -> anyhow::Result<()> {
        for node in self.plan.nodes.iter().filter(|_| !is_set_by_user(HISTORY.0)) {
            connect(&node.resp).await?.ask::<()>(redis::cmd("CONFIG").arg("SET").arg(HISTORY)).await?;
        }
        Ok(())
    }

    /// Starts one more node, and returns its index.
    pub(super) fn add(&mut self) -> anyhow::Result<usize> {
        let (plan, node) = self.plan.with_one_more()?;
        self.folder.store(&plan)?;
        let process = self.spawn(&node, &self.flags(&node, &self.plan.nodes));
        // The error of the start is the one to report; a stored node without a process joins in the next run.
        self.nodes.push(process.inspect_err(|_| drop(self.folder.store(&self.plan)))?);
        self.plan = plan;
        Ok(self.nodes.len() - 1)
    }

    /// Starts a node again whose process has ended.
    pub(super) fn revive(&mut self, index: usize) -> anyhow::Result<()> {
        let node = self.plan.nodes.get(index).context("there is no such node")?;
        let mut flags = self.flags(node, &self.plan.nodes);
        // The user may have removed the node from the cluster meanwhile.
        flags.push("--join-afresh".to_owned());
        self.nodes[index] = self.spawn(node, &flags)?;
        Ok(())
    }

    /// Returns the shell command that adds one more node.
    pub(super) fn join_command(&self) -> anyhow::Result<String> {
        let (_, node) = self.plan.with_one_more()?;
        let program = self.caskd.display().to_string();
        let words = [program].into_iter().chain(self.flags(&node, &self.plan.nodes));
        Ok(words.map(|word| quoted(&word)).collect::<Vec<_>>().join(" "))
    }

    /// Sends SIGTERM to all nodes, and kills those that still run after [`STOP_MAX`].
    pub(super) async fn stop(&mut self) {
        self.nodes.iter_mut().for_each(NodeProcess::terminate);
        self.wait_for_end().await;
        self.kill().await;
    }

    /// Kills all nodes and waits for their end, so that none writes into a directory that is being removed.
    pub(super) async fn kill(&mut self) {
        self.nodes.iter_mut().for_each(NodeProcess::kill);
        self.wait_for_end().await;
    }

    async fn wait_for_end(&mut self) {
        let deadline = Instant::now() + STOP_MAX;
        while self.nodes.iter_mut().any(NodeProcess::is_running) && Instant::now() < deadline {
            tokio::time::sleep(CHECK_EVERY / 4).await;
        }
    }

    fn flags(&self, node: &PlannedNode, bootstrap: &[PlannedNode]) -> Vec<String> {
        let mut flags = node.flags(self.folder.path(), bootstrap);
        flags.extend(["--name".to_owned(), node.name.clone()]);
        if let Some(redirect) = &self.redirect {
            flags.extend(["--redirect".to_owned(), redirect.clone()]);
        }
        if self.is_together {
            flags.extend(["--together".to_owned(), "0".to_owned()]);
        }
        let of_load = LOAD_SETTINGS.into_iter().filter(|_| self.has_load);
        for (setting, value) in of_load.chain(self.plan.has_samples.then_some(HISTORY)) {
            if !is_set_by_user(setting) {
                flags.extend([format!("--{}", setting.replace('_', "-")), value.to_owned()]);
            }
        }
        flags
    }

    fn spawn(&self, node: &PlannedNode, flags: &[String]) -> anyhow::Result<NodeProcess> {
        NodeProcess::start(&self.caskd, self.folder.path(), &node.name, flags)
    }
}

/// Returns whether the user has a variable for a setting, which a flag or CONFIG SET would override.
fn is_set_by_user(setting: &str) -> bool {
    std::env::var_os(format!("CASKADE_{}", setting.to_uppercase())).is_some()
}

/// Returns the reason why the nodes are not one serving cluster yet; `None` if they are.
async fn unlike(plan: &Plan) -> Option<String> {
    let mut epochs = Vec::new();
    for node in &plan.nodes {
        let status = match status(&node.resp).await {
            Ok(status) => status,
            Err(error) => return Some(error.to_string()),
        };
        let up = status.members.iter().filter(|member| member.state == "up").count();
        if status.state != "serving" || status.partitions_unavailable > 0 || up < plan.nodes.len() {
            return Some(format!(
                "{} is {}, sees {up} nodes up and {} partitions unavailable",
                node.name, status.state, status.partitions_unavailable
            ));
        }
        epochs.push(status.epoch);
    }
    epochs.dedup();
    (epochs.len() != 1).then(|| format!("the nodes hold different epochs: {epochs:?}"))
}

//! The checks before a start. They report every obstacle at once, with a command line that avoids them.
//!
//! Invariants: they change nothing, and only [`finish`] creates a file: the user's cluster secret. They
//! reject only a start that could never succeed, so a bootstrap peer that does not run yet is no obstacle.
//! They reserve nothing, so the start can still fail.

mod bootstrap;
mod directory;
mod local;
mod obstacle;
mod ports;
mod proposal;

use std::fmt;

use caskade_api::doctor::Finding;

use self::bootstrap::Survey;
use self::local::Local;
pub(crate) use self::local::Preflight;
use caskade_base::identity::ClusterSecret;
use caskade_config::{CommandLine, Problem, Settings};

use self::obstacle::{Fix, Obstacle};
use self::proposal::Proposal;
use super::chosen_ports;
use super::secret::{self, WITHOUT_HOME};
use crate::member::original::forbidding_note;

/// Returns the settings for the checks. They have port 0 for each port that the node will choose, or would
/// choose with a directory that is not in use, because such a port is no obstacle. Blocks.
pub(crate) fn settings_to_check(settings: &Settings) -> Settings {
    let needs_other_directory =
        || settings.may_choose_ports() && directory::holder(&settings.data_dir).is_some();
    match chosen_ports::are_to_choose(settings) || needs_other_directory() {
        true => settings.with_chosen_ports(|_| 0),
        false => settings.clone(),
    }
}

/// Returns the obstacles that this machine shows, without a connection to any node.
pub(super) fn local_findings(settings: &Settings) -> Vec<Finding> {
    let settings: &Settings = &settings_to_check(settings);
    let mut local = Preflight::begin(settings).examine_files(settings);
    // A start finds this out later, when it can name the original.
    if let Ok(secret) = &local.secret
        && let Some(note) = forbidding_note(&settings.data_dir, secret.as_ref())
    {
        let cause = "the data directory is a copy that has found its original node running".to_owned();
        let remedy = format!(
            "give all copies a new cluster secret; if the original is lost for good, delete {}",
            note.display()
        );
        local.obstacles.push(Obstacle::error("data-dir", cause, &remedy, Fix::ByHand));
    }
    local.obstacles.into_iter().map(|obstacle| obstacle.finding).collect()
}

/// Makes the remaining checks. Returns the cluster secret, which the start must not read again: its file may
/// be a pipe. `command` is the command line of this process.
///
/// # Errors
/// The node cannot start; nothing was changed.
pub(crate) async fn finish(
    begun: Preflight,
    settings: &Settings,
    command: CommandLine,
) -> Result<Option<ClusterSecret>, NotStarted> {
    // Before the first dial: a peer that starts at the same moment may create the secret, too.
    let created = secret::create_for_user(settings);
    let mut local = begun.examine_files(settings);
    if let Err(error) = created {
        let obstacle = Obstacle::error("cluster-secret", error.to_string(), WITHOUT_HOME, Fix::ByHand);
        local.obstacles.push(obstacle);
    }
    let fails = local.obstacles.iter().any(Obstacle::prevents_start);
    let survey = bootstrap::survey(settings, &local, fails).await;
    let can_start = !fails && !survey.obstacles.iter().any(Obstacle::prevents_start);
    let Some(secret) = local.secret.clone().ok().filter(|_| can_start) else {
        return Err(report(settings, &[], local, survey, command));
    };
    for obstacle in survey.obstacles.iter().filter(|obstacle| matches!(obstacle.fix, Fix::Bootstrap)) {
        tracing::warn!("{obstacle}");
    }
    Ok(secret)
}

/// Makes the remaining checks for a start that fails already, by its first checks or by `conflicts` among its
/// settings. Returns the report of all obstacles.
pub(crate) async fn reject(
    begun: Preflight,
    settings: &Settings,
    conflicts: &[Problem],
    command: CommandLine,
) -> NotStarted {
    let local = begun.examine_files(settings);
    let survey = bootstrap::survey(settings, &local, true).await;
    report(settings, conflicts, local, survey, command)
}

fn report(
    settings: &Settings,
    conflicts: &[Problem],
    local: Local,
    mut survey: Survey,
    command: CommandLine,
) -> NotStarted {
    let mut obstacles = local.obstacles;
    obstacles.append(&mut survey.obstacles);
    let proposal = Proposal::new(settings, &obstacles, &survey, command, !conflicts.is_empty());
    let mut reasons: Vec<String> = conflicts.iter().map(Problem::to_string).collect();
    reasons.extend(obstacles.iter().map(Obstacle::to_string));
    NotStarted { reasons, proposal: proposal.map(|proposal| proposal.to_string()) }
}

/// The report of a start that was rejected: one line for each reason, and then the proposed command line.
#[derive(Debug)]
pub(crate) struct NotStarted {
    reasons: Vec<String>,
    proposal: Option<String>,
}

impl From<Vec<Problem>> for NotStarted {
    fn from(problems: Vec<Problem>) -> Self {
        Self { reasons: problems.iter().map(Problem::to_string).collect(), proposal: None }
    }
}

impl fmt::Display for NotStarted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("caskd does not start; nothing was changed:")?;
        for reason in &self.reasons {
            write!(f, "\n  - {reason}")?;
        }
        self.proposal.iter().try_for_each(|proposal| write!(f, "\n{proposal}"))
    }
}

impl std::error::Error for NotStarted {}

//! Finds the causes of trouble in the answers of a cluster's nodes, and in the facts about a machine, before
//! clients notice it. Pure: the caller asks the nodes, and reads the facts.
//!
//! Each check of [`mod@checks`] and [`mod@machine`] looks for one cause. A finding names the cause and the
//! remedy. A healthy cluster has none.

/// Makes a list of checks, one from each line.
macro_rules! checks {
    ($( $name:literal $severity:ident $find:ident: $remedy:literal; )+) => {
        &[ $( Check { name: $name, severity: $severity, remedy: $remedy, find: $find } ),+ ]
    };
}

mod capacity;
mod checks;
mod machine;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

pub use self::machine::{Machine, PrivateFile, examine_machine, machine_checks};

use crate::{NodeRow, Nodes, RingView, Status};

/// The answers that a doctor examines.
#[derive(Clone, Debug, Default)]
pub struct Examined {
    /// `CASK.STATUS` of one node.
    pub status: Status,
    /// `CASK.NODES` of the same node.
    pub nodes: Nodes,
    /// `CASK.RING` of the same node.
    pub ring: RingView,
    /// The answers of each member that is up, by id.
    pub members: BTreeMap<String, Member>,
}

/// The answers of one member.
#[derive(Clone, Debug, Default)]
pub struct Member {
    /// The reason why it did not answer.
    pub unreachable: Option<String>,
    /// `CONFIG GET *`.
    pub settings: BTreeMap<String, String>,
    /// `INFO everything`.
    pub info: BTreeMap<String, String>,
    /// Whether the default user has no password.
    pub needs_no_password: bool,
}

impl Member {
    /// Adds the ages of the counters of trouble from this member's own `CASK.STATUS` to its figures, so that
    /// trouble that has ended is no finding.
    pub fn note_ages(&mut self, own: &Status) {
        self.info.extend(own.counter_ages_s.iter().map(|(name, age_s)| (age_name(name), age_s.to_string())));
    }
}

/// Returns the name of the figure that has the age of a counter.
fn age_name(counter: &str) -> String {
    format!("{counter}_age_s")
}

/// Urgency of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Requests fail, or acknowledged data are at risk now.
    Error,
    /// Nothing fails yet.
    Warning,
}

impl Severity {
    /// Returns its name in answers and messages.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
        }
    }
}

/// One cause of trouble.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Name of the check.
    pub check: &'static str,
    /// Its urgency.
    pub severity: Severity,
    /// The cause, as a sentence without a full stop.
    pub cause: String,
    /// Action for the operator, as a sentence without a full stop.
    pub remedy: String,
}

/// A line with severity and cause, and a line with the remedy.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { check, severity, cause, remedy } = self;
        write!(f, "{}: {cause} ({check})\n  {remedy}", severity.word())
    }
}

/// Returns the number of checks of a cluster.
pub fn checks() -> usize {
    checks::CHECKS.len()
}

/// Runs all checks of a cluster. Returns what they found, the most urgent first.
pub fn examine(examined: &Examined) -> Vec<Finding> {
    let mut found = run(checks::CHECKS, examined);
    if let Some(finding) = found.iter_mut().find(|finding| finding.check == "under-replicated")
        && let Some(remedy) = checks::remedy_without_copying(examined)
    {
        finding.remedy = remedy;
    }
    found
}

/// One check of a `T`.
struct Check<T> {
    name: &'static str,
    severity: Severity,
    /// Action that its findings ask for.
    remedy: &'static str,
    /// Returns the causes it finds, each as a sentence without a full stop.
    find: fn(&T) -> Vec<String>,
}

fn run<T>(checks: &[Check<T>], examined: &T) -> Vec<Finding> {
    let found = checks.iter().flat_map(|check| {
        (check.find)(examined).into_iter().map(|cause| Finding {
            check: check.name,
            severity: check.severity,
            cause,
            remedy: check.remedy.to_owned(),
        })
    });
    let mut found: Vec<Finding> = found.collect();
    found.sort_by_key(|finding| finding.severity);
    found
}

impl Examined {
    /// Returns the rows of the members that are up.
    fn up(&self) -> impl Iterator<Item = &NodeRow> {
        self.nodes.nodes.iter().filter(|row| row.state == "up")
    }

    /// Returns a setting of each member that answered, with the member's id.
    fn setting<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let values = self.members.iter();
        values.filter_map(move |(id, member)| Some((id.as_str(), member.settings.get(name)?.as_str())))
    }

    /// Returns a number of INFO of each member that answered, with the member's id.
    fn figure<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
        let values = self.members.iter();
        values.filter_map(move |(id, member)| Some((id.as_str(), member.info.get(name)?.parse().ok()?)))
    }
}

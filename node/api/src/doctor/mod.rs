//! Finds the causes of trouble in the answers of a cluster's nodes, and in the facts about a machine, before
//! clients notice it. Pure: the caller asks the nodes, and reads the facts.
//!
//! Each check of [`mod@checks`] and [`mod@machine`] looks for one cause. A finding names the cause and the
//! remedy. A healthy cluster has none.

/// Makes a list of checks, one from each line. A check without a remedy in its line returns [`Advised`]s.
macro_rules! checks {
    ($( $name:literal $severity:ident $find:ident $(: $remedy:expr)?; )+) => {
        &[ $( Check { name: $name, severity: $severity, find: checks!(@find $find $(, $remedy)?) } ),+ ]
    };
    (@find $find:ident) => {
        $find
    };
    (@find $find:ident, $remedy:expr) => {
        |of| $find(of).into_iter().map(|cause| super::Advised { cause, remedy: $remedy.to_owned() }).collect()
    };
}

mod backlogs;
mod capacity;
mod checks;
mod examined;
mod machine;
mod members;
mod placement;
mod room;
mod secret_change;
#[cfg(test)]
mod tests;

use std::fmt;

use serde::Serialize;

use self::examined::Advised;
pub use self::examined::{Examined, Member};
pub use self::machine::{Machine, PrivateFile, examine_machine, machine_checks};
use crate::backlog::Job;
use crate::sorting::IndexSort;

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
    /// Actions for the operator, one in each line, without a full stop.
    pub remedy: String,
}

/// The checks that only advise against a harm that may come.
///
/// People's monitoring reads the exit code of `caskctl doctor`, so an upgrade must not change it on a cluster
/// that works. A new check therefore belongs here, unless it finds a present harm.
const ADVICE: [&str; 8] = [
    "faster-together",
    "clients-paused",
    "memory-near-limit",
    "rebuild-would-not-fit",
    "settings-differ",
    "clients-need-standalone",
    "secret-round-open",
    "secret-round-complete",
];

impl Finding {
    /// Returns whether it is a [`Severity::Warning`] that leaves the exit code of `caskctl doctor` at 0.
    pub fn is_advice(&self) -> bool {
        ADVICE.contains(&self.check)
    }
}

/// A line with severity and cause, and the indented lines of the remedy.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { check, severity, cause, remedy } = self;
        let word = if self.is_advice() { "advice" } else { severity.word() };
        write!(f, "{word}: {cause} ({check})\n  {}", remedy.replace('\n', "\n  "))
    }
}

/// Returns the number of checks of a cluster.
pub fn checks() -> usize {
    checks::CHECKS.len() + Job::ALL.len()
}

/// Runs all checks of a cluster. Returns what they found, the most urgent first.
pub fn examine(examined: &Examined) -> Vec<Finding> {
    let mut found = run(checks::CHECKS, examined);
    // These are warnings, so the order holds.
    found.extend(backlogs::jobs_behind(examined));
    found
}

/// One check of a `T`.
struct Check<T> {
    name: &'static str,
    severity: Severity,
    find: fn(&T) -> Vec<Advised>,
}

fn run<T>(checks: &[Check<T>], examined: &T) -> Vec<Finding> {
    let found = checks.iter().flat_map(|check| {
        (check.find)(examined).into_iter().map(|Advised { cause, remedy }| Finding {
            check: check.name,
            severity: check.severity,
            cause,
            remedy,
        })
    });
    let mut found: Vec<Finding> = found.collect();
    found.index_sort_by_key(|finding| finding.severity);
    found
}

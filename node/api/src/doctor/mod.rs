//! Finds the causes of trouble in the answers of a cluster's nodes, and in the facts about a machine, before
//! clients notice it. Pure: the caller asks the nodes, and reads the facts.
//!
//! Each check of [`mod@checks`] and [`mod@machine`] looks for one cause. A finding names the cause and the
//! remedy. A healthy cluster has none.

/// Makes a list of checks. The doc comment of each is its meaning in the manual.
///
/// After `:` stands the remedy of all its findings. A check with `=>` returns [`Advised`]s, whose remedies
/// depend on the case; its line has the general remedy for the manual.
macro_rules! checks {
    ($( $(#[doc = $doc:literal])+ $name:literal $severity:ident $find:ident $kind:tt $remedy:expr; )+) => {
        &[ $( Check {
            about: super::About {
                name: $name,
                severity: $severity,
                meaning: std::borrow::Cow::Borrowed(concat!($($doc),+).trim_ascii()),
                remedy: $remedy,
            },
            find: checks!(@find $find $kind $remedy),
        } ),+ ]
    };
    (@find $find:ident => $remedy:expr) => {
        $find
    };
    (@find $find:ident : $remedy:expr) => {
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

use std::borrow::Cow;
use std::fmt;

use serde::Serialize;

use self::examined::Advised;
pub use self::examined::{Examined, Member};
pub use self::machine::{Machine, PrivateFile, about_machine, examine_machine, machine_checks};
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
    /// Actions for the operator, one in each line, without a full stop. The first line is the likely
    /// remedy, and is complete without the others.
    pub remedy: String,
}

/// The description of a check, from which `docs/checks.md` is generated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct About {
    /// Name of the check.
    pub name: &'static str,
    /// Urgency of its findings.
    pub severity: Severity,
    /// The trouble that it finds, in full sentences.
    pub meaning: Cow<'static, str>,
    /// The general remedy, without a full stop. A finding may have a more exact one.
    pub remedy: &'static str,
}

impl About {
    /// Returns the word that begins its findings: `error`, `warning` or `advice`.
    pub fn level(&self) -> &'static str {
        level(self.name, self.severity)
    }
}

/// The check that `caskctl` makes itself, because it needs an answer that [`Examined`] lacks.
pub const DATABASE_MOVE: About = About {
    name: "database-move",
    severity: Severity::Warning,
    meaning: Cow::Borrowed(
        "A database is being moved to another placement, or its move was interrupted. A spare database \
         holds the second copy until the move ends.",
    ),
    remedy: "wait for the move; if no `caskctl` runs it any more, run the command that the finding names",
};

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

fn level(check: &str, severity: Severity) -> &'static str {
    if ADVICE.contains(&check) { "advice" } else { severity.word() }
}

/// A line with severity and cause, and the indented lines of the remedy.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { check, severity, cause, remedy } = self;
        let word: &str = level(check, *severity);
        write!(f, "{word}: {cause} ({check})\n  {}", remedy.replace('\n', "\n  "))
    }
}

/// Returns the number of checks of a cluster.
pub fn checks() -> usize {
    checks::CHECKS.len() + Job::ALL.len()
}

/// Describes the checks of a cluster.
pub fn about_cluster() -> Vec<About> {
    let mut all: Vec<About> = checks::CHECKS.iter().map(|check| check.about.clone()).collect();
    all.push(DATABASE_MOVE);
    all.extend(Job::ALL.iter().map(|job| backlogs::about(*job)));
    all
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
    about: About,
    find: fn(&T) -> Vec<Advised>,
}

fn run<T>(checks: &[Check<T>], examined: &T) -> Vec<Finding> {
    let found = checks.iter().flat_map(|check| {
        (check.find)(examined).into_iter().map(|Advised { cause, remedy }| Finding {
            check: check.about.name,
            severity: check.about.severity,
            cause,
            remedy,
        })
    });
    let mut found: Vec<Finding> = found.collect();
    found.index_sort_by_key(|finding| finding.severity);
    found
}

//! One result of the checks before a start, and the kind of change that avoids it.

use std::fmt;

use caskade_api::doctor::{Finding, Severity};

use super::ports::Port;

/// One reason against a start. With [`Severity::Warning`] it alone does not prevent the start.
pub(super) struct Obstacle {
    pub(super) finding: Finding,
    pub(super) fix: Fix,
}

/// The change of the command line that avoids an obstacle.
pub(super) enum Fix {
    /// Another number for this port.
    Port(Port),
    /// An empty data directory.
    DataDir,
    /// A peer address in the place of a port for clients.
    Bootstrap,
    /// None: the user has to decide, or to correct a file.
    ByHand,
}

impl Obstacle {
    pub(super) fn error(check: &'static str, cause: String, remedy: &str, fix: Fix) -> Self {
        Self { finding: Finding { check, severity: Severity::Error, cause, remedy: remedy.to_owned() }, fix }
    }

    pub(super) fn prevents_start(&self) -> bool {
        self.finding.severity == Severity::Error
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.finding.cause, self.finding.remedy)
    }
}

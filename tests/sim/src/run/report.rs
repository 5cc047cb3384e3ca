//! The result of one seed, and the line in which its process reports it.

use std::fmt;

/// Result of a clean simulation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Operations of clients.
    pub operations: u64,
    /// Operations with an unknown outcome, of these.
    pub unknown: u64,
    /// Acknowledged writes.
    pub acknowledged: u64,
    /// Faults done.
    pub faults: u64,
    /// Simulated milliseconds.
    pub simulated_ms: u64,
    /// Epoch at the end.
    pub epoch: u64,
    /// Elections of a coordinator.
    pub elections: u64,
    /// Takeovers.
    pub takeovers: u64,
    /// Former values of keys that were compared with the operations of the clients.
    pub former: u64,
    /// Records that the readers of the feed received.
    pub changes: u64,
    /// Gaps that nodes reported to these readers.
    pub gaps: u64,
    /// Give-ups that the operator needed.
    pub give_ups: u64,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            operations,
            unknown,
            acknowledged,
            faults,
            simulated_ms,
            epoch,
            elections,
            takeovers,
            former,
            changes,
            gaps,
            give_ups,
        } = self;
        write!(
            f,
            "clean operations={operations} unknown={unknown} acknowledged={acknowledged} faults={faults} \
             simulated_ms={simulated_ms} epoch={epoch} elections={elections} takeovers={takeovers} \
             former={former} changes={changes} gaps={gaps} give_ups={give_ups}"
        )
    }
}

impl Report {
    /// Returns the report that a line displays; `None` for any other line.
    pub fn parse(line: &str) -> Option<Self> {
        let figures = line.strip_prefix("clean ")?;
        let figure = |name: &str| -> Option<u64> {
            let found = figures.split(' ').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
            found?.parse().ok()
        };
        Some(Self {
            operations: figure("operations")?,
            unknown: figure("unknown")?,
            acknowledged: figure("acknowledged")?,
            faults: figure("faults")?,
            simulated_ms: figure("simulated_ms")?,
            epoch: figure("epoch")?,
            elections: figure("elections")?,
            takeovers: figure("takeovers")?,
            former: figure("former")?,
            changes: figure("changes")?,
            gaps: figure("gaps")?,
            give_ups: figure("give_ups")?,
        })
    }
}

/// Reason and trace of a failed seed.
#[derive(Debug)]
pub struct Failed {
    /// The violated invariant.
    pub why: String,
    /// The trace, in order.
    pub trace: Vec<String>,
}

//! Arguments of `doctor`, `wait` and `upgrade`.

use caskade_transfer::examples;
use clap::{Args as ClapArgs, Subcommand, ValueEnum};

#[derive(Debug, ClapArgs)]
pub(crate) struct DoctorArgs {
    /// Print every remedy of each finding, such as the commands that replace a lost node. With --json, all
    /// are always printed.
    #[arg(long)]
    pub(crate) all_remedies: bool,
    /// Examine this machine instead, on which the asked node runs: clock, disk, memory, limits, modes of
    /// files.
    #[arg(long)]
    pub(crate) local: bool,
    /// Count advice as a warning, so that it gives exit code 1.
    #[arg(long)]
    pub(crate) strict: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Check whether the nodes can be restarted one after the other now, and print the order.
    ///
    /// Exit codes: 0 yes, 1 not yet (copies move, disk space is low), 3 requests would fail, 69 the node does
    /// not answer.
    #[command(after_help = examples!("upgrade check", "--addr db1:7900 upgrade check --json"))]
    Check,
}

#[derive(Debug, Subcommand)]
pub(crate) enum WaitCommand {
    /// Every key is served and has all its copies.
    #[command(after_help = examples!("wait healthy", "wait healthy --timeout 1h"))]
    Healthy,
    /// No plan is running, and no copy moves.
    #[command(after_help = examples!("wait plan", "wait plan --timeout 6h"))]
    Plan,
    /// A node is in a state.
    #[command(after_help = examples!("wait node db3 up", "wait node db3 gone --timeout 6h"))]
    Node {
        /// The node: its name, its address HOST:PORT, its id, or the end of that.
        node: String,
        /// The state.
        state: Awaited,
    },
}

/// State of a node for which `wait` waits.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Awaited {
    /// It is a member, and it is up.
    Up,
    /// It is a member, and it is down.
    Down,
    /// It is not a member.
    Gone,
}

impl Awaited {
    /// Returns its word on the command line and in answers.
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Gone => "gone",
        }
    }
}

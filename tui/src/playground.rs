//! The dashboard of `caskctl playground`: every screen has a panel with the counters of the playground's
//! writes, the addresses of its nodes, keys that change it, and a prompt.
//!
//! The dashboard only shows the [`Panel`] and passes on each [`Request`]; the playground does the work.

pub use crate::panel::{Controls, Panel, PanelNode, Request, Verdict};
use crate::shell::{self, Boxed, Options};

/// Shows the dashboard with the panel, until the user leaves it or the process receives a stop signal.
///
/// # Errors
/// As [`crate::run`].
pub fn run(options: Options, controls: Controls) -> Boxed<()> {
    Box::pin(shell::show(shell::first_state(&options), options, Some(controls)))
}

//! The state of the parameters that change while the node runs; `commands/tuning.rs` has the rules.

use std::collections::BTreeMap;

use crate::frontend::context::Configured;

/// The values of CONFIG SET, and the configuration as last applied.
#[derive(Debug, Default)]
pub(super) struct Tuned {
    pub(super) by_client: BTreeMap<&'static str, i64>,
    pub(super) configured: Configured,
    /// Values at the start of the node.
    pub(super) defaults: BTreeMap<&'static str, i64>,
}

//! The state of the parameters that change while the node runs; `commands/sources.rs` has the rules.

use std::collections::BTreeMap;

use caskade_base::documents::SharedSettings;
use caskade_base::id::Epoch;
use caskade_config::Settings;

use crate::context::Configured;

/// The values of CONFIG SET, the configuration as last applied, and the result of both.
#[derive(Debug, Default)]
pub(super) struct Tuned {
    /// Values by the names of their parameters.
    pub(super) by_client: BTreeMap<&'static str, String>,
    /// The epochs in which this node learnt of the last CONFIG SET of the events and SCRIPT FLUSH.
    pub(super) events_since: Epoch,
    pub(super) scripts_since: Epoch,
    pub(super) configured: Configured,
    /// The content of the cluster's document in `configured`.
    pub(super) shared: SharedSettings,
    pub(super) in_effect: Settings,
    /// Whether `in_effect` was applied.
    pub(super) has_begun: bool,
}

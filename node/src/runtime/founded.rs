//! The settings that apply only when a cluster is founded. Afterwards its committed state has their values.

use caskade_base::databases::Numbering;
use caskade_base::documents::DocumentName;
use caskade_cluster::state::ClusterState;
use caskade_config::Settings;

use super::Node;

/// Returns the settings with the values that are in force.
pub(super) fn in_force(settings: &Settings, state: &ClusterState) -> Settings {
    let mut settings = settings.clone();
    if state.epoch > 0 {
        let numbering =
            state.documents.get(&DocumentName::DATABASES).map(Numbering::read).unwrap_or_default();
        settings.replicas = state.replication_factor;
        settings.lease_ms = state.lease_ms;
        settings.rebuild_delay_ms = state.rebuild_delay_ms;
        settings.auto_rebalance = !state.manual_rebalance;
        settings.together = numbering.databases.together().collect();
    }
    settings
}

/// Warns of each value that the operator has given, and that has no effect.
pub(crate) fn warn_of_ignored(node: &Node) {
    let mut settings = Settings::clone(&node.settings);
    settings.together.sort_unstable();
    settings.together.dedup();
    let kept = caskade_config::pairs(&in_force(&settings, &node.plane.state()));
    for ((key, given), (_, kept)) in caskade_config::pairs(&settings).into_iter().zip(kept) {
        if given == kept || !settings.is_explicit(&key) {
            continue;
        }
        let remedy = match key.as_str() {
            "replicas" => &format!("change it with `caskctl plan replicas {given} --commit`"),
            "together" => "change it with `caskctl database together` or `spread`",
            "auto_rebalance" => "change it with `caskctl plan auto`",
            _ => "remove the setting",
        };
        tracing::warn!(
            "{key} = {given} is ignored, because it applies only when a cluster is created; this cluster \
                 has {kept}; {remedy}"
        );
    }
}

//! The settings in which all nodes must agree, because the replies to a client would depend on its node.
//!
//! The cluster has a value of each: that of its founder, and later the one that all members name. A node that
//! names none takes it at its start. So a rolling restart can change the value, but one node with a wrong
//! flag changes no other.

use std::sync::Arc;

use caskade_base::documents::{DocumentName, SharedSettings};
use caskade_config::{Setting, Settings, check_change, pairs};

use super::Node;

/// The settings that change only at a start.
const AT_START: [&str; 4] = ["redirect", "single_master", "databases", "sentinel_master"];
/// A setting that changes while a node runs, and its name among the shared values, which front ends follow.
const EVENTS: (&str, &str) = ("notify_keyspace_events", "notify-keyspace-events");

/// Notes the values that a node names. One that is new, and that all members now name, becomes the cluster's.
pub(super) fn note(shared: &mut SharedSettings, node: &str, settings: &Settings, members: &[String]) {
    let mut named = pairs(settings);
    named.retain(|(key, _)| {
        (AT_START.contains(&key.as_str()) || key == EVENTS.0) && settings.is_explicit(key)
    });
    let former = shared.clone();
    shared.set_named(node, &named, members);
    for (key, text) in named.iter().filter(|(key, text)| former.named(node, key) != Some(text)) {
        match members.iter().all(|member| shared.named(member, key) == Some(text)) {
            true if key == EVENTS.0 => {
                shared.set_number(EVENTS.1, settings.notify_keyspace_events.bits().into())
            }
            true => shared.set_text(key, text),
            false => {}
        }
    }
}

/// Returns the settings with the cluster's value of each one that they do not name.
fn adopted(settings: &Settings, shared: &SharedSettings) -> Settings {
    let mut settings = settings.clone();
    for setting in AT_START.into_iter().filter_map(Setting::named) {
        let Some(text) = shared.text(setting.key).filter(|_| !settings.is_explicit(setting.key)) else {
            continue;
        };
        let mut new = settings.clone();
        match new.take_from_cluster(setting, text).and_then(|()| check_change(&settings, &new)) {
            Ok(_) => {
                tracing::info!(
                    setting = setting.key,
                    value = text,
                    "this node takes the value of its cluster"
                );
                settings = new;
            }
            Err(why) => tracing::warn!(
                setting = setting.key,
                value = text,
                why,
                "this node cannot take the value of its cluster, so its replies differ from the others'"
            ),
        }
    }
    settings
}

impl Node {
    /// Takes the cluster's values. Call it before a front end starts.
    pub(crate) fn adopt_agreed_settings(&self) {
        let document = self.topology.state().documents.get(&DocumentName::Settings).cloned();
        let shared = SharedSettings::read(&document.unwrap_or_default()).unwrap_or_default();
        let adopted = adopted(&self.settings, &shared);
        self.live.given.lock().adopt(&adopted, &AT_START);
        self.configured
            .send_modify(|configured| Arc::make_mut(&mut configured.node).adopt(&adopted, &AT_START));
    }
}

//! The one path by which a setting changes while the node runs: finds the source that wins, and applies its
//! value.
//!
//! The first source that names a parameter decides: CONFIG SET on this node, which holds until the node
//! stops; saved value, flag, variable and file of the node; the settings of the cluster (`CASK.CONFIG SET`),
//! which are a part of the committed state; the default. If another source gets a new value, that one
//! replaces the value of CONFIG SET.

use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use caskade_base::documents::{Document, DocumentName, SharedSettings};
use caskade_base::machine::OpenFiles;
use caskade_config::{Settings, Source, changed, check_change};
use caskade_data::Reach;
use caskade_engine::history::HistoryLimits;

use super::parameter::{Parameter, Target};
use crate::context::Configured;
use crate::resp::reply::Refusal;
use crate::resp::state::ServerState;
use crate::resp::thresholds::Thresholds;
use crate::resp::tuned::Tuned;
use crate::stats::slowlog::SlowLog;

/// Source of a value that CONFIG SET gave.
const BY_CLIENT: &str = "CONFIG SET, until this node stops";
/// Source of a value that all nodes share.
const BY_CLUSTER: &str = "cluster";

impl Tuned {
    /// Returns the value that a parameter should have, and its source.
    pub(super) fn value(&self, parameter: Parameter) -> (String, String) {
        if let Some(value) = self.by_client.get(parameter.name) {
            return (value.clone(), BY_CLIENT.to_owned());
        }
        let own = parameter.key().and_then(|key| self.configured.node.source(key));
        match self.configured_value(parameter) {
            (value, true) => (value, BY_CLUSTER.to_owned()),
            (value, false) => (value, own.unwrap_or(&Source::Default).to_string()),
        }
    }

    /// Returns whether a saved value, flag, variable or file of this node names the parameter.
    pub(super) fn is_own(&self, parameter: Parameter) -> bool {
        parameter.key().is_some_and(|key| self.configured.node.is_explicit(key))
    }

    /// Returns the value of a parameter without CONFIG SET, and whether it is the cluster's.
    fn configured_value(&self, parameter: Parameter) -> (String, bool) {
        match parameter.shared(&self.shared).filter(|_| !self.is_own(parameter)) {
            Some(value) => (value, true),
            None => (
                parameter.value_in(&self.configured.node, &SlowLog::default(), &Thresholds::default()),
                false,
            ),
        }
    }

    /// Takes a new configuration. A parameter that it gives another value loses that of CONFIG SET.
    fn configure(&mut self, new: Configured) {
        let set = Parameter::all().filter(|parameter| self.by_client.contains_key(parameter.name));
        let before: Vec<_> = set.map(|parameter| (parameter, self.configured_value(parameter))).collect();
        self.configured.node = new.node;
        if new.cluster.since > self.configured.cluster.since {
            self.shared = shared_values(&new.cluster);
            self.configured.cluster = new.cluster;
        }
        for (parameter, before) in before {
            if self.configured_value(parameter) != before {
                self.by_client.remove(parameter.name);
            }
        }
    }
}

/// Returns the values that the nodes of the cluster share.
pub(super) fn shared_values(document: &Document) -> SharedSettings {
    SharedSettings::read(document).unwrap_or_else(|error| {
        tracing::error!(%error, "cannot read the settings of the cluster, which a newer version may have \
            written; this node continues without them: upgrade it");
        SharedSettings::default()
    })
}

/// Applies the settings of the node and of the cluster, now and after each change.
pub(in crate::resp) async fn follow(server: &Arc<ServerState>) -> ! {
    let weak = Arc::downgrade(server);
    server.node.on_shared_change(Box::new(move || weak.upgrade().iter().for_each(|it| refresh(it, |_| {}))));
    let mut configured = server.front_end.configured.clone();
    loop {
        configured.mark_unchanged();
        refresh(server, |_| {});
        if configured.changed().await.is_err() {
            pending::<!>().await;
        }
    }
}

/// Takes the newest settings of node and cluster, lets `edit` change the values of CONFIG SET, and applies
/// the result.
pub(super) fn refresh(server: &ServerState, edit: impl FnOnce(&mut Tuned)) {
    let mut tuned = server.tuned.lock();
    // Read under the lock, so that an older configuration never replaces a newer one.
    let mut configured = server.front_end.configured.borrow().clone();
    let committed = server.node.document(DocumentName::Settings);
    if committed.since > configured.cluster.since {
        configured.cluster = committed;
    }
    tuned.configure(configured);
    edit(&mut tuned);
    if !tuned.has_begun {
        tuned.in_effect = Settings::clone(&tuned.configured.node);
    }
    let mut settings = Settings::clone(&tuned.configured.node);
    let mut limits_changed = Vec::new();
    for parameter in Parameter::all() {
        let (value, _) = tuned.value(parameter);
        match parameter.target {
            // Only a program that embeds the node can give it a value that is not allowed: that one stays.
            Target::Setting(setting) => drop(settings.set(setting, &value)),
            Target::Limit(limit) => {
                if let Some(value) = value.parse().ok().filter(|value| *value != (limit.get)(&server.slowlog))
                {
                    (limit.set)(&server.slowlog, value);
                    limits_changed.push(parameter.name);
                }
            }
            Target::Threshold(it) => {
                value.parse().into_iter().for_each(|value| server.thresholds.set(it, value))
            }
        }
    }
    server.plane.tracking().set_keys_max(server.thresholds.tracked_keys_max());
    settings.max_clients = possible_clients(server, settings.max_clients);
    apply(server, &tuned.in_effect, &settings);
    let before = std::mem::replace(&mut tuned.in_effect, settings);
    if std::mem::replace(&mut tuned.has_begun, true) {
        log_changes(server, &tuned, &before, limits_changed);
    }
}

/// Returns the number of clients, or fewer if this machine allows too few open files.
fn possible_clients(server: &ServerState, clients: u32) -> u32 {
    let limits = &server.front_end.limits;
    if limits.connections_max.load(Ordering::Relaxed) == u64::from(clients) {
        return clients;
    }
    let possible = OpenFiles::ask(clients.into(), limits.data_files).clients;
    clients.min(u32::try_from(possible).unwrap_or(u32::MAX))
}

/// Gives the settings to the front ends and to the other parts of the node.
fn apply(server: &ServerState, before: &Settings, settings: &Settings) {
    let (limits, plane) = (&server.front_end.limits, &server.plane);
    limits.connections_max.store(settings.max_clients.into(), Ordering::Relaxed);
    limits.idle_s.store(settings.client_idle_s, Ordering::Relaxed);
    if settings.client_unread_s != before.client_unread_s {
        limits.set_patience_s(settings.client_unread_s);
    }
    plane.notifications().set_local(server.reach() == Reach::OwnPartitions);
    if plane.notifications().classes() != settings.notify_keyspace_events {
        plane.notifications().select(settings.notify_keyspace_events);
    }
    let keep_ms = settings.history_keep_s.saturating_mul(1000);
    let history = HistoryLimits { keep_ms, bytes_max: settings.history_bytes };
    if plane.look_back().limits() != history {
        plane.look_back().set_limits(history);
    }
    server.node.apply_settings(settings);
}

/// Logs the limits with these names, the settings that differ from `before`, and their new warnings.
fn log_changes(server: &ServerState, tuned: &Tuned, before: &Settings, mut names: Vec<&'static str>) {
    names.extend(changed(before, &tuned.in_effect));
    for parameter in names.into_iter().filter_map(Parameter::named) {
        let (value, source) = (
            parameter.value_in(&tuned.in_effect, &server.slowlog, &server.thresholds),
            tuned.value(parameter).1,
        );
        tracing::info!(parameter = parameter.name, value, source, "a setting has changed");
    }
    for warning in check_change(before, &tuned.in_effect).unwrap_or_else(|problem| vec![problem]) {
        tracing::warn!("{warning}");
    }
}

/// Changes the values that all nodes share, and applies them on this node.
pub(super) async fn share(
    server: &ServerState,
    edits: Vec<(Parameter, Option<String>)>,
) -> Result<(), Refusal> {
    let edit = |present: Document| {
        let before = shared_values(&present);
        let mut shared = before.clone();
        for (parameter, value) in &edits {
            match value {
                Some(value) => parameter.share(&mut shared, value),
                None => shared.remove(parameter.name),
            }
        }
        ready(Ok((if shared == before { present.text } else { shared.encode() }, ())))
    };
    server.change_document(DocumentName::Settings, edit).await?;
    // The next command of this client finds the change, too.
    refresh(server, |tuned| {
        for (parameter, value) in &edits {
            if value.is_some() && !tuned.is_own(*parameter) {
                tuned.by_client.remove(parameter.name);
            }
        }
    });
    Ok(())
}

//! SIGHUP: reads again the files that can change while the node runs, and logs the changes that need a
//! restart.
//!
//! Invariants: the settings, the certificates and the users are each adopted completely, or stay unchanged
//! with an error that has the reason. A failure of one does not prevent the others. A setting whose
//! configured value is unchanged keeps the value of CONFIG SET.

use std::sync::{Arc, OnceLock};

use caskade_config::logging::{Level, Log};
use caskade_config::{CHOSEN_PORTS, Loaded, ServerArgs, Settings};
use caskade_frontend::security::Security;
use parking_lot::Mutex;

use super::Node;
use super::live_settings::{change_level, changeable};

/// Some of the settings that a running node adopts;
/// [`Setting::is_changeable`](caskade_config::Setting::is_changeable) identifies all.
pub const RELOADED: [&str; 7] = [
    "client_idle_s",
    "history_bytes",
    "history_keep_s",
    "log_file",
    "log_level",
    "max_clients",
    "notify_keyspace_events",
];

/// The sources of the settings, and the receivers of changes.
pub struct Reload {
    args: ServerArgs,
    log: Log,
    level: Option<Arc<Level>>,
    security: OnceLock<Security>,
    node: OnceLock<Arc<Node>>,
    /// The settings of the last read, without the saved values.
    settings: Mutex<Settings>,
}

impl Reload {
    /// Creates the state of a process that was started with `args`, which resulted in `settings`.
    pub fn new(args: ServerArgs, settings: Settings, log: Log, level: Option<Level>) -> Arc<Self> {
        let (settings, level) = (Mutex::new(settings.without_saved()), level.map(Arc::new));
        Arc::new(Self { args, log, level, security: OnceLock::new(), node: OnceLock::new(), settings })
    }

    /// Includes certificates and users in later reloads.
    pub fn set_security(&self, security: Security) {
        drop(self.security.set(security));
    }

    /// Makes later reloads change the settings of this node.
    pub fn set_node(&self, node: Arc<Node>) {
        let mut present = self.settings.lock();
        // The ports that the node has chosen since then are no change.
        present.adopt(&node.settings, &CHOSEN_PORTS);
        if let Some(level) = &self.level {
            drop(node.live.level.set(Arc::clone(level)));
        }
        // A reload may have changed them while the node started.
        if let Err(error) = node.take_reloaded(&present) {
            tracing::warn!(error, "this node keeps the settings with which it began to start");
        }
        drop(self.node.set(node));
    }

    /// Reads all files again. Blocks.
    pub fn reload(&self) {
        self.reload_settings();
        if let Some(security) = self.security.get() {
            reload_security(security);
        }
    }

    fn reload_settings(&self) {
        let mut present = self.settings.lock();
        let loaded = match caskade_config::load(&self.args, std::env::vars()) {
            Ok(loaded) => loaded,
            Err(problems) => {
                let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
                tracing::error!(
                    problems = problems.join("; "),
                    "SIGHUP: the new settings are not valid; the old ones stay in use"
                );
                // Open the log file again: it may have been rotated.
                return self.log.write_to(present.log_file.clone());
            }
        };
        let Loaded { settings, warnings } = loaded;
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        // Open the log file again, even under the same name: it may have been moved.
        self.log.write_to(settings.log_file.clone());
        if let Err(error) = self.apply(&present, &settings) {
            return tracing::error!(
                error,
                "SIGHUP: the new settings are not valid; the old ones stay in use"
            );
        }
        let (new, changeable) = (settings.without_saved(), changeable());
        let (applied, waiting): (Vec<_>, Vec<_>) =
            caskade_config::changed(&present, &new).into_iter().partition(|key| changeable.contains(key));
        tracing::info!(changed = applied.join(" "), "SIGHUP: adopted the changed settings");
        if !waiting.is_empty() {
            tracing::warn!(
                settings = waiting.join(" "),
                "SIGHUP: these settings have changed, but need a restart of the node"
            );
        }
        // Settings that need a restart are reported again at the next reload.
        present.adopt(&new, &changeable);
    }

    /// Puts the settings into effect. Before the node has started, only the log can take them.
    fn apply(&self, before: &Settings, new: &Settings) -> Result<(), String> {
        let Some(node) = self.node.get() else {
            change_level(self.level.as_ref(), before, new);
            return Ok(());
        };
        let in_effect = node.live.in_effect();
        node.take_reloaded(new)?;
        node.live.wait_for_others_than(&in_effect);
        Ok(())
    }
}

fn reload_security(security: &Security) {
    if security.access.has_file() {
        match security.access.load() {
            Ok(()) => tracing::info!("SIGHUP: adopted the users of the ACL file"),
            Err(error) => {
                tracing::error!(%error, "SIGHUP: the ACL file is not valid; the users stay unchanged");
            }
        }
    }
    if let Some(tls) = &security.tls {
        match tls.reload() {
            Ok(changed) => tracing::info!(changed, "SIGHUP: adopted the certificates"),
            Err(error) => {
                tracing::error!(%error, "SIGHUP: the certificates are not valid; the old ones stay in use");
            }
        }
    }
}

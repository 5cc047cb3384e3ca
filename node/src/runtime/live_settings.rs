//! The settings of a running node: its own ones, which SIGHUP and saving change, and those in effect.
//!
//! The Redis front end combines the own settings with those of the cluster and of CONFIG SET, and calls
//! [`Node::apply_settings`] with the result. Invariant: a saved value is durable before it is in effect.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use caskade_base::durable;
use caskade_config::logging::Level;
use caskade_config::{SETTINGS, Saved, Settings};
use parking_lot::{Condvar, Mutex};

use super::Node;
use super::from_settings::{engine_options, limits};

/// Time for which a reload waits until its settings are in effect.
const APPLIED_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the settings that change.
pub(super) struct LiveSettings {
    /// The values of file, variables and flags. Locked while the saved values are read or written.
    pub(super) given: Mutex<Settings>,
    in_effect: Mutex<Arc<Settings>>,
    /// Notified whenever `in_effect` is replaced.
    applied: Condvar,
    /// The level of the process's log, if the node may change it.
    pub(super) level: OnceLock<Arc<Level>>,
}

impl LiveSettings {
    /// Creates the state of a node that starts with these settings.
    pub(super) fn new(settings: &Arc<Settings>) -> Self {
        Self {
            given: Mutex::new(settings.without_saved()),
            in_effect: Mutex::new(Arc::clone(settings)),
            applied: Condvar::new(),
            level: OnceLock::new(),
        }
    }

    /// Returns the settings in effect.
    pub(super) fn in_effect(&self) -> Arc<Settings> {
        Arc::clone(&self.in_effect.lock())
    }

    /// Blocks until other settings than `before` are in effect, at most for [`APPLIED_TIMEOUT`].
    pub(super) fn wait_for_others_than(&self, before: &Arc<Settings>) {
        let is_same = |present: &mut Arc<Settings>| Arc::ptr_eq(present, before);
        self.applied.wait_while_for(&mut self.in_effect.lock(), is_same, APPLIED_TIMEOUT);
    }
}

/// Returns the keys of the settings that a running node can change.
pub(super) fn changeable() -> Vec<&'static str> {
    SETTINGS.iter().filter(|setting| setting.is_changeable()).map(|setting| setting.key).collect()
}

/// Sets the level of the log, if the settings differ in it.
pub(super) fn change_level(level: Option<&Arc<Level>>, before: &Settings, new: &Settings) {
    if let Some(level) = level.filter(|_| before.log_level != new.log_level)
        && let Err(error) = level.set(&new.log_level)
    {
        tracing::error!(error, "cannot change the level of the log; the old one stays");
    }
}

impl Node {
    /// Takes the changeable settings of a reload. Blocks.
    ///
    /// # Errors
    /// The saved values cannot be read; the settings in effect are unchanged.
    pub(super) fn take_reloaded(&self, new: &Settings) -> Result<(), String> {
        self.live.given.lock().adopt(&new.without_saved(), &changeable());
        self.save_settings(&[])
    }

    /// Sets or removes saved values, and passes the node's own settings to the front ends. Blocks.
    ///
    /// # Errors
    /// The file cannot be read or written; the settings in effect are unchanged.
    pub(super) fn save_settings(&self, values: &[(&str, Option<String>)]) -> Result<(), String> {
        let given = self.live.given.lock();
        let before = Saved::read(&given.data_dir).map_err(|error| error.to_string())?;
        let mut saved = before.clone();
        values.iter().for_each(|(key, value)| saved.set(key, value.as_deref()));
        let own = saved.over(&given).map_err(|problem| problem.to_string())?;
        if saved != before {
            durable::replace(saved.path(), saved.text().as_bytes()).map_err(|error| {
                format!("cannot write {}: {error}; no setting was changed; retry", saved.path().display())
            })?;
        }
        self.configured.send_modify(|configured| configured.node = Arc::new(own));
        Ok(())
    }

    /// Gives the settings to the log, the store, the data plane and the member. The next round of maintenance
    /// takes the limits of all background work.
    pub(super) fn apply_settings(&self, new: &Settings) {
        let before = self.live.in_effect();
        if !caskade_config::changed(&before, new).is_empty() {
            change_level(self.live.level.get(), &before, new);
            let engine = self.plane.engine();
            if let Err(problems) = engine.set_merge_options(&engine_options(new, self.host.supervisor())) {
                tracing::error!(?problems, "the store rejects the settings of compaction; the old ones stay");
            }
            if before.merge_bytes_per_s != new.merge_bytes_per_s {
                engine.budget().set_bytes_per_s(new.merge_bytes_per_s);
                engine.budget().release_waiters();
            }
            self.plane.change_limits(&limits(new));
            self.plane.redundancy().set_followers_min(new.min_replicas_to_write);
            self.member.set_disk_timeout_ms(new.disk_timeout_ms);
        }
        *self.live.in_effect.lock() = Arc::new(new.clone());
        self.live.applied.notify_all();
    }
}

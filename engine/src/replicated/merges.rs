//! The settings and the state of the merges of a [`Store`].

use super::{Budget, Options, Store, TaskStatus};

impl Store {
    /// Returns the rate limit of the store's merges: see [`Options::budget`].
    pub fn budget(&self) -> &Budget {
        &self.0.options.budget
    }

    /// Takes `merge_trigger`, `merge_trigger_bytes`, `merge_small_file`, `merge_window` and `compression` of
    /// these options, and no other. They apply from the next run of a merge on.
    ///
    /// # Errors
    /// The problems that [`Options::validate`] finds; nothing was changed.
    pub fn set_merge_options(&self, options: &Options) -> Result<(), Vec<String>> {
        options.validate().map(|()| self.0.merges.set_policy(options))
    }

    /// Returns [`Options::merge_trigger`], as last set.
    pub fn merge_trigger(&self) -> u8 {
        self.0.merges.policy().trigger
    }

    /// Returns the status of the running merge, or else of the last one; `None` before the first.
    pub fn merge_status(&self) -> Option<TaskStatus> {
        self.0.merges.status()
    }

    /// Makes a running merge end soon. It loses only its work since its last complete output.
    pub fn stop_merge(&self) {
        self.0.merges.stop();
    }

    /// Sets whether merges also copy files without dead bytes, if many tombstones wait for that. An owner
    /// that deletes ever new keys needs this: one old file keeps all later tombstones.
    pub fn set_frees_tombstones(&self, frees: bool) {
        self.0.merges.frees_tombstones.store(frees, std::sync::atomic::Ordering::Relaxed);
    }

    /// Lets merges follow [`Options::compression`] from now on. Releases up to 0.5.0 cannot open a store with
    /// compressed values, so its owner calls this once it cannot return to them.
    pub fn allow_compression(&self) {
        self.0.merges.may_pack.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Lets merges drop tombstones as early as they can.
    #[doc(hidden)]
    pub fn set_memory_short(&self, short: bool) {
        self.0.merges.memory_short.store(short, std::sync::atomic::Ordering::Relaxed);
    }
}

//! `CASK.WORK`: background work of this node that an operator begins: a merge of all data files with dead
//! records, a verification of all data files, a comparison of all copies. All of it also runs by itself.

use std::sync::Arc;

use caskade_api::{Task, WorkAnswer};

use super::Admin;

/// A question about background work, or its begin.
type Step = fn(&Admin) -> bool;

impl Admin {
    /// Describes the work (`merge`, `scrub`, `repair`), and begins it if `now` is set.
    ///
    /// # Errors
    /// There is no such work.
    pub fn work(&self, kind: &str, now: bool) -> Result<WorkAnswer, String> {
        let kind = kind.to_ascii_lowercase();
        let (is_running, begin): (Step, Step) = match kind.as_str() {
            "merge" => (|admin| admin.merges.try_lock().is_err(), Self::begin_merge),
            "scrub" => {
                (|admin| admin.plane.healer().is_scrub_asked(), |admin| admin.plane.healer().begin_scrub())
            }
            "repair" => (|admin| admin.plane.is_comparing(), |admin| admin.plane.begin_comparison()),
            _ => return Err(format!("'{kind}' is no background work: name merge, scrub or repair")),
        };
        let begun = now && begin(self);
        if begun {
            tracing::info!(work = kind, "an operator has begun background work");
        }
        let own = |task: &Task| task.kind == kind && task.source == task.target;
        Ok(WorkAnswer {
            begun,
            running: is_running(self),
            task: self.plane.report_tasks().into_iter().find(own),
            message: self.describe_work(&kind),
        })
    }

    fn describe_work(&self, kind: &str) -> String {
        let engine = self.plane.engine();
        let stats = engine.stats();
        match kind {
            "merge" => format!(
                "a compaction rewrites all data files that have dead records: {} of {} bytes are dead. \
                 Without a command, the node compacts a file when {} % of it are dead. It also applies the \
                 setting compression to all files",
                stats.disk_bytes.saturating_sub(stats.stored_live_bytes()),
                stats.disk_bytes,
                engine.merge_trigger()
            ),
            "scrub" => format!(
                "a scrub verifies the checksums of the {} complete data files, and restores damaged records \
                 from other copies. Without a command, the node does so all the time at scrub_bytes_per_s",
                engine.sealed_files().len()
            ),
            _ => format!(
                "a repair compares the {} partitions of which this node is primary with their copies, and \
                 makes them equal if they differ. Without a command, the node does so once in \
                 repair_interval_ms",
                self.plane.serving().len()
            ),
        }
    }

    /// Begins a merge of all data files that have dead records. Returns `false` if such a merge is running.
    fn begin_merge(&self) -> bool {
        let Ok(merging) = Arc::clone(&self.merges).try_lock_owned() else { return false };
        let engine = self.plane.engine().clone();
        // The next round of maintenance would be too late for this merge.
        if self.plane.state().uses_protocol_7() {
            engine.allow_compression();
        }
        self.host.spawn(async move {
            let merged = tokio::task::spawn_blocking(move || engine.merge()).await;
            match merged {
                Ok(Ok(merged)) => {
                    tracing::info!(files = merged.files, "the compaction that an operator began is complete");
                }
                Ok(Err(error)) => {
                    tracing::warn!(%error, "the compaction that an operator began failed; no data was lost");
                }
                Err(error) => tracing::warn!(%error, "the compaction that an operator began was cancelled"),
            }
            drop(merging);
        });
        true
    }
}

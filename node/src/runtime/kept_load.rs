//! Keeps the history of this node's load on disk.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::disk::DiskState;
use caskade_base::supervise::Part;

use super::Node;
use crate::member::LoadFile;

/// Interval at which new samples are written; the end of the process takes those since.
const WRITE_PAUSE: Duration = Duration::from_secs(2);

impl Node {
    /// Reads the load of former processes, and begins to write new samples to disk. If the file cannot be
    /// opened, the node forgets its load when it stops.
    pub(super) fn keep_load(self: &Arc<Self>, data_dir: &Path) {
        match LoadFile::open(data_dir) {
            Ok((file, former)) => {
                self.member.restore_load(former);
                let writing =
                    self.host.spawn_essential(Part::EventFile, Arc::clone(self).run_load_file(file));
                self.tasks.lock().push(writing);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot open the file of the load: it ends with this process")
            }
        }
    }

    async fn run_load_file(self: Arc<Self>, mut file: LoadFile) {
        let mut has_failed = false;
        loop {
            tokio::time::sleep(WRITE_PAUSE).await;
            // The last free bytes are for the files that the node cannot do without.
            if matches!(self.plane.disks().own_state(), DiskState::Minimum | DiskState::Full) {
                continue;
            }
            let samples = self.member.unwritten_load(file.is_full());
            let writing = tokio::task::spawn_blocking(move || {
                let written = file.write(&samples);
                (file, written)
            });
            let Ok((open, written)) = writing.await else { return };
            file = open;
            if let (Err(error), false) = (&written, has_failed) {
                tracing::warn!(%error, "cannot write the load to disk: new samples end with this process");
            }
            has_failed = written.is_err();
        }
    }
}

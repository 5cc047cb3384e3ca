//! Limits the clusters that run concurrently, over all test processes of one target directory.

use std::fs::{File, OpenOptions, TryLockError};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::binaries::profile_folder;

/// Maximum number of clusters. Every node syncs each batch of writes: more clusters would disturb each
/// other's timing. One single node may run beside them.
const CLUSTERS_MAX: usize = 4;
const RETRY: Duration = Duration::from_millis(50);
/// Longer than the time limits of all tests that can be ahead.
const WAIT_MAX: Duration = Duration::from_secs(900);

/// Permission to run one cluster. Dropping it, or the end of the process, releases it.
#[derive(Debug)]
pub(crate) struct Permit {
    _locked: File,
}

impl Permit {
    /// Waits for a free permit. `is_single`: the test begins with one node.
    ///
    /// # Errors
    /// The lock files cannot be opened, or no permit was free for 15 minutes.
    pub(crate) async fn acquire(is_single: bool) -> Result<Self> {
        let folder = profile_folder()?;
        // A cluster under test uses a third of a processor on average, and all of them at times.
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let clusters = (processors + 1).min(CLUSTERS_MAX);
        for _ in 0..(WAIT_MAX.as_millis() / RETRY.as_millis()) {
            for place in (0..clusters + usize::from(is_single)).rev() {
                let path = folder.join(format!("caskade-tests-{place}.lock"));
                let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
                let file = file.with_context(|| format!("opening {}", path.display()))?;
                match file.try_lock() {
                    Ok(()) => return Ok(Self { _locked: file }),
                    Err(TryLockError::WouldBlock) => {}
                    Err(TryLockError::Error(error)) => {
                        return Err(error).with_context(|| format!("locking {}", path.display()));
                    }
                }
            }
            tokio::time::sleep(RETRY).await;
        }
        bail!("clusters of other tests have held all permits for {WAIT_MAX:?}")
    }
}

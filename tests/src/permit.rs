//! Shares the processors among the tests of all test processes of one target directory.
//!
//! Each fifth of a processor is a lock file. Only one test at a time collects fifths, so light tests
//! never starve a heavy one, and no two tests wait for each other.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::binaries::profile_folder;
use crate::demand::Demand;

/// Maximum of the processors that count. More clusters would wait for the syncs of one disk.
const PROCESSORS_MAX: usize = 3;
const RETRY: Duration = Duration::from_millis(20);
/// Longer than the time limit of any test.
const WAIT_MAX: Duration = Duration::from_secs(900);

/// Permission to run one test. Dropping it, or the end of the process, releases it.
#[derive(Debug)]
pub(crate) struct Permit {
    _fifths: BTreeMap<usize, File>,
}

impl Permit {
    /// Blocks until the machine has room for the running test. `has_cluster`: it starts several nodes.
    ///
    /// # Errors
    /// The lock files cannot be opened, or other tests have kept their permits for 15 minutes.
    pub(crate) fn acquire(has_cluster: bool) -> Result<Self> {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let wanted = Demand::of_this_test().fifths(has_cluster);
        Self::collect(&profile_folder()?, wanted, 5 * processors.min(PROCESSORS_MAX), WAIT_MAX)
    }

    fn collect(folder: &Path, wanted: usize, total: usize, wait_max: Duration) -> Result<Self> {
        let open = |name: &str| {
            let path = folder.join(format!("caskade-tests-{name}.lock"));
            File::create(&path).with_context(|| format!("opening {}", path.display()))
        };
        let turn = open("turn")?;
        turn.lock().context("waiting for the turn to take a permit")?;
        let began = Instant::now();
        let mut fifths = BTreeMap::new();
        loop {
            for number in 0..total {
                let file = open(&number.to_string())?;
                match file.try_lock() {
                    Ok(()) => drop(fifths.insert(number, file)),
                    Err(TryLockError::WouldBlock) => {}
                    Err(TryLockError::Error(error)) => return Err(error).context("locking a permit"),
                }
                if fifths.len() >= wanted.min(total) {
                    return Ok(Self { _fifths: fifths });
                }
            }
            ensure!(began.elapsed() < wait_max, "other tests have kept their permits for {wait_max:?}");
            std::thread::sleep(RETRY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_never_exceed_the_machine_and_the_largest_one_excludes_all_others() {
        let folder = tempfile::tempdir().unwrap();
        let take = |wanted| Permit::collect(folder.path(), wanted, 8, WAIT_MAX).unwrap();
        let is_refused = |wanted| Permit::collect(folder.path(), wanted, 8, Duration::ZERO).is_err();
        let running = [take(3), take(3)];
        assert!(is_refused(3) && is_refused(usize::MAX));
        drop((take(2), running));
        let _alone = take(usize::MAX);
        assert!(is_refused(1));
    }
}

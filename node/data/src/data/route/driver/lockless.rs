//! The commit where nothing can be locked: under peer protocol 1, and on a store that is no node.
//!
//! A primary repeats the steps of the evaluation. Invariant: that has no effect if any key has changed since
//! it was read.

use bytes::Bytes;

use super::inputs::of_read;
use super::locking::{Attempt, Halt};
use super::plain::Outcomes;
use super::store::Driver;
use crate::kv::{Action, Entry, Failure, Operation, Outcome, Step, Transaction};

impl Driver {
    /// Returns the records of keys at one moment.
    pub(super) async fn read_without_locks(&self, keys: &[Bytes]) -> Result<Vec<Option<Entry>>, Failure> {
        let step = |key: &Bytes| Step::One(Operation { key: key.clone(), action: Action::ReadRecord });
        let reads = Transaction { watched: Vec::new(), steps: keys.iter().map(step).collect() };
        let outcomes = self.submit(reads).await.map_err(of_read)?.unwrap_or_default();
        Ok(outcomes
            .into_iter()
            .map(|it| if let Ok(Outcome::Entry(entry)) = it { entry } else { None })
            .collect())
    }
}

impl Attempt<'_> {
    /// Commits the last round, and returns the outcomes of the steps that are parts of the work.
    pub(super) async fn commit_without_locks(&self) -> Result<Outcomes, Halt> {
        let all = self.driver.submit(self.replayed()).await?.ok_or(Halt::Conflict)?;
        Ok(self.places.iter().filter_map(|place| all.get(*place).cloned()).collect())
    }

    /// Returns the steps of the last round, as a transaction that is void if any key has changed.
    fn replayed(&self) -> Transaction {
        let mut workspace = self.workspace.lock();
        let steps = workspace.replay.take().unwrap_or_default();
        let keys = workspace.inputs.keys.iter();
        let watched = keys.map(|(key, entry)| (key.clone(), entry.as_ref().map_or(0, |entry| entry.version)));
        Transaction { watched: watched.collect(), steps }
    }
}

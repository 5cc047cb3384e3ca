//! An attempt where nothing can be locked: under peer protocol 1, and on a store that is no node.
//!
//! A primary repeats the steps of the evaluation. Invariant: that has no effect if any key has changed since
//! it was read.

use bytes::Bytes;

use super::attempt::{Attempt, Halt, ROUNDS_MAX, Results, too_many_rounds};
use super::inputs::of_read;
use super::store::Driver;
use super::workspace::REPLAYED;
use crate::kv::{Action, Entry, Failure, Operation, Outcome, Step, Transaction};

impl Driver {
    /// Returns the records of keys at one moment.
    async fn read_without_locks(&self, keys: &[Bytes]) -> Result<Vec<Option<Entry>>, Failure> {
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
    pub(super) async fn run_without_locks(mut self) -> Result<Results, Halt> {
        self.note_keys(false)?;
        self.weigh_keys().await;
        self.read_unlocked(0).await?;
        let mut count = self.group.members.len();
        for round in 0..ROUNDS_MAX {
            self.begin_round(round, REPLAYED, false);
            let (results, abort) = self.evaluate(&mut count, &mut || ()).await;
            if let Some(from) = self.add_guesses().await?
                && !self.read_unlocked(from).await?
            {
                continue;
            }
            let Some(abort) = abort else { return self.commit_without_locks(results).await };
            if !self.driver.expel(self.group, results.len(), &abort) {
                if self.doubts(&abort) {
                    self.commit_without_locks(Results::new()).await?;
                }
                return Err(Halt::Aborted(abort));
            }
        }
        Err(too_many_rounds())
    }

    async fn read_unlocked(&self, from: usize) -> Result<bool, Halt> {
        self.note_records(from, self.driver.read_without_locks(&self.keys[from..]).await?, Vec::new())
    }

    async fn commit_without_locks(&self, mut results: Results) -> Result<Results, Halt> {
        let counts = self.take_outcomes(&mut results, &mut Vec::new());
        drop(self.workspace.lock().take_draft());
        let all = self.driver.submit(self.replayed()).await?.ok_or(Halt::Conflict)?;
        let outcomes = self.places.iter().filter_map(|place| all.get(*place).cloned()).collect();
        Ok(self.conclude(results, counts, outcomes, Vec::new()).await)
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

//! Counts or lists the keys of a database as one state, without a pause of the writers: a *census*.
//!
//! The entry node takes all primaries through the [`Step`]s, one after the other. The result has the writes
//! before each primary's *mark*, and those later ones that make it whole: the other shares of their
//! transactions, and the earlier writes of the keys of these shares. All of them were committed before the
//! last step began, so that step finds them.
//!
//! Invariant (rule R35): the result has each transaction whole or not at all, a prefix of the writes of each
//! key, and all that was acknowledged before the census began. A change of a primary repeats the census.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::databases::Namespace;
use caskade_base::id::{NodeId, Partition};
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::{Database, Space, home_of};
use caskade_kv::Failure;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::sums::UNSERVED_MS_MAX;
use super::walker::{Reach, UNSERVED_PAUSE, Walker};
use crate::cells::PrimaryState;
use crate::message::census::{CensusAnswer, CensusRequest, Step};
use crate::message::{Answer, Request};
use crate::partition::Phase;
use crate::shared::{Census, CensusName, Recorded, Tally, Written};

/// Time after which a primary ends a count by itself, because its entry node may be down. The count then
/// needs another attempt.
const COUNT_MS_MAX: u64 = 30_000;
/// The same for a list.
const LIST_MS_MAX: u64 = 600_000;

/// One attempt of an entry node. Dropping it ends the census on its primaries.
struct Attempt<'a> {
    walker: &'a Walker,
    id: (u64, u64),
    primaries: BTreeMap<NodeId, Vec<Partition>>,
}

/// The answer that has ended an attempt, and a partition of its node.
type Setback = (Answer, Partition);

impl Walker {
    /// Returns the number of the keys of a database in one state. Under peer protocol 6 it only adds up the
    /// counts of the partitions.
    ///
    /// # Errors
    /// A partition is not served, or a transaction in it is not finished.
    pub async fn count_at_once(&self, reach: Reach, namespace: Namespace) -> Result<u64, Failure> {
        if !self.shared.state().uses_protocol_7() {
            return self.count_within(reach, namespace.stored).await;
        }
        let nothing = |_| std::future::ready(Ok::<(), Failure>(()));
        let ((), tally) = self.census((reach, namespace, Vec::new()), UNSERVED_MS_MAX, nothing).await?;
        Ok(tally.keys.try_into().unwrap_or(0))
    }

    /// Runs a walk over the keys of a database that match one of the globs. Returns its result, the
    /// corrections that make it one state, and the number of all keys in that state. The corrections are
    /// stored keys, and whether each exists. Under peer protocol 6 there are none.
    /// The walk gets the partitions that it can skip, ascending, and may run several times.
    ///
    /// # Errors
    /// That of the walk, or as [`Walker::count_at_once`].
    pub async fn list_at_once<T, E: From<Failure>, F: Future<Output = Result<T, E>>>(
        &self,
        (reach, namespace, patterns): (Reach, Namespace, Vec<Bytes>),
        walk: impl Fn(Option<Vec<Partition>>) -> F,
    ) -> Result<(T, BTreeMap<Bytes, bool>, u64), E> {
        if !self.shared.state().uses_protocol_7() {
            return Ok((
                walk(None).await?,
                BTreeMap::new(),
                self.count_within(reach, namespace.stored).await?,
            ));
        }
        let (listed, tally) = self.census((reach, namespace, patterns), u64::MAX, walk).await?;
        Ok((listed, tally.changed, tally.keys.try_into().unwrap_or(0)))
    }

    /// Repeats attempts. `unserved_ms`: the longest wait for a primary, within the time limit of a request.
    async fn census<T, E: From<Failure>, F: Future<Output = Result<T, E>>>(
        &self,
        (reach, namespace, patterns): (Reach, Namespace, Vec<Bytes>),
        unserved_ms: u64,
        walk: impl Fn(Option<Vec<Partition>>) -> F,
    ) -> Result<(T, Tally), E> {
        let home = namespace.is_together.then(|| home_of(namespace.stored));
        let partitions = home.map_or(all_partitions(), |home| home..home + 1);
        let (began, mut walked) = (Instant::now(), None);
        loop {
            let (answer, partition) = 'attempt: {
                let primaries = match self.by_primary(partitions.clone().filter(|it| self.covers(reach, *it)))
                {
                    Ok(primaries) => primaries,
                    Err(partition) => break 'attempt (self.shared.not_primary(), partition),
                };
                let id = (self.shared.time.now_ms(), self.shared.frozen.next_census());
                let attempt = Attempt { walker: self, id, primaries };
                let vacant = match attempt.begin(namespace.stored, &patterns).await {
                    Ok(vacant) => vacant,
                    Err(setback) => break 'attempt setback,
                };
                let walk_began = Instant::now();
                let result = walk(Some(vacant)).await?;
                walked.get_or_insert(walk_began.elapsed());
                match attempt.finish().await {
                    Ok(tally) => return Ok((result, tally)),
                    Err(setback) => setback,
                }
            };
            // A long walk gets a second attempt, too.
            let waited_ms = began.elapsed().saturating_sub(walked.unwrap_or_default()).as_millis() as u64;
            let timeout_ms = self.shared.live.request_timeout_ms();
            let failure = match answer {
                // The journal is being restored.
                Answer::Failed(Failure::Damaged(_)) if waited_ms < timeout_ms.min(unserved_ms) => None,
                Answer::Failed(failure) => Some(failure),
                Answer::Locked => (waited_ms >= timeout_ms).then(|| self.blocked()),
                _ if waited_ms < timeout_ms.min(unserved_ms) => self.shared.no_member(),
                _ => Some(self.shared.no_primary(partition, waited_ms)),
            };
            failure.map_or(Ok(()), Err)?;
            sleep(UNSERVED_PAUSE).await;
        }
    }

    async fn ask_census(&self, node: NodeId, request: CensusRequest) -> Answer {
        match node == self.shared.node {
            true => self.answer_census(node, request).await,
            false => self.shared.ask(node, &Request::Census(request)).await,
        }
    }

    /// Does one step of a census of the node `from`.
    pub(crate) async fn answer_census(&self, from: NodeId, request: CensusRequest) -> Answer {
        let (name, is_last) = ((from, request.id), matches!(request.step, Step::Collect | Step::End));
        let answer = match request.step {
            Step::Begin { partitions, stored, patterns } => {
                self.begin_here(name, &partitions, stored, patterns)
            }
            Step::Settle => self.settle_here(name).await.map(|()| CensusAnswer::Done),
            Step::Mark => self.with_recorded(name, |recorded| {
                recorded.later.get_or_insert_default();
                CensusAnswer::Done
            }),
            Step::Collect => self.collect_here(name).await,
            Step::End => Ok(CensusAnswer::Done),
        };
        if is_last || answer.is_err() {
            self.shared.frozen.end_censuses(|census| census.name == name);
        }
        answer.map_or_else(|answer| answer, |answer| Answer::Census(Box::new(answer)))
    }

    fn begin_here(
        &self,
        name: CensusName,
        partitions: &[Partition],
        stored: Database,
        patterns: Vec<Bytes>,
    ) -> Result<CensusAnswer, Answer> {
        let shared = &self.shared;
        let until_ms =
            shared.host.monotonic_ms() + if patterns.is_empty() { COUNT_MS_MAX } else { LIST_MS_MAX };
        let recorded = Mutex::new(Some(Recorded::default()));
        let census = Arc::new(Census { name, stored, patterns, until_ms, recorded });
        if !shared.frozen.begin_census(&census) {
            let text = "too many KEYS and DBSIZE run at this time; nothing was done; retry";
            return Err(Answer::Failed(Failure::Refused(text.to_owned())));
        }
        let count = |partition, primary: &PrimaryState| {
            let keys = shared.engine.space_stats(partition, Space::Keys(stored)).live_keys;
            let mut recorded = census.recorded.lock();
            let recorded = recorded.as_mut().filter(|_| primary.phase() == Phase::Serving)?;
            recorded.terms.insert(partition, primary.term());
            recorded.tally.keys = recorded.tally.keys.saturating_add_unsigned(keys);
            Some(keys)
        };
        let mut occupied = Vec::new();
        for &partition in partitions.iter().filter(|partition| all_partitions().contains(partition)) {
            let keys = self.cells.read_primary(partition, |primary| count(partition, primary)).flatten();
            if keys.ok_or_else(|| shared.not_primary())? > 0 || shared.damage.is_in(partition) {
                occupied.push(partition);
            }
        }
        Ok(CensusAnswer::Begun(occupied))
    }

    fn with_recorded<T>(&self, name: CensusName, work: impl FnOnce(&mut Recorded) -> T) -> Result<T, Answer> {
        let census = self.shared.frozen.census(name).ok_or_else(|| self.shared.not_primary())?;
        let text =
            "too many keys have changed during this command; nothing was done; use SCAN, or INFO keyspace";
        census.recorded.lock().as_mut().map(work).ok_or_else(|| Answer::Failed(Failure::Refused(text.into())))
    }

    async fn settle_here(&self, name: CensusName) -> Result<(), Answer> {
        let partitions = self.with_recorded(name, |it| Vec::from_iter(it.terms.keys().copied()))?;
        self.wait_for_shares(&partitions).await
    }

    async fn collect_here(&self, name: CensusName) -> Result<CensusAnswer, Answer> {
        self.settle_here(name).await?;
        let Recorded { terms, tally, later, .. } = self.with_recorded(name, std::mem::take)?;
        // Only a primary's own publications are recorded, and a new term may begin empty.
        let is_same = |(partition, term)| {
            self.cells.read_primary(partition, |it| it.term() == term && it.phase() == Phase::Serving)
                == Some(true)
        };
        let is_whole = terms.into_iter().all(is_same) && self.shared.lease.is_held();
        let later = later.filter(|_| is_whole).ok_or_else(|| self.shared.not_primary())?;
        Ok(CensusAnswer::Collected(tally, later))
    }
}

impl Attempt<'_> {
    /// Returns the partitions without keys, ascending. The records have all keys that these get later.
    async fn begin(&self, stored: Database, patterns: &[Bytes]) -> Result<Vec<Partition>, Setback> {
        let begin = |partitions: &[Partition]| Step::Begin {
            partitions: partitions.to_vec(),
            stored,
            patterns: patterns.to_vec(),
        };
        let mut occupied = BTreeSet::new();
        for answer in self.ask_all(begin).await? {
            if let CensusAnswer::Begun(partitions) = answer {
                occupied.extend(partitions);
            }
        }
        Ok(all_partitions().filter(|partition| !occupied.contains(partition)).collect())
    }

    async fn finish(mut self) -> Result<Tally, Setback> {
        self.ask_all(|_| Step::Settle).await?;
        self.ask_all(|_| Step::Mark).await?;
        let (mut sum, mut all_later) = (Tally::default(), Vec::new());
        for answer in self.ask_all(|_| Step::Collect).await? {
            if let CensusAnswer::Collected(tally, later) = answer {
                sum.keys = sum.keys.saturating_add(tally.keys);
                sum.changed.extend(tally.changed);
                sum.transactions.extend(tally.transactions);
                all_later.extend(later);
            }
        }
        self.primaries.clear();
        Ok(made_whole(sum, all_later))
    }

    /// Asks all primaries at one time; fails with the first that does.
    async fn ask_all(&self, step: impl Fn(&[Partition]) -> Step) -> Result<Vec<CensusAnswer>, Setback> {
        let mut asked = Vec::new();
        for (node, partitions) in &self.primaries {
            // This node's own step runs at once, so it comes last: the others work meanwhile.
            let place = if *node == self.walker.shared.node { asked.len() } else { 0 };
            asked.insert(place, self.ask(*node, step(partitions), partitions.first().copied().unwrap_or(0)));
        }
        try_join_all(asked).await
    }

    async fn ask(&self, node: NodeId, step: Step, partition: Partition) -> Result<CensusAnswer, Setback> {
        match self.walker.ask_census(node, CensusRequest { id: self.id, step }).await {
            Answer::Census(answer) => Ok(*answer),
            answer => Err((answer, partition)),
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        for node in self.primaries.keys().copied() {
            let (walker, end) = (self.walker.clone(), CensusRequest { id: self.id, step: Step::End });
            self.walker.shared.host.spawn(async move { drop(walker.ask_census(node, end).await) });
        }
    }
}

/// Adds those later writes that the sum depends on. `later` has the writes of each key in their order.
fn made_whole(mut sum: Tally, later: Vec<Written>) -> Tally {
    let mut are_needed = vec![false; later.len()];
    loop {
        let (known, mut positions) = (sum.transactions.len(), BTreeSet::new());
        for (written, is_needed) in later.iter().zip(&mut are_needed).rev() {
            *is_needed = written.transaction.is_some_and(|id| sum.transactions.contains(&id))
                || written.changes.iter().any(|change| positions.contains(&change.position));
            if *is_needed {
                sum.transactions.extend(written.transaction);
                positions.extend(written.changes.iter().map(|change| change.position));
            }
        }
        if sum.transactions.len() == known {
            break;
        }
    }
    later.into_iter().zip(are_needed).filter(|(_, is_needed)| *is_needed).for_each(|(it, _)| sum.add(it));
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::KeyChange;

    fn share(transaction: u128, key: &'static str, is_live: bool) -> Written {
        let (position, key) = (key.as_bytes()[0].into(), Some(key.into()));
        let changes = vec![KeyChange { position, was_live: !is_live, is_live, key }];
        Written { transaction: Some(transaction), changes }
    }

    #[test]
    fn share_before_a_mark_brings_its_transaction_and_the_earlier_ones_of_its_keys() {
        // A key is renamed from a to b, c and d. Only the creation of c precedes the mark of its node.
        let mut sum = Tally { keys: 1, ..Tally::default() };
        sum.add(share(2, "c", true));
        let nodes = [
            vec![share(1, "b", true), share(2, "b", false)],
            vec![share(3, "c", false)],
            vec![share(1, "a", false), share(3, "d", true)],
        ];
        let sum = made_whole(sum, nodes.concat());
        let changed = [("a".into(), false), ("b".into(), false), ("c".into(), true)];
        assert_eq!((sum.keys, sum.changed), (1, changed.into()));
    }
}

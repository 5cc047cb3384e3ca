//! Empties whole partitions for a flush, by an entry of the topology log instead of a tombstone for each key.
//!
//! This is a short cut: the flush walks all partitions afterwards, which waits for the stopped primaries, and
//! deletes the keys that are left. A primary declines if a history or a backup needs each
//! deletion, if its copy is damaged, or if it has keys of a database that must stay.

use std::time::Duration;

use caskade_base::id::{NodeId, Partition};
use caskade_cluster::state::terms::TERM_MAX;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::{Database, Space, is_receipt};
use caskade_kv::Failure;
use futures::future::join_all;

use super::walker::Walker;
use crate::cells::{PrimaryState, Role};
use crate::message::{Answer, Emptying, Request};

/// Upper bound of the receipts and alarms that a primary reads under its lock. With more it declines.
const OWN_RECORDS_MAX: usize = 1024;
/// Upper bound of the attempts to stop a primary between two transactions.
const TRIES_MAX: usize = 20;
/// Pause between two such attempts.
const TRY_PAUSE: Duration = Duration::from_millis(10);

impl Walker {
    /// Has those partitions emptied whose primaries agree. `only`: all other databases must stay.
    /// Returns the number of the primaries that have stopped for it.
    ///
    /// # Errors
    /// A node has not answered. It may still stop its primaries, up to the cluster time `until_ms`.
    pub async fn empty_partitions(&self, only: Option<Database>, until_ms: u64) -> Result<u64, Failure> {
        let by_node = self.by_primary(all_partitions()).ok();
        let ask = async |(node, partitions): (NodeId, Vec<Partition>)| {
            let emptying = Emptying { partitions, only, until_ms };
            let answer = match node == self.shared.node {
                true => self.local_empty(emptying).await,
                false => self.shared.ask(node, &Request::Empty(emptying)).await,
            };
            let failure = || format!("node {} did not answer; repeat the command", self.shared.name_of(node));
            if let Answer::Count(stopped) = answer { Ok(stopped) } else { Err(Failure::Unknown(failure())) }
        };
        join_all(by_node.into_iter().flatten().map(ask)).await.into_iter().sum()
    }

    /// Stops this node's primaries that agree to an empty term.
    pub(crate) async fn local_empty(&self, mut emptying: Emptying) -> Answer {
        emptying.partitions.retain(|partition| all_partitions().contains(partition));
        let mut stopped = 0;
        for _ in 0..TRIES_MAX {
            let (walker, asked) = (self.clone(), emptying.clone());
            let stop_all = move || Vec::from_iter(asked.partitions.iter().map(|it| walker.stop(*it, &asked)));
            let results = self.shared.readers.run(stop_all).await;
            stopped += results.iter().filter(|result| **result == Some(true)).count() as u64;
            let mut results = results.into_iter();
            emptying.partitions.retain(|_| results.next() == Some(Some(false)));
            if emptying.partitions.is_empty() {
                break;
            }
            tokio::time::sleep(TRY_PAUSE).await;
        }
        Answer::Count(stopped)
    }

    /// Returns whether the primary has stopped; `None` if it declines for good. Blocks.
    fn stop(&self, partition: Partition, emptying: &Emptying) -> Option<bool> {
        // Checks role and lease, and has the journal read.
        self.cells.open_shares(partition)?.ok()?;
        // Brings these records into the page cache, so that the lock does not wait for the disk.
        drop(self.shared.engine.space_page(partition, Space::Other, 0, OWN_RECORDS_MAX, |_| false));
        self.cells.with_role(partition, |role| match role {
            Role::Primary(primary) => self.stop_primary(partition, primary, emptying),
            _ => None,
        })
    }

    fn stop_primary(
        &self,
        partition: Partition,
        primary: &mut PrimaryState,
        asked: &Emptying,
    ) -> Option<bool> {
        let (shared, engine) = (&self.shared, &self.shared.engine);
        let keys = engine.client_stats(partition).live_keys;
        let flushed =
            asked.only.map_or(keys, |only| engine.space_stats(partition, Space::Keys(only)).live_keys);
        // The deletions are refused, with the reason.
        primary.set_followers_min(shared.redundancy.followers_min());
        let needs_deletions = engine.keeps_history()
            || primary.lacks_followers()
            // Each emptying uses a term, and failovers must never run out of them.
            || primary.term() > TERM_MAX / 2
            || shared.frozen.has(partition);
        let is_late = shared.time.now_ms() > asked.until_ms;
        if keys == 0 || flushed < keys || needs_deletions || is_late || shared.damage.is_in(partition) {
            return None;
        }
        let own = engine.space_page(partition, Space::Other, 0, OWN_RECORDS_MAX, |it| is_receipt(&it.key));
        let receipts = own.ok().filter(|page| page.next.is_none())?.keys;
        let expiry_ms = receipts.iter().map(|receipt| receipt.expiry_ms).max().unwrap_or(0);
        Some(primary.stop_to_empty(asked.only, expiry_ms, shared.host.monotonic_ms()))
    }
}

//! Pages of the cluster's keys in key order.
//!
//! Keys are spread over the partitions by a hash. So every primary returns the first keys of its partitions,
//! and the pages are merged up to the end of the page that ends first. Invariant: a page counts only if each
//! partition was served by the answering node before and after the read; else it is requested again. Rejects
//! the request unless every node has the ordered index (`index = "ordered"`).

use std::time::Duration;

use bytes::Bytes;
use caskade_base::databases::Namespace;
use caskade_base::id::{NodeId, Partition};
use caskade_engine::error::ScanError;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::home_of;
use caskade_kv::{ActionError, Failure};
use tokio::time::Instant;

use super::key_range::KeyRange;
use super::walker::Walker;
use crate::message::{Answer, Request};
use crate::peers::ask::damaged;

/// Pause before a page is requested again because a partition was not served.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Upper bound of the keys of one page.
// docs/limits.md#keys-and-values: Keys of one CASK.RANGE or CASK.PREFIX call | the next call continues
const PAGE_KEYS_MAX: usize = 10_000;

/// One page of keys in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeysInOrder {
    /// The keys.
    pub keys: Vec<Bytes>,
    /// Key after which the next page begins; `None`: this is the last page.
    pub next: Option<Bytes>,
}

/// Merges pages of several stores. The result ends where the first of the pages ends: only up to there all
/// are complete.
fn merge(pages: Vec<KeysInOrder>, limit: usize) -> KeysInOrder {
    let horizon = pages.iter().filter_map(|page| page.next.clone()).min();
    let mut keys: Vec<Bytes> = pages.into_iter().flat_map(|page| page.keys).collect();
    keys.retain(|key| horizon.as_ref().is_none_or(|horizon| key <= horizon));
    keys.sort_unstable();
    let next = if keys.len() > limit { keys.get(limit - 1).cloned() } else { horizon };
    keys.truncate(limit);
    KeysInOrder { keys, next }
}

impl Walker {
    /// Returns a page of live keys of a range in key order: `limit` keys, or all keys up to `next`. Range and
    /// page have the client's names.
    ///
    /// # Errors
    /// A partition is not served, or a node has no ordered index.
    pub async fn keys_in_order_of(
        &self,
        namespace: Namespace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<KeysInOrder, Failure> {
        let deadline = Instant::now() + Duration::from_millis(self.shared.live.request_timeout_ms());
        let limit = limit.clamp(1, PAGE_KEYS_MAX);
        loop {
            match self.pages(namespace, range, limit).await? {
                Ok(pages) => return Ok(merge(pages, limit)),
                Err(failure) if Instant::now() >= deadline => return Err(failure),
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Requests one page from every primary. Returns the pages, or a failure that may pass.
    async fn pages(
        &self,
        namespace: Namespace,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Result<Vec<KeysInOrder>, Failure>, Failure> {
        let unserved = |partition| self.shared.no_primary(partition, self.shared.live.request_timeout_ms());
        let by_node = match namespace.is_together {
            true => self.by_primary([home_of(namespace.stored)]),
            false => self.by_primary(range.partitions()),
        };
        let by_node = match by_node {
            Ok(by_node) => by_node,
            Err(partition) => return Ok(Err(unserved(partition))),
        };
        let ask = |(node, partitions): (NodeId, Vec<Partition>)| async move {
            let first = partitions.first().copied().unwrap_or_default();
            let (range, limit) = (range.clone(), limit as u32);
            let answer = if node == self.shared.node {
                let own = partitions.clone();
                let read = move |walker: &Self| walker.local_keys_in_order(namespace, &own, &range, limit);
                self.after_shares(&partitions, read).await
            } else if namespace != Namespace::default() {
                self.shared.ask(node, &Request::KeysInOrderOf { namespace, partitions, range, limit }).await
            } else {
                self.shared.ask(node, &Request::KeysInOrder { partitions, range, limit }).await
            };
            (first, answer)
        };
        let answers = futures::future::join_all(by_node.into_iter().map(ask)).await;
        let mut pages = Vec::with_capacity(answers.len());
        for (first, answer) in answers {
            match answer {
                Answer::KeysInOrder { keys, next } => pages.push(KeysInOrder { keys, next }),
                Answer::Failed(Failure::Damaged(_)) => return Ok(Err(unserved(first))),
                Answer::Locked => return Ok(Err(self.blocked())),
                Answer::Failed(failure) => return Err(failure),
                _ => return Ok(Err(unserved(first))),
            }
        }
        Ok(Ok(pages))
    }

    /// Returns the first keys of a range in these partitions, if this node serves all of them.
    pub(crate) fn local_keys_in_order(
        &self,
        namespace: Namespace,
        partitions: &[Partition],
        range: &KeyRange,
        limit: u32,
    ) -> Answer {
        let serves_all = || {
            partitions
                .iter()
                .all(|partition| all_partitions().contains(partition) && self.cells.serves(*partition))
        };
        if !serves_all() {
            return self.shared.not_primary();
        }
        if let Some(partition) = partitions.iter().find(|partition| self.shared.damage.is_in(**partition)) {
            return Answer::Failed(self.shared.damage.lost(&self.shared.state(), *partition));
        }
        let start = range.start.as_ref().map(|key| &key[..]);
        let end = range.end.as_ref().map(|key| &key[..]);
        let (engine, stored, placement) = (&self.shared.engine, namespace.stored, namespace.placement());
        let page = match engine.database_range_page(stored, placement, partitions, start, end, limit as usize)
        {
            Ok(page) => page,
            Err(ScanError::Read(error)) => return Answer::Failed(damaged(&error)),
            Err(ScanError::NoOrderedIndex) => {
                return Answer::Failed(Failure::Action(ActionError::NoOrderedIndex));
            }
        };
        let keys = self.visible(page.keys);
        // A partition may have moved, and its data been dropped, during the read.
        if serves_all() { Answer::KeysInOrder { keys, next: page.next } } else { self.shared.not_primary() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(keys: &[&'static str], next: Option<&'static str>) -> KeysInOrder {
        KeysInOrder { keys: keys.iter().map(|key| Bytes::from(*key)).collect(), next: next.map(Bytes::from) }
    }

    #[test]
    fn pages_are_merged_up_to_where_the_first_of_them_ends() {
        let pages = || vec![page(&["a", "d"], Some("d")), page(&["b", "c", "e"], None)];
        assert_eq!(merge(pages(), 10), page(&["a", "b", "c", "d"], Some("d")));
        assert_eq!(merge(pages(), 2), page(&["a", "b"], Some("b")));
        assert_eq!(merge(vec![page(&["b"], None), page(&["a"], None)], 2), page(&["a", "b"], None));
        assert_eq!(merge(vec![page(&[], Some("b")), page(&["c"], None)], 2), page(&[], Some("b")));
    }
}

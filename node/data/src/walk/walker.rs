//! The part of the data plane that answers requests about many keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::{NodeId, Partition};
use caskade_engine::scan::KeyInfo;
use caskade_engine::spaces::is_internal;
use caskade_kv::Failure;
use tokio::time::Instant;

use crate::cells::Cells;
use crate::message::{Answer, Request};
use crate::shared::Shared;

/// Pause before a request is repeated because one of the records is damaged.
const DAMAGED_PAUSE: Duration = Duration::from_millis(200);
/// Pause before a request is repeated because no node serves the partition.
pub(super) const UNSERVED_PAUSE: Duration = Duration::from_millis(20);

/// The partitions that a walk covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reach {
    /// All.
    #[default]
    Cluster,
    /// Those of which no other node is the primary. So a walk fails for a partition without one, and does not
    /// leave it out unnoticed.
    OwnPartitions,
}

/// Answers requests about the keys of many partitions, with the help of their primaries.
#[derive(Clone)]
pub struct Walker {
    pub(super) shared: Arc<Shared>,
    pub(super) cells: Arc<Cells>,
}

impl Walker {
    /// Creates the walker of a node.
    pub(crate) fn new(cells: &Arc<Cells>) -> Self {
        Self { shared: Arc::clone(&cells.shared), cells: Arc::clone(cells) }
    }

    /// Returns the result of a step that reads records, from a reader thread if one is cold.
    pub(crate) async fn step<T: Send + 'static>(&self, read: impl Fn(&Self) -> T + Send + 'static) -> T {
        let walker = self.clone();
        self.shared.readers.read(move || read(&walker)).await
    }

    /// Returns the keys that clients can see: without expired ones and those that nodes reserve.
    pub(super) fn visible(&self, keys: Vec<KeyInfo>) -> Vec<Bytes> {
        let now_ms = self.shared.time.now_ms();
        let correction = self.shared.correction();
        let is_live = |key: &KeyInfo| !correction.has_expired(key.expiry_ms, now_ms);
        let visible = keys.into_iter().filter(|key| is_live(key) && !is_internal(&key.key));
        visible.map(|key| key.key).collect()
    }

    /// Returns whether a walk covers the partition now.
    pub(super) fn covers(&self, reach: Reach, partition: Partition) -> bool {
        let primary = || self.shared.view.load().primaries.get(usize::from(partition)).copied().flatten();
        reach == Reach::Cluster || primary().is_none_or(|node| node == self.shared.node)
    }

    /// Groups partitions by their primaries.
    ///
    /// # Errors
    /// This partition has no primary that is up.
    pub(super) fn by_primary(
        &self,
        partitions: impl IntoIterator<Item = Partition>,
    ) -> Result<BTreeMap<NodeId, Vec<Partition>>, Partition> {
        let view = self.shared.view.load();
        let mut by_node: BTreeMap<NodeId, Vec<Partition>> = BTreeMap::new();
        for partition in partitions {
            let node = view.primaries.get(usize::from(partition)).copied().flatten().ok_or(partition)?;
            by_node.entry(node).or_default().push(partition);
        }
        Ok(by_node)
    }

    /// Asks the primary of a partition, until it answers or the time limit of requests is over. `local`
    /// answers if that is this node.
    ///
    /// # Errors
    /// No node serves the partition, or the request failed for good.
    pub(super) async fn ask_primary<F: Future<Output = Answer>>(
        &self,
        partition: Partition,
        request: &Request,
        local: impl Fn() -> F,
    ) -> Result<Answer, Failure> {
        let deadline = Instant::now() + Duration::from_millis(self.shared.live.request_timeout_ms());
        loop {
            let primary = self.shared.view.load().primaries.get(usize::from(partition)).copied().flatten();
            let answer = match primary {
                None => self.shared.not_primary(),
                Some(node) if node == self.shared.node => local().await,
                Some(node) => self.shared.ask(node, request).await,
            };
            match answer {
                // The record is being restored.
                Answer::Failed(Failure::Damaged(_)) if Instant::now() < deadline => {
                    tokio::time::sleep(DAMAGED_PAUSE).await;
                }
                Answer::Failed(failure) => return Err(failure),
                Answer::Locked if Instant::now() >= deadline => return Err(self.blocked()),
                // The primary has waited already.
                Answer::Locked => {}
                Answer::NotPrimary { .. } if Instant::now() >= deadline => {
                    return Err(self.shared.no_primary(partition, self.shared.live.request_timeout_ms()));
                }
                Answer::NotPrimary { .. } => {
                    if let Some(failure) = self.shared.no_member() {
                        return Err(failure);
                    }
                    tokio::time::sleep(UNSERVED_PAUSE).await;
                }
                answer => return Ok(answer),
            }
        }
    }
}

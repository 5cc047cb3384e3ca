//! Detects that a cluster has gone back since the last update of a mirror.
//!
//! An update compares keys and versions only. That suffices while a version has one content, so not after all
//! nodes have started from older copies of their directories.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use caskade_api::Status;
use caskade_engine::ContentSum;
use caskade_engine::options::Budget;
use caskade_engine::replicated::Store;
use caskade_engine::slots::Partition;
use caskade_kv::collection::add_content;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::client::{Addr, Client};
use crate::clock::block_in_place;
use crate::members;
use crate::partitions::Source;
use crate::sums::Sums;
use crate::task::each_partition;

/// Time for which [`confirm`] asks again while no node can tell the state of the cluster.
const CONFIRM_PATIENCE: Duration = Duration::from_secs(15);
/// Pause before it asks again.
const CONFIRM_PAUSE: Duration = Duration::from_millis(200);
/// Connections that compare partitions concurrently.
const CONNECTIONS: usize = 8;
/// Bytes of records that are read together from a store.
const PAGE_BYTES: u64 = 1 << 20;

/// The period in which a version of a cluster has one content. A takeover uses versions again, and a
/// correction of the clocks moves expiries without new versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Era {
    pub(crate) generation: u32,
    #[serde(default)]
    pub(crate) correction_epoch: u64,
}

impl Era {
    pub(crate) fn of(status: &Status) -> Self {
        Self { generation: status.generation, correction_epoch: status.correction_epoch }
    }
}

/// Checks that a copy, which began at the status `begun`, has the records of one cluster and one [`Era`].
///
/// # Errors
/// It has not, or no node tells.
pub(crate) async fn confirm(addr: &Addr, begun: &Status) -> anyhow::Result<()> {
    let now = present_status(addr, begun).await?;
    ensure!(
        now.cluster_id == begun.cluster_id && now.generation == begun.generation,
        "the cluster was replaced or taken over meanwhile"
    );
    // A node that lags names an earlier correction.
    ensure!(
        now.correction_epoch <= begun.correction_epoch,
        "the cluster has set its time meanwhile, which has moved all expiries"
    );
    Ok(())
}

/// Returns the status from the first node that knows it. The node at `addr` may have failed during the copy.
async fn present_status(addr: &Addr, begun: &Status) -> anyhow::Result<Status> {
    let up = begun.members.iter().filter(|member| member.state == "up");
    let mut nodes = vec![addr.clone()];
    nodes.extend(up.filter_map(|member| Some(addr.at(member.client_addr.parse().ok()?))));
    let unchecked = "cannot check whether the cluster has set its time or was taken over meanwhile";
    let deadline = Instant::now() + CONFIRM_PATIENCE;
    loop {
        let mut cause = String::new();
        for node in &nodes {
            cause = match async { members::status(&mut Client::connect(node).await?).await }.await {
                Ok(now) if now.cluster_id.is_empty() => format!("{node} belongs to no cluster"),
                Ok(now) if now.lacks_lease() => format!("{node} has no lease"),
                Ok(now) => return Ok(now),
                Err(error) if error.may_pass() => format!("{node} does not answer: {}", error.cause()),
                Err(error) => bail!("{unchecked}: {error}"),
            };
        }
        ensure!(Instant::now() < deadline, "{unchecked}: {cause}");
        sleep(CONFIRM_PAUSE).await;
    }
}

/// Returns the `run_id` of each node that reports it: a random name of its process.
pub(crate) async fn runs(addr: &Addr, status: &Status) -> Vec<String> {
    let up = status.members.iter().filter(|member| member.state == "up").cloned().collect();
    let question =
        |mut client: Client| async move { client.ask::<String>(redis::cmd("INFO").arg("server")).await };
    let run_id = |info: String| info.lines().find_map(|line| Some(line.strip_prefix("run_id:")?.to_owned()));
    let answers = members::ask(addr, up, question).await;
    answers.into_iter().filter_map(|answer| run_id(answer.answer.ok()?)).collect()
}

/// Returns whether a node has run at both times, which proves that the cluster has not gone back. A user who
/// may not call INFO cannot find out.
pub(crate) fn is_continued(earlier: &[String], runs: &[String]) -> bool {
    runs.is_empty() || runs.iter().any(|run| earlier.contains(run))
}

/// Returns the partitions whose values in the store are not those in the cluster, or that clients change.
pub(crate) async fn partitions_of_other_content(
    addr: &Addr,
    what: &'static str,
    store: &Store,
    budget: &Budget,
) -> anyhow::Result<Vec<Partition>> {
    let mut sources = Source::several(addr, CONNECTIONS, budget).await?;
    let sums = Arc::new(Sums::begin(addr, what, &mut sources).await?);
    let store = store.clone();
    let compare = move |mut source: Source, partition| {
        let store = store.clone();
        let sums = Arc::clone(&sums);
        async move {
            let now_ms = source.time_ms(partition).await?;
            let is_equal = match block_in_place(|| sum(&store, partition, now_ms)) {
                Some(sum) => sums.finish(&mut source, partition).await? == sum,
                None => false,
            };
            Ok((source, (!is_equal).then_some(partition)))
        }
    };
    Ok(each_partition(addr, what, sources, compare).await?.into_iter().flatten().collect())
}

/// Returns the sum of a partition's keys at a time; `None` if a record cannot be read.
fn sum(store: &Store, partition: Partition, now_ms: u64) -> Option<ContentSum> {
    let (mut sum, mut after) = (ContentSum::default(), Some(0));
    while let Some(from) = after {
        let (page, 0) = store.readable_changes(partition, from, PAGE_BYTES) else { return None };
        after = page.more.then_some(page.up_to);
        page.records.iter().for_each(|record| add_content(&mut sum, record, now_ms));
    }
    Some(sum)
}

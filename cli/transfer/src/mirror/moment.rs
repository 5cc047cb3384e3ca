//! Brings a mirror that is nearly up to date to one moment of the whole cluster (`CASK.MOMENT`).
//!
//! The nodes hold what is replaced since the moment in memory, so the last changes are read at full speed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::Context as _;
use caskade_engine::slots::{Partition, all_partitions, partition_of};
use caskade_engine::{Record, Version};
use caskade_kv::refusals::Refused;
use redis::{Value, cmd};
use tokio::task::JoinSet;

use super::{CONNECTIONS, Copied, Mirror, Updated};
use crate::client::{Addr, Client, ClientError};
use crate::clock::block_in_place;
use crate::partitions::{array, hexadecimal, number, read_record};

/// Reason why a mirror has not reached a moment.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoMoment {
    /// The nodes are too old, or this user may not ask for it.
    #[error("{0}")]
    NotOffered(String),
    /// No moment was taken; the mirror is unchanged.
    #[error("{0}")]
    NotTaken(String),
    /// The moment was lost while it was read.
    #[error("{0}")]
    Lost(String),
    #[error(transparent)]
    Failed(#[from] anyhow::Error),
}

impl From<ClientError> for NoMoment {
    fn from(error: ClientError) -> Self {
        if error.may_pass() { Self::Lost(error.cause()) } else { Self::Failed(error.into()) }
    }
}

/// A moment that a node has taken.
#[derive(Debug, PartialEq, Eq)]
struct Moment {
    id: u64,
    time_ms: u64,
    digests: Vec<u64>,
    /// The writes of committed transactions that the digests do not count.
    completions: Vec<Record>,
}

/// Takes a moment through the node at `addr`, and makes the mirror equal to it.
pub(super) async fn reach<M: Mirror>(addr: &Addr, mirror: &M) -> Result<Updated, NoMoment> {
    let not_taken = |error: ClientError| match error {
        _ if error.may_pass() => NoMoment::NotTaken(error.cause()),
        _ if error.is_not_offered() || error.is(Refused::NO_MOMENTS) => NoMoment::NotOffered(error.cause()),
        error => NoMoment::Failed(error.into()),
    };
    let mut client = Client::connect(addr).await.map_err(not_taken)?;
    let databases = client.databases().await.map_err(not_taken)?;
    let answer = client.ask(cmd("CASK.MOMENT").arg("TAKE")).await.map_err(not_taken)?;
    let moment = Arc::new(read_moment(answer).ok_or_else(|| unreadable(&client))?);
    let copied = match client.databases().await {
        Ok(now) if now.epoch == databases.epoch => copy_all(&client, mirror, &moment).await,
        Ok(_) => Err(NoMoment::NotTaken("clients swap databases".to_owned())),
        Err(error) => Err(not_taken(error)),
    };
    // A moment that is not ended ends by itself.
    drop(client.ask::<Value>(cmd("CASK.MOMENT").arg("END").arg(moment.id)).await);
    let copied = copied?;
    for records in moment.completions.chunk_by(|a, b| partition_of(&a.key) == partition_of(&b.key)) {
        block_in_place(|| mirror.apply(records.to_vec()))?;
    }
    Ok(Updated { copied, moment_ms: Some(moment.time_ms), databases })
}

async fn copy_all<M: Mirror>(client: &Client, mirror: &M, moment: &Arc<Moment>) -> Result<Copied, NoMoment> {
    let (next, mut working) = (Arc::new(AtomicU16::new(0)), JoinSet::new());
    for _ in 0..CONNECTIONS {
        let taker = client.clone();
        let mirror = mirror.clone();
        let moment = moment.clone();
        let next = next.clone();
        working.spawn(async move {
            let mut client = Client::connect(taker.addr()).await?;
            let mut copied = Copied::default();
            loop {
                let partition = next.fetch_add(1, Ordering::Relaxed);
                if !all_partitions().contains(&partition) {
                    return Ok(copied);
                }
                let more = copy((&mut client, &taker), &mirror, &moment, partition).await;
                copied =
                    copied.plus(more.inspect_err(|_| next.store(all_partitions().end, Ordering::Relaxed))?);
            }
        });
    }
    // All end before the next attempt begins: two writers of one partition would spoil its digest.
    let mut all: Result<Copied, NoMoment> = Ok(Copied::default());
    while let Some(done) = working.join_next().await {
        let done: Result<Copied, NoMoment> =
            done.context("a task ended by a panic; this is a bug of caskctl")?;
        all = all.and_then(|all| Ok(all.plus(done?)));
    }
    all
}

/// Copies what a partition had at the moment and the mirror has not. `taker`: the connection that has taken
/// the moment.
async fn copy(
    (client, taker): (&mut Client, &Client),
    mirror: &impl Mirror,
    moment: &Moment,
    partition: Partition,
) -> Result<Copied, NoMoment> {
    let is_equal = || Some(&mirror.digest(partition)) == moment.digests.get(usize::from(partition));
    let mut copied = Copied::default();
    for is_whole in [false, true] {
        if is_equal() {
            return Ok(copied);
        }
        if is_whole {
            // A merge has dropped a tombstone that the mirror lacks.
            block_in_place(|| mirror.clear(partition))?;
            copied.again = 1;
        }
        let mut next = Some(if is_whole { 0 } else { mirror.highest_version(partition) });
        while let Some(after) = next {
            let read = cmd("CASK.MOMENT").arg("READ").arg(moment.id).arg(partition).arg(after).to_owned();
            let answer = match client.ask(&read).await {
                // Behind a load balancer, a further connection to the same address may reach another node.
                Err(error) if error.is(Refused::NO_SUCH_MOMENT) => {
                    *client = taker.clone();
                    client.ask(&read).await?
                }
                answer => answer?,
            };
            let records;
            (next, records) = read_page(answer).ok_or_else(|| unreadable(client))?;
            copied.store(mirror, records)?;
        }
    }
    let differs = || NoMoment::Lost(format!("the copy of partition {partition} differs from its primary"));
    is_equal().then_some(copied).ok_or_else(differs)
}

fn unreadable(client: &Client) -> ClientError {
    client.unreadable(&"it has another form than this build knows")
}

fn read_moment(answer: Value) -> Option<Moment> {
    let [id, time_ms, digests, completions] = <[Value; 4]>::try_from(array(answer)?).ok()?;
    let digests: Vec<u64> = array(digests)?.into_iter().map(hexadecimal).collect::<Option<_>>()?;
    (digests.len() == all_partitions().len()).then_some(())?;
    Some(Moment {
        id: number(&id)?,
        time_ms: number(&time_ms)?,
        digests,
        completions: read_records(completions)?,
    })
}

fn read_page(answer: Value) -> Option<(Option<Version>, Vec<Record>)> {
    let [next, records] = <[Value; 2]>::try_from(array(answer)?).ok()?;
    let next = if next == Value::Nil { None } else { Some(number(&next)?) };
    Some((next, read_records(records)?))
}

fn read_records(answer: Value) -> Option<Vec<Record>> {
    array(answer)?.into_iter().map(read_record).collect()
}

//! Reads whole partitions of a running cluster (`CASK.CHANGES`).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caskade_api::databases::Databases;
use caskade_api::feed::Position;
use caskade_api::{MemberStatus, PartitionView, RingView};
use caskade_engine::cold::Portion;
use caskade_engine::options::Budget;
use caskade_engine::slots::Partition;
use caskade_engine::{ContentSum, Record, Version};
use redis::{Cmd, ToRedisArgs, Value};

use crate::client::{Addr, Client, ClientError};
use crate::clock::in_ms;
use crate::rounds::Turn;
use crate::{delay, members};

/// Maximum number of attempts per page.
const ATTEMPTS_MAX: u32 = 10;
/// Pause before a page is requested again, from the next node.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Records of each page of [`Source::first_pages`], so that all of them together stay small.
const FIRST_PAGE_RECORDS: u32 = 100;

/// Bytes that each record counts more than it has, in the rate of a backup or restore: for the work that does
/// not depend on its size.
pub const RECORD_COST: u64 = 256;

/// Returns the bytes that these records count in the rate of a backup or restore.
pub fn cost(records: &[Record]) -> u64 {
    records.iter().map(|record| record.stored_bytes() + RECORD_COST).sum()
}

/// Records of a partition that are newer than a version, in the order of their versions.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    /// The records, tombstones included.
    pub records: Vec<Record>,
    /// Version after which the next page begins.
    pub up_to: Version,
    /// Digest of the partition at that version, if this is the last page.
    pub digest: Option<u64>,
    /// Version after which the node knows every change.
    pub horizon: Version,
}

/// The copy of a partition that is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Primary,
    /// That of a follower, so that the primary is spared; without a follower, that of the primary.
    Follower,
}

/// Connections for reading partitions: each from a node that has a copy or, if that failed, from another one.
#[derive(Clone)]
pub struct Source {
    cluster: Arc<Cluster>,
    clients: BTreeMap<(usize, Role), Client>,
    /// The option of CASK.CHANGES that selects the form of the records.
    form: &'static str,
    /// Nodes that failed.
    failed: BTreeSet<usize>,
    /// Pace of the pages of all sources that [`Source::several`] returned together.
    budget: Budget,
}

struct Cluster {
    nodes: Vec<Addr>,
    /// Indices of the nodes with a complete copy of each partition, that of the primary first.
    copies: Vec<Vec<usize>>,
}

impl Cluster {
    async fn read(addr: &Addr) -> anyhow::Result<Self> {
        let members = members::up(addr).await?;
        let mut client = Client::connect(addr).await?;
        let ring = client.question(&redis::cmd("CASK.RING")).await?;
        let ring: RingView = client.read(&ring)?;
        let node = |(share, role): &(usize, String)| {
            let id = &ring.shares.get(*share).filter(|_| role == "in-sync")?.id;
            members.iter().position(|member| member.id == *id)
        };
        let copies = |partition: &PartitionView| partition.replicas.iter().filter_map(node).collect();
        let copies = ring.partitions.iter().map(copies).collect();
        let address =
            |member: &MemberStatus| member.client_addr.parse().map_or(addr.clone(), |at| addr.at(at));
        // The given address may be the only one that leads to the cluster from here.
        let nodes = members.iter().map(address).chain([addr.clone()]).collect();
        Ok(Self { nodes, copies })
    }
}

impl Source {
    /// Returns `count` sources of one cluster, which share a budget.
    ///
    /// # Errors
    /// The node at `addr` does not name the members.
    pub async fn several(addr: &Addr, count: usize, budget: &Budget) -> anyhow::Result<Vec<Self>> {
        let (cluster, budget) = (Arc::new(Cluster::read(addr).await?), budget.clone());
        let source =
            Self { cluster, clients: BTreeMap::new(), form: STORED, failed: BTreeSet::new(), budget };
        Ok(vec![source; count])
    }

    /// Returns a source whose pages have each string as one record, however it is stored.
    pub fn with_whole_strings(self) -> Self {
        Self { form: "TYPES", ..self }
    }

    /// Returns the addresses of the nodes; the last is the given one.
    pub fn nodes(&self) -> &[Addr] {
        &self.cluster.nodes
    }

    /// Returns a source of the same cluster that reads at full speed.
    pub fn without_limit(&self) -> Self {
        Self { budget: Budget::new(0), ..self.clone() }
    }

    /// Returns the records of a partition that are newer than `after`: a version, or `$` for the newest one.
    ///
    /// # Errors
    /// No node answered, in [`ATTEMPTS_MAX`] attempts.
    pub async fn page(
        &mut self,
        role: Role,
        partition: Partition,
        after: impl ToRedisArgs,
    ) -> Result<Page, ClientError> {
        self.paced(role, partition, redis::cmd("CASK.CHANGES").arg(partition).arg("FROM").arg(after)).await
    }

    /// Returns the position of a reader that begins now with all records of a partition. Merges collect old
    /// tombstones while it reads, and those up to now are no gap: it never gets their keys.
    pub(crate) async fn beginning(&mut self, partition: Partition) -> Result<Position, ClientError> {
        let now = self.page(Role::Primary, partition, "$").await?;
        Ok(Position::default().after_page(0, now.up_to).unwrap_or_default())
    }

    /// Returns a page of a round.
    pub(crate) async fn page_of(&mut self, role: Role, turn: Turn) -> Result<Page, ClientError> {
        self.paced(role, turn.partition, &turn.command()).await
    }

    async fn paced(&mut self, role: Role, partition: Partition, command: &Cmd) -> Result<Page, ClientError> {
        let page = self.ask(role, partition, command.clone().arg(self.form), read_page).await?;
        tokio::time::sleep(self.budget.take(cost(&page.records))).await;
        Ok(page)
    }

    /// Returns the parts of these partitions in a node's next round; none if it advises no rounds.
    pub(crate) async fn next_round(
        &mut self,
        (node, role): (usize, Role),
        asked: &[(Partition, Version)],
    ) -> Result<Vec<Portion>, ClientError> {
        let mut command = redis::cmd("CASK.CHANGES");
        command.arg("AHEAD").arg(asked);
        let portion = |(changes, newest, records)| Portion { changes, newest, records };
        match self.client(node, role).await?.ask::<Option<Vec<(u64, u64, u64)>>>(&command).await {
            Ok(portions) => Ok(portions.into_iter().flatten().map(portion).collect()),
            Err(error) if error.may_pass() => Err(error),
            // Rounds only save time, and the pages report an error that lasts.
            Err(_) => Ok(Vec::new()),
        }
    }

    /// Returns a first, short page of each of these partitions, with one round trip to each primary. Each has
    /// the version after which its page begins, or `$`. Makes one attempt: where it returns `None`, ask by
    /// [`Source::page`].
    pub async fn first_pages(&mut self, asked: &[(Partition, String)]) -> Vec<Option<Page>> {
        let mut by_node = BTreeMap::<usize, (Vec<usize>, redis::Pipeline)>::new();
        for (place, (partition, after)) in asked.iter().enumerate() {
            let (places, commands) = by_node.entry(self.node_for(Role::Primary, *partition)).or_default();
            places.push(place);
            commands.cmd("CASK.CHANGES").arg(partition).arg("FROM").arg(after);
            commands.arg("COUNT").arg(FIRST_PAGE_RECORDS).arg(STORED);
        }
        let mut pages = Vec::from_iter(asked.iter().map(|_| None));
        for (node, (places, commands)) in by_node {
            let answers = async { self.client(node, Role::Primary).await?.ask_all(&commands).await };
            for (place, answer) in places.into_iter().zip(answers.await.unwrap_or_default()) {
                pages[place] = read_page(answer);
            }
        }
        pages
    }

    /// Returns a page of a partition's sum, from its primary.
    pub(crate) async fn sum_page(&mut self, turn: Turn) -> Result<SumPage, ClientError> {
        let page = self
            .ask(Role::Primary, turn.partition, turn.command().arg("SUM").arg(self.form), read_sum)
            .await?;
        tokio::time::sleep(self.budget.take(page.bytes + page.sum.keys * RECORD_COST)).await;
        Ok(page)
    }

    /// Returns the time of the cluster, in milliseconds since 1970.
    pub async fn time_ms(&mut self, partition: Partition) -> Result<u64, ClientError> {
        let read = |answer| redis::from_redis_value(answer).ok().map(in_ms);
        self.ask(Role::Primary, partition, &redis::cmd("TIME"), read).await
    }

    /// Returns the epoch of the last change of the databases.
    pub(crate) async fn databases_epoch(&mut self, partition: Partition) -> Result<u64, ClientError> {
        let read = |answer| Some(serde_json::from_slice::<Databases>(&bytes(answer)?).ok()?.epoch);
        self.ask(Role::Primary, partition, &redis::cmd("CASK.DATABASES"), read).await
    }

    /// Asks the node with a copy or, if it fails, other nodes.
    async fn ask<T>(
        &mut self,
        role: Role,
        partition: Partition,
        command: &Cmd,
        read: impl Fn(Value) -> Option<T>,
    ) -> Result<T, ClientError> {
        let mut attempt = 1;
        loop {
            let node = self.node_for(role, partition);
            let addr = self.cluster.nodes[node].clone();
            match delay::explained(&addr, self.try_node((node, role), command, &read)).await {
                Err(error) if attempt < ATTEMPTS_MAX && error.may_pass() => {
                    self.note_failure((node, role));
                    attempt += 1;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                answer => return answer,
            }
        }
    }

    /// Ends the connection to a node, and prefers the others from now on.
    pub(crate) fn note_failure(&mut self, (node, role): (usize, Role)) {
        self.clients.remove(&(node, role));
        self.failed.insert(node);
    }

    /// Returns the index of the node to ask about a partition.
    pub(crate) fn node_for(&mut self, role: Role, partition: Partition) -> usize {
        let nodes = self.cluster.nodes.len();
        if self.failed.len() >= nodes {
            self.failed.clear();
        }
        let copies = self.cluster.copies.get(usize::from(partition)).map_or(&[][..], Vec::as_slice);
        let follower = copies.get(1).filter(|_| role == Role::Follower);
        // Any node answers, with the help of the primary.
        let others = (0..nodes).map(|place| (place + usize::from(partition)) % nodes);
        let mut order = follower.into_iter().chain(copies).copied().chain(others);
        order.find(|node| !self.failed.contains(node)).unwrap_or(0)
    }

    /// Returns the connection to a node, which it opens on first use.
    async fn client(&mut self, node: usize, role: Role) -> Result<&mut Client, ClientError> {
        Ok(match self.clients.entry((node, role)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let mut client = Client::connect(&self.cluster.nodes[node]).await?;
                if role == Role::Follower {
                    client.ask::<()>(&redis::cmd("READONLY")).await?;
                }
                place.insert(client)
            }
        })
    }

    async fn try_node<T>(
        &mut self,
        (node, role): (usize, Role),
        command: &Cmd,
        read: impl Fn(Value) -> Option<T>,
    ) -> Result<T, ClientError> {
        let mut client = self.client(node, role).await?.clone();
        let answer = client.ask(command).await?;
        read(answer).ok_or_else(|| client.unreadable(&"it has another form than this build knows"))
    }
}

/// The option of CASK.CHANGES for records as they are stored.
pub const STORED: &str = "PAGES";

pub fn read_page(answer: Value) -> Option<Page> {
    let [up_to, digest, horizon, records] = <[Value; 4]>::try_from(array(answer)?).ok()?;
    let digest = match digest {
        Value::Nil => None,
        digest => Some(hexadecimal(digest)?),
    };
    let records = array(records)?.into_iter().map(read_record).collect::<Option<_>>()?;
    Some(Page { records, up_to: number(&up_to)?, digest, horizon: number(&horizon)? })
}

/// A page of `CASK.CHANGES` with SUM.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SumPage {
    pub(crate) sum: ContentSum,
    /// Bytes of the records that the node read for it.
    pub(crate) bytes: u64,
    /// Version after which the next page begins.
    pub(crate) up_to: Version,
    pub(crate) is_last: bool,
}

fn read_sum(answer: Value) -> Option<SumPage> {
    let [up_to, digest, _horizon, sum] = <[Value; 4]>::try_from(array(answer)?).ok()?;
    let [keys, hash, bytes] = <[Value; 3]>::try_from(array(sum)?).ok()?;
    let sum = ContentSum { keys: number(&keys)?, hash: hexadecimal(hash)? };
    Some(SumPage { sum, bytes: number(&bytes)?, up_to: number(&up_to)?, is_last: digest != Value::Nil })
}

/// Reads a record: key, value, version, expiry, flags.
pub fn read_record(answer: Value) -> Option<Record> {
    let [key, value, version, expiry_ms, flags] = <[Value; 5]>::try_from(array(answer)?).ok()?;
    let value = match value {
        Value::Nil => None,
        value => Some(bytes(value)?.into()),
    };
    Some(Record {
        key: bytes(key)?.into(),
        version: number(&version)?,
        expiry_ms: number(&expiry_ms)?,
        user_flags: number(&flags)?,
        value,
    })
}

pub fn array(answer: Value) -> Option<Vec<Value>> {
    if let Value::Array(items) = answer { Some(items) } else { None }
}

pub fn bytes(answer: Value) -> Option<Vec<u8>> {
    if let Value::BulkString(bytes) = answer { Some(bytes) } else { None }
}

pub fn hexadecimal(answer: Value) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(&bytes(answer)?).ok()?, 16).ok()
}

pub fn number(answer: &Value) -> Option<u64> {
    if let Value::Int(number) = answer { u64::try_from(*number).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_read_and_other_answers_are_not() {
        let bulk = |text: &str| Value::BulkString(text.as_bytes().to_vec());
        let record =
            |value| Value::Array(vec![bulk("k"), value, Value::Int(5), Value::Int(0), Value::Int(9)]);
        let page = |digest, record| {
            Value::Array(vec![Value::Int(7), digest, Value::Int(2), Value::Array(vec![record])])
        };
        let found = read_page(page(bulk("00000000000000ff"), record(bulk("v")))).unwrap();
        assert_eq!((found.up_to, found.digest, found.records[0].user_flags), (7, Some(255), 9));
        assert_eq!(found.records[0].value.as_deref(), Some(&b"v"[..]));
        let removed = read_page(page(Value::Nil, record(Value::Nil))).unwrap();
        assert_eq!((removed.digest, &removed.records[0].value), (None, &None));
        for wrong in [Value::Nil, page(bulk("x"), record(Value::Nil)), page(Value::Nil, Value::Int(1))] {
            assert_eq!(read_page(wrong), None);
        }
        let sum = |hash| {
            let sum = Value::Array(vec![Value::Int(3), hash, Value::Int(9)]);
            read_sum(Value::Array(vec![Value::Int(7), Value::Nil, Value::Int(2), sum]))
        };
        let expected = SumPage { sum: ContentSum { keys: 3, hash: 16 }, bytes: 9, up_to: 7, is_last: false };
        assert_eq!((sum(bulk("10")), sum(Value::Int(1))), (Some(expected), None));
    }
}

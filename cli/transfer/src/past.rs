//! Asks the copies of a partition what its keys were (`CASK.HISTORY`).
//!
//! Each node answers from its own history. The first copy whose history is long enough is asked; a node that
//! does not answer is left out. When no copy can answer, the places of the copies are read again: the
//! partition may have moved.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use caskade_api::{KeyHistory, RingView, Status};
use caskade_engine::Record;
use caskade_engine::slots::Partition;
use caskade_engine::spaces::TreeId;
use caskade_kv::collection::Pointer;
use redis::{Cmd, Value, cmd};

use crate::client::{Addr, Client, ClientError};
use crate::members::copies_of;
use crate::partitions::{array, bytes, number, read_record};

/// Time for which a question is repeated while no copy of its partition answers.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// Pause before a question is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Time for which the places of the copies count as present after two readings were equal.
const STABLE_FOR: Duration = Duration::from_secs(2);

/// A time in which keys may have changed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) after_ms: u64,
    pub(crate) until_ms: u64,
}

/// A key that has another record than at the begin of the time.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Changed {
    /// The record that it had; without a value: it was absent.
    pub(crate) then: Record,
    pub(crate) is_present: bool,
}

/// A page of changed keys.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) next: Option<u64>,
    /// Time from which on the answer is complete.
    pub(crate) since_ms: Option<u64>,
    pub(crate) keys: Vec<Changed>,
    /// Keys that are left out: they have changed in the time, and again after it.
    pub(crate) later: Vec<Bytes>,
}

impl Page {
    /// Returns whether the page has every change of the time. Otherwise it shows unknown keys as absent.
    pub(crate) fn covers(&self, span: Span) -> bool {
        self.since_ms.is_some_and(|since_ms| since_ms <= span.after_ms)
    }
}

/// Connections to the nodes that hold the copies.
#[derive(Clone)]
pub(crate) struct Copies {
    /// The nodes of each partition, the primary first.
    nodes: Arc<[Vec<Addr>]>,
    /// The nodes that can name these: the given one first.
    members: Arc<[Addr]>,
    /// Time at which a reading found all places unchanged.
    confirmed: Option<Instant>,
    clients: HashMap<String, Client>,
}

impl Copies {
    /// Reads the places of all copies.
    pub(crate) async fn find(addr: &Addr) -> anyhow::Result<Self> {
        let mut client = Client::connect(addr).await?;
        let status = client.question(&cmd("CASK.STATUS")).await?;
        let ring = client.question(&cmd("CASK.RING")).await?;
        let (status, ring): (Status, RingView) = (client.read(&status)?, client.read(&ring)?);
        let nodes = |partition| {
            let copies = copies_of(partition, &ring, &status).into_iter();
            copies.filter_map(|copy| Some(addr.at(copy.addr.parse().ok()?))).collect()
        };
        let members =
            status.members.iter().filter_map(|member| Some(addr.at(member.client_addr.parse().ok()?)));
        Ok(Self {
            nodes: ring.partitions.iter().map(nodes).collect(),
            members: [addr.clone()].into_iter().chain(members).collect(),
            confirmed: None,
            clients: HashMap::new(),
        })
    }

    /// Reads the places again from the first node that answers; returns whether those of a partition differ.
    async fn has_moved(&mut self, partition: Partition) -> bool {
        let before = self.of(partition);
        for addr in Arc::clone(&self.members).iter() {
            if let Ok(found) = Self::find(addr).await {
                self.confirmed = (found.nodes == self.nodes).then(Instant::now);
                (self.nodes, self.members) = (found.nodes, found.members);
                break;
            }
        }
        self.of(partition) != before
    }

    /// Returns what each copy knows of a key of the selected database; leaves out nodes that do not answer.
    pub(crate) async fn histories(
        &mut self,
        partition: Partition,
        key: &[u8],
    ) -> anyhow::Result<Vec<(Addr, KeyHistory)>> {
        let mut found = Vec::new();
        let mut failed = None;
        for addr in self.of(partition) {
            match self.ask(&addr, cmd("CASK.HISTORY").arg("KEY").arg(key)).await {
                Ok(answer) => {
                    let json = bytes(answer).context("the answer of CASK.HISTORY is no text")?;
                    found.push((addr, serde_json::from_slice(&json)?));
                }
                Err(error) => failed = Some(error),
            }
        }
        match failed {
            Some(error) if found.is_empty() => Err(error.into()),
            _ => Ok(found),
        }
    }

    /// Returns a version of a key, as this node has it.
    pub(crate) async fn record(&mut self, addr: &Addr, key: &[u8], version: u64) -> anyhow::Result<Record> {
        let found = self.ask(addr, cmd("CASK.HISTORY").arg("GET").arg(key).arg(version).arg("TYPES")).await?;
        read_record(found).context("the node has removed this version meanwhile; nothing was changed")
    }

    /// Returns the first of the pages that a former head of this version has named; `None` for one that no
    /// copy has.
    ///
    /// # Errors
    /// No copy has answered within [`PATIENCE`].
    pub(crate) async fn pages(
        &mut self,
        (partition, id): (Partition, TreeId),
        version: u64,
        pointers: &[Pointer],
    ) -> anyhow::Result<Vec<Option<Bytes>>> {
        let mut command = cmd("CASK.HISTORY");
        command.arg("PAGES").arg(partition).arg(format!("{id:x}")).arg(version);
        pointers.iter().for_each(|pointer| _ = command.arg(pointer.number).arg(pointer.checksum));
        let (began, mut pages) = (Instant::now(), vec![None; pointers.len()]);
        loop {
            let (mut failed, mut has_answer) = (None, false);
            for addr in self.of(partition) {
                let answer = self.ask(&addr, &command).await;
                let Some(found) = answer.map_err(|error| failed = Some(error)).ok() else { continue };
                let found = array(found).context("the answer of CASK.HISTORY cannot be read")?;
                pages.truncate(found.len());
                for (page, found) in pages.iter_mut().zip(found).filter(|(page, _)| page.is_none()) {
                    *page = bytes(found).map(Bytes::from);
                }
                if pages.iter().all(Option::is_some) {
                    return Ok(pages);
                }
                has_answer = true;
            }
            let is_patient = began.elapsed() < PATIENCE;
            if is_patient && self.has_moved(partition).await {
                continue;
            }
            match failed.filter(|_| !has_answer) {
                Some(error) if is_patient && error.may_pass() => tokio::time::sleep(RETRY_PAUSE).await,
                Some(error) => return Err(error.into()),
                None => return Ok(pages),
            }
        }
    }

    /// Returns the keys of a partition with a prefix that have changed in a time, from a position on. Waits
    /// up to `patience` for a copy whose history is long enough.
    ///
    /// # Errors
    /// No copy has answered within [`PATIENCE`].
    pub(crate) async fn changed(
        &mut self,
        partition: Partition,
        (span, prefix, from): (Span, &[u8], u64),
        patience: Duration,
    ) -> anyhow::Result<Page> {
        let mut command = cmd("CASK.HISTORY");
        command.arg("CHANGED").arg(partition).arg(span.after_ms).arg(span.until_ms).arg(prefix).arg(from);
        command.arg("LATER").arg("TYPES");
        let began = Instant::now();
        loop {
            let answer = self.best_page(partition, span, &command).await;
            let is_patient = began.elapsed() < patience;
            let (is_final, waits) = match &answer {
                Ok(page) => (page.covers(span) || page.since_ms.is_some() && !is_patient, is_patient),
                Err(error) => (false, error.downcast_ref().is_some_and(ClientError::may_pass)),
            };
            // Without any history, every partition would have the places read again.
            let is_stable =
                !waits && self.confirmed.is_some_and(|confirmed| confirmed.elapsed() < STABLE_FOR);
            if is_final || is_stable || began.elapsed() >= PATIENCE {
                return answer;
            }
            if !self.has_moved(partition).await {
                if !waits {
                    return answer;
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Returns the first page that covers the time, or else the one that is complete since the earliest time.
    async fn best_page(&mut self, partition: Partition, span: Span, command: &Cmd) -> anyhow::Result<Page> {
        let (mut best, mut failed, mut is_primary_silent) = (None::<Page>, None, false);
        for addr in self.of(partition) {
            let page = match self.ask(&addr, command).await {
                Ok(answer) => read_page(answer).context("the answer of CASK.HISTORY cannot be read")?,
                Err(error) => {
                    is_primary_silent |= best.is_none();
                    failed = Some(error);
                    continue;
                }
            };
            let since_ms = |page: &Page| page.since_ms.unwrap_or(u64::MAX);
            if page.covers(span) {
                return Ok(page);
            }
            if best.as_ref().is_none_or(|best| since_ms(&page) < since_ms(best)) {
                best = Some(page);
            }
        }
        match (best, failed) {
            // A copy that is not in-sync cannot stand in for a primary that does not answer.
            (Some(Page { since_ms: None, .. }), Some(error)) if is_primary_silent => Err(error.into()),
            (Some(page), _) => Ok(page),
            (None, Some(error)) => Err(error.into()),
            (None, None) => anyhow::bail!("no node has a copy of partition {partition}"),
        }
    }

    fn of(&self, partition: Partition) -> Vec<Addr> {
        self.nodes.get(usize::from(partition)).cloned().unwrap_or_default()
    }

    async fn ask(&mut self, addr: &Addr, command: &Cmd) -> Result<Value, ClientError> {
        let name = addr.to_string();
        let mut client = match self.clients.remove(&name) {
            Some(client) => client,
            None => Client::connect(addr).await?,
        };
        let answer = client.ask(command).await;
        // A connection that failed is opened again.
        if matches!(answer, Ok(_) | Err(ClientError::Refused { .. })) {
            self.clients.insert(name, client);
        }
        answer
    }
}

fn read_page(answer: Value) -> Option<Page> {
    let mut parts = array(answer)?.into_iter();
    let (next, since_ms, keys) = (parts.next()?, parts.next()?, parts.next()?);
    let later = parts.next().map_or(Some(Vec::new()), array)?;
    let later = later.into_iter().map(|key| bytes(key).map(Bytes::from)).collect::<Option<_>>()?;
    let optional = |value: Value| match value {
        Value::Nil => Some(None),
        text => std::str::from_utf8(&bytes(text)?).ok()?.parse().ok().map(Some),
    };
    let changed = |answer: Value| {
        let [then, is_present] = <[Value; 2]>::try_from(array(answer)?).ok()?;
        Some(Changed { then: read_record(then)?, is_present: number(&is_present)? == 1 })
    };
    let keys = array(keys)?.into_iter().map(changed).collect::<Option<_>>()?;
    Some(Page { next: optional(next)?, since_ms: optional(since_ms)?, keys, later })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_read_with_positions_above_those_of_an_integer() {
        let bulk = |text: &str| Value::BulkString(text.as_bytes().to_vec());
        let record = Value::Array(vec![bulk("k"), Value::Nil, Value::Int(0), Value::Int(0), Value::Int(0)]);
        let keys = Value::Array(vec![Value::Array(vec![record, Value::Int(1)])]);
        let page = read_page(Value::Array(vec![bulk("18446744073709551615"), Value::Nil, keys])).unwrap();
        assert_eq!((page.next, page.since_ms), (Some(u64::MAX), None));
        assert!(page.keys[0].is_present && page.keys[0].then.value.is_none());
        assert_eq!(read_page(Value::Nil), None);
    }
}

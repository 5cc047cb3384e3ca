//! Routes commands on keys to the nodes that serve them.
//!
//! The router sends every command to the node at `--addr` until a node answers `MOVED`. From then on it sends
//! each command to the primary of its slot. It reads the slot map once (`CLUSTER SLOTS`); each later `MOVED`
//! corrects it.
//!
//! Invariant: the router sends a command again only after an explicit rejection (`MOVED`, `TRYAGAIN`) or a
//! failed connection attempt: nothing was executed then (R7). Attempts are bounded; the last rejection is the
//! answer. Only reads are also sent again after a lost connection.

use std::collections::BTreeMap;
use std::time::Duration;

use caskade_client::target::Address;
use caskade_engine::slots::{SLOTS, slot_of};
use redis::{Cmd, Pipeline, Value};
use tokio::task::JoinSet;

use crate::client::{Addr, Client, ClientError, is_read};
use crate::clock::in_ms;

/// Maximum number of attempts per command, failed connection attempts included.
const ATTEMPTS_MAX: u32 = 6;
/// Pause before a retry of a command that no node can serve now.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Commands that are sent together: the slot of each, and a function that builds it for each attempt.
pub struct Batch<'a> {
    /// Slot of each command; `None`: it names no key.
    pub slots: Vec<Option<u16>>,
    pub command: &'a (dyn Fn(usize) -> Cmd + Sync),
}

/// Connections to the nodes of a cluster, opened on first use.
pub struct Router {
    /// The nodes that can take the place of `first`.
    any: Addr,
    first: Addr,
    nodes: BTreeMap<String, Client>,
    /// `None` until a node redirects.
    slots: Option<SlotMap>,
}

/// The primary of each slot.
struct SlotMap {
    primaries: Vec<Option<Addr>>,
}

/// Node, indices and answers of a group of commands that was sent to one node.
type Sent = (Addr, Vec<usize>, Result<Vec<Value>, ClientError>);

impl Router {
    /// Creates a router without a connection.
    pub fn new(first: &Addr) -> Self {
        Self { any: first.clone(), first: first.present(), nodes: BTreeMap::new(), slots: None }
    }

    /// Creates a router and connects it to `addr`.
    pub async fn connect(addr: &Addr) -> Result<Self, ClientError> {
        let mut router = Self::new(addr);
        router.connect_first().await?;
        Ok(router)
    }

    /// Creates a router that sends each command to the primary of its slot from the beginning. Later
    /// connections to `addr` can go to these nodes, so that a long job outlives the node that it was given.
    pub async fn to_primaries(addr: &Addr) -> Result<Self, ClientError> {
        let mut router = Self::connect(addr).await?;
        router.read_slots().await;
        addr.learn(router.primaries().iter().map(|primary| primary.address().clone()));
        Ok(router)
    }

    /// Returns the nodes that serve slots, as far as they are known.
    fn primaries(&self) -> Vec<Addr> {
        let known = self.slots.iter().flat_map(|slots| slots.primaries.iter().flatten());
        let by_name: BTreeMap<String, Addr> = known.map(|addr| (addr.to_string(), addr.clone())).collect();
        by_name.into_values().collect()
    }

    /// Connects to the first node, if commands are sent there and no connection exists.
    pub async fn connect_first(&mut self) -> Result<(), ClientError> {
        if self.slots.is_none() {
            self.client(&self.first.clone()).await?;
        }
        Ok(())
    }

    /// Returns the address that the router was created with.
    pub fn addr(&self) -> &Addr {
        &self.any
    }

    /// Sends one command and returns its answer.
    pub async fn ask(&mut self, command: &Cmd, slot: Option<u16>) -> Result<Value, ClientError> {
        let batch = Batch { slots: vec![slot], command: &|_| command.clone() };
        match self.ask_all(&batch).await.pop() {
            Some(answer) => answer,
            None => {
                Err(ClientError::NoAnswer { addr: self.first.clone(), cause: "nothing was sent".to_owned() })
            }
        }
    }

    /// Returns cluster time, as the node of a key has it.
    pub(crate) async fn time_ms(&mut self, name: &[u8]) -> anyhow::Result<u64> {
        Ok(in_ms(redis::from_redis_value(self.ask(&redis::cmd("TIME"), Some(slot_of(name))).await?)?))
    }

    /// Asks each question about each key. Returns the answers key by key.
    pub(crate) async fn ask_about(
        &mut self,
        keys: &[&[u8]],
        asked: &[&str],
    ) -> Vec<Result<Value, ClientError>> {
        let slots = keys.iter().flat_map(|key| asked.iter().map(|_| Some(slot_of(key)))).collect();
        let command = |at: usize| redis::cmd(asked[at % asked.len()]).arg(keys[at / asked.len()]).to_owned();
        self.ask_all(&Batch { slots, command: &command }).await
    }

    /// Sends commands to the nodes that serve them, to all nodes concurrently. Returns one answer per
    /// command, in their order. A rejection is an error.
    pub async fn ask_all(&mut self, batch: &Batch<'_>) -> Vec<Result<Value, ClientError>> {
        let mut answers: BTreeMap<usize, Result<Value, ClientError>> = BTreeMap::new();
        let mut left: Vec<usize> = (0..batch.slots.len()).collect();
        for attempt in 0..ATTEMPTS_MAX {
            let again = self.attempt(batch, std::mem::take(&mut left), &mut answers).await;
            left = again.commands;
            if left.is_empty() || attempt + 1 == ATTEMPTS_MAX {
                break;
            }
            if again.map_is_old {
                self.read_slots().await;
            }
            if again.pause {
                // The cluster needs some seconds to replace a primary that is gone.
                tokio::time::sleep(RETRY_PAUSE * if again.map_is_old { 1 << attempt } else { 1 }).await;
            }
        }
        answers.into_values().collect()
    }

    /// Sends commands once. Afterwards `answers` holds an answer for every command. Returns the commands that
    /// may be sent again.
    async fn attempt(
        &mut self,
        batch: &Batch<'_>,
        commands: Vec<usize>,
        answers: &mut BTreeMap<usize, Result<Value, ClientError>>,
    ) -> Again {
        let mut again = Again::default();
        let mut groups: BTreeMap<String, (Addr, Vec<usize>)> = BTreeMap::new();
        for index in commands {
            let addr = self.place(batch.slots.get(index).copied().flatten());
            groups.entry(addr.to_string()).or_insert_with(|| (addr, Vec::new())).1.push(index);
        }
        let mut sending: JoinSet<Sent> = JoinSet::new();
        let alone = groups.len() == 1;
        for (addr, indices) in groups.into_values() {
            let mut client = match self.client(&addr).await {
                Ok(client) => client,
                Err(error) => {
                    self.not_connected(&addr, &indices, error, answers, &mut again);
                    continue;
                }
            };
            let addr = client.addr().clone();
            let mut pipeline = Pipeline::with_capacity(indices.len());
            for index in &indices {
                pipeline.add_command((batch.command)(*index));
            }
            if alone {
                let outcome = client.ask_in_bulk(&pipeline).await;
                self.note(batch, (addr, indices, outcome), answers, &mut again);
            } else {
                sending.spawn(async move {
                    let outcome = client.ask_in_bulk(&pipeline).await;
                    (addr, indices, outcome)
                });
            }
        }
        while let Some(sent) = sending.join_next().await {
            // A cancelled or panicked task leaves its commands unanswered; the loop below fills them in.
            let Ok(sent) = sent else { continue };
            self.note(batch, sent, answers, &mut again);
        }
        for index in 0..batch.slots.len() {
            answers.entry(index).or_insert_with(|| {
                Err(ClientError::NoAnswer { addr: self.first.clone(), cause: "the task failed".to_owned() })
            });
        }
        again.commands.sort_unstable();
        again
    }

    /// Records a failed connection attempt. Retries the commands if a slot map is known, because another node
    /// may serve their slots by now.
    fn not_connected(
        &mut self,
        addr: &Addr,
        indices: &[usize],
        error: ClientError,
        answers: &mut BTreeMap<usize, Result<Value, ClientError>>,
        again: &mut Again,
    ) {
        self.nodes.remove(&addr.to_string());
        if self.slots.is_some() {
            again.commands.extend(indices);
            (again.map_is_old, again.pause) = (true, true);
        }
        for index in indices {
            answers.insert(*index, Err(error.clone()));
        }
    }

    /// Records the answers of one node, and learns from redirections.
    fn note(
        &mut self,
        batch: &Batch<'_>,
        (addr, indices, outcome): Sent,
        answers: &mut BTreeMap<usize, Result<Value, ClientError>>,
        again: &mut Again,
    ) {
        let values = match outcome {
            Ok(values) => values,
            Err(error) => {
                self.any.note_failure(&error);
                self.nodes.remove(&addr.to_string());
                if error.is_silence() && (self.slots.is_some() || self.any.has_others()) {
                    // The node may have executed the commands: do not send a write again (R7).
                    let before = again.commands.len();
                    again.commands.extend(indices.iter().filter(|index| is_read(&(batch.command)(**index))));
                    if again.commands.len() > before {
                        self.any.leave(&addr, &error);
                    }
                    self.any.pass_over(&addr);
                    again.map_is_old |= self.slots.is_some();
                }
                answers.extend(indices.iter().map(|index| (*index, Err(error.clone()))));
                return;
            }
        };
        for (index, value) in indices.iter().zip(values) {
            let answer = match value.extract_error() {
                Ok(value) => Ok(value),
                Err(error) => Err(ClientError::of(&addr, &error)),
            };
            if let Err(error) = &answer {
                self.any.note_failure(error);
            }
            if let Err(ClientError::Refused { answer, .. }) = &answer {
                if let Some((slot, host, port)) = moved(answer) {
                    again.map_is_old |= self.slots.is_none();
                    let host = if host.is_empty() { addr.host() } else { host };
                    self.learn(slot, addr.at(Address { host: host.to_owned(), port }));
                    again.commands.push(*index);
                } else if answer.starts_with("TRYAGAIN") {
                    again.commands.push(*index);
                    again.pause = true;
                    // This node may be cut off from a majority that serves.
                    if self.slots.is_none() && self.any.pass_over(&addr) {
                        self.nodes.remove(&addr.to_string());
                    }
                }
            }
            answers.insert(*index, answer);
        }
    }

    /// Returns the node for commands on this slot.
    fn place(&self, slot: Option<u16>) -> Addr {
        let primary = slot.and_then(|slot| self.slots.as_ref()?.primaries.get(usize::from(slot))?.clone());
        primary.unwrap_or_else(|| self.first.clone())
    }

    fn learn(&mut self, slot: u16, primary: Addr) {
        let slots = self.slots.get_or_insert_with(|| SlotMap { primaries: vec![None; usize::from(SLOTS)] });
        if let Some(place) = slots.primaries.get_mut(usize::from(slot)) {
            *place = Some(primary);
        }
    }

    /// Reads the slot map from the first node that returns it. If none does, redirections fill it slot by
    /// slot.
    async fn read_slots(&mut self) {
        let mut asked: Vec<Addr> = vec![self.first.clone()];
        asked.extend(self.nodes.values().map(|client| client.addr().clone()));
        // The only node with a connection may be the one that is down.
        asked.extend(self.primaries().into_iter().filter(|addr| !self.nodes.contains_key(&addr.to_string())));
        for addr in asked {
            let Ok(mut client) = self.client(&addr).await else { continue };
            let mut answer = client.ask::<Value>(redis::cmd("CLUSTER").arg("SLOTS")).await;
            if let Err(ClientError::Refused { answer: refusal, .. }) = &answer
                && caskade_client::slots::is_standalone(refusal)
            {
                answer = client.ask(redis::cmd(caskade_client::slots::OF_STANDALONE).arg("SLOTS")).await;
            }
            match answer {
                Ok(answer) => {
                    for (slots, host, port) in ranges(&answer) {
                        let host = if host.is_empty() { addr.host() } else { host.as_str() };
                        let primary = addr.at(Address { host: host.to_owned(), port });
                        slots.for_each(|slot| self.learn(slot, primary.clone()));
                    }
                    return;
                }
                // This user may not run `CLUSTER SLOTS`; redirections suffice.
                Err(ClientError::Refused { .. }) => return,
                Err(_) => drop(self.nodes.remove(&addr.to_string())),
            }
        }
    }

    async fn client(&mut self, addr: &Addr) -> Result<Client, ClientError> {
        let name = addr.to_string();
        if let Some(client) = self.nodes.get(&name) {
            return Ok(client.clone());
        }
        let is_first = *addr == self.first;
        let client = Client::connect(if is_first { &self.any } else { addr }).await?;
        if is_first {
            self.first = client.addr().clone();
        }
        self.nodes.insert(client.addr().to_string(), client.clone());
        Ok(client)
    }
}

/// Commands to send again, and the steps to take before.
#[derive(Default)]
struct Again {
    /// Indices of the commands in their batch.
    commands: Vec<usize>,
    /// Whether to read the slot map first.
    map_is_old: bool,
    /// Whether to wait [`RETRY_PAUSE`] first.
    pause: bool,
}

/// Parses `MOVED SLOT HOST:PORT`. An IPv6 address has no brackets. An empty host is the host of the node that
/// answered.
pub fn moved(answer: &str) -> Option<(u16, &str, u16)> {
    let (slot, place) = answer.strip_prefix("MOVED ")?.split_once(' ')?;
    let (host, port) = place.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Some((slot.parse().ok().filter(|slot| *slot < SLOTS)?, host, port.parse().ok()?))
}

/// Parses the answer to `CLUSTER SLOTS` into slots, host and port of their primary. Skips entries it cannot
/// parse.
pub fn ranges(answer: &Value) -> Vec<(std::ops::RangeInclusive<u16>, String, u16)> {
    let number = |value: &Value| match value {
        Value::Int(number) => u16::try_from(*number).ok(),
        _ => None,
    };
    let range = |value: &Value| {
        let Value::Array(parts) = value else { return None };
        let [start, end, Value::Array(primary), ..] = parts.as_slice() else { return None };
        let [host, port, ..] = primary.as_slice() else { return None };
        // As in Redis clients: null, an empty string and `?` stand for the host that was asked.
        let host = match host {
            Value::BulkString(bytes) => String::from_utf8(bytes.clone()).ok().filter(|host| host != "?"),
            Value::SimpleString(text) => Some(text.clone()),
            _ => None,
        };
        Some((number(start)?..=number(end)?.min(SLOTS - 1), host.unwrap_or_default(), number(port)?))
    };
    match answer {
        Value::Array(found) => found.iter().filter_map(range).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_with_an_unknown_outcome_leaves_a_doubt() {
        let plain = Addr::new("127.0.0.1:7900".parse().unwrap(), Default::default());
        let has_doubt = |outcome| {
            let addr = plain.noting_doubts();
            let batch = Batch { slots: vec![None], command: &|_| redis::cmd("DEL") };
            let sent = (plain.clone(), vec![0], outcome);
            Router::new(&addr.in_database(1)).note(&batch, sent, &mut BTreeMap::new(), &mut Again::default());
            addr.has_doubt()
        };
        let reply = |line: &[u8]| Ok(vec![redis::parse_redis_value(line).unwrap()]);
        assert!(has_doubt(reply(b"-UNKNOWN the outcome of this write is not known\r\n")));
        assert!(has_doubt(Err(ClientError::NoAnswer { addr: plain.clone(), cause: String::new() })));
        assert!(!has_doubt(reply(b"-TRYAGAIN nothing was done\r\n")) && !has_doubt(reply(b":1\r\n")));
    }

    #[test]
    fn redirections_name_slot_and_node_also_by_name_and_by_ipv6_address() {
        for (answer, want) in [
            ("MOVED 9343 ::1:21467", Some((9343, "::1", 21467))),
            ("MOVED 9343 [::1]:21467", Some((9343, "::1", 21467))),
            ("MOVED 0 db1.example:7900", Some((0, "db1.example", 7900))),
            ("MOVED 16383 10.0.0.1:1", Some((16383, "10.0.0.1", 1))),
            ("MOVED 5 :7900", Some((5, "", 7900))),
            ("MOVED 16384 10.0.0.1:1", None),
            ("MOVED x 10.0.0.1:1", None),
            ("MOVED 1 10.0.0.1", None),
            ("ERR MOVED 1 10.0.0.1:1", None),
        ] {
            assert_eq!(moved(answer), want, "{answer}");
        }
    }

    #[test]
    fn slots_without_a_host_are_those_of_the_host_that_was_asked() {
        let bulk = |text: &str| Value::BulkString(text.as_bytes().to_vec());
        let node = |host: Value| Value::Array(vec![host, Value::Int(7900), bulk("id"), Value::Array(vec![])]);
        let range = |from, to, host| {
            Value::Array(vec![Value::Int(from), Value::Int(to), node(host), node(bulk("r"))])
        };
        let answer = Value::Array(vec![
            range(0, 15, bulk("db1")),
            range(16, 31, bulk("")),
            range(32, 47, Value::Nil),
            range(48, 63, bulk("?")),
            Value::Int(7),
            range(-1, 3, bulk("x")),
        ]);
        let found: Vec<_> =
            ranges(&answer).into_iter().map(|(slots, host, _)| (*slots.end(), host)).collect();
        let empty = String::new;
        assert_eq!(found, [(15, "db1".to_owned()), (31, empty()), (47, empty()), (63, empty())]);
    }
}

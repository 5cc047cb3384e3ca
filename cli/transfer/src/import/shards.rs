//! Finds the servers that have the keys of a Redis source: the server itself, or the primaries of its
//! cluster.
//!
//! A user who may not run CLUSTER SLOTS still gets a redirection for each slot. Rejects a source that may be
//! a cluster whose other servers are unknown.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};
use caskade_client::target::Address;
use caskade_engine::slots::{SLOTS, slot_of};
use caskade_kv::refusals::Refused;
use redis::{Pipeline, Value, cmd};

use super::account::shown;
use crate::client::{Addr, Client, ClientError, words};
use crate::router::{moved, ranges};

/// The server of each slot; `None`: no server has the slot.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shards(Vec<Option<Addr>>);

impl Shards {
    /// Asks a server for the servers of all slots. `prefix` begins the keys that the user may read.
    pub(super) async fn of(first: &Addr, prefix: &[u8]) -> anyhow::Result<Self> {
        let mut client = Client::connect(first).await.map_err(of_source)?;
        let alone = Self(vec![Some(first.clone()); SLOTS.into()]);
        let refusal = match client.ask::<Value>(cmd("CLUSTER").arg("SLOTS")).await {
            Ok(answer) => {
                let mut owners = vec![None; SLOTS.into()];
                for (slots, host, port) in ranges(&answer) {
                    let of_range = owners.get_mut(usize::from(*slots.start())..=usize::from(*slots.end()));
                    of_range.unwrap_or_default().fill(Some(at(first, &host, port)));
                }
                return Ok(Self(owners));
            }
            Err(ClientError::Refused { answer, .. }) if !answer.starts_with("NOAUTH") => answer,
            Err(error) => return Err(of_source(error)),
        };
        // Every user may run HELLO.
        let hello: Vec<Value> = client.ask(cmd("HELLO").arg(2)).await.unwrap_or_default();
        let is_alone = hello.windows(2).any(|pair| pair == ["mode", "standalone"].map(bulk));
        if is_alone || Refused::NO_CLUSTER.is_in(&refusal) {
            return Ok(alone);
        }
        Self::of_redirections(&mut client, prefix, &refusal).await
    }

    /// Asks for a key of each slot.
    async fn of_redirections(client: &mut Client, prefix: &[u8], refusal: &str) -> anyhow::Result<Self> {
        let prefix = if prefix.contains(&b'{') { &[] } else { prefix };
        let mut tags = BTreeMap::new();
        for tag in (0_u32..).map(|number| format!("{{{number}}}")) {
            tags.entry(slot_of(tag.as_bytes())).or_insert(tag);
            if tags.len() == usize::from(SLOTS) {
                break;
            }
        }
        let mut questions = Pipeline::new();
        for tag in tags.values() {
            questions.cmd("TYPE").arg([prefix, tag.as_bytes()].concat());
        }
        let (first, mut owners) = (client.addr().clone(), Vec::new());
        for answer in client.ask_all(&questions).await.map_err(of_source)? {
            let error = answer.extract_error().err().map(|error| words(&error));
            owners.push(match error.as_deref().map(|error| (moved(error), error)) {
                None => Some(first.clone()),
                Some((Some((_, host, port)), _)) => Some(at(&first, host, port)),
                Some((None, error)) if error.starts_with("ASK") => Some(first.clone()),
                Some((None, error)) if error.starts_with("CLUSTERDOWN") => None,
                Some((None, error)) => bail!(
                    "the source {first} may be a cluster, and does not name its other servers: {}; {}; allow \
                     the user of the source `+cluster|slots`",
                    shown(refusal.as_bytes()),
                    shown(error.as_bytes())
                ),
            });
        }
        Ok(Self(owners))
    }

    /// Returns each server once.
    pub(super) fn servers(&self) -> Vec<Addr> {
        let runs = self.0.chunk_by(|one, next| one == next).filter_map(|run| run.first()?.clone());
        runs.map(|addr| (addr.to_string(), addr)).collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Returns the first slot of each server, and for each slot the index of its server among these. A
    /// failover changes neither.
    pub(super) fn layout(&self) -> (Vec<u16>, Vec<u16>) {
        let (mut firsts, mut indices) = (Vec::new(), Vec::new());
        for run in self.0.chunk_by(|one, next| one == next) {
            let slot = indices.len() as u16;
            let index = firsts.iter().take_while(|first| self.server(**first) != self.server(slot)).count();
            firsts.extend((index == firsts.len()).then_some(slot));
            indices.resize(indices.len() + run.len(), index as u16);
        }
        (firsts, indices)
    }

    pub(super) fn server(&self, slot: u16) -> Option<&Addr> {
        self.0.get(usize::from(slot))?.as_ref()
    }

    /// Returns the number of slots that no server has.
    pub(super) fn unserved(&self) -> usize {
        self.0.iter().filter(|owner| owner.is_none()).count()
    }
}

fn bulk(text: &str) -> Value {
    Value::BulkString(text.into())
}

/// Returns the address of another server. An empty host is that of the server that named it.
fn at(first: &Addr, host: &str, port: u16) -> Addr {
    first.at(Address { host: if host.is_empty() { first.host() } else { host }.to_owned(), port })
}

/// Returns the error of a request to the source, with advice about the source instead of the cluster.
pub(super) fn of_source(error: ClientError) -> anyhow::Error {
    let cause = shown(error.cause().as_bytes());
    match error {
        error if error.concerns_url() => anyhow!("{error}"),
        ClientError::NoConnection { addr, .. } if crate::client::is_starting(&cause) => {
            anyhow!("the source {addr} refused: {cause}")
        }
        ClientError::NoConnection { addr, .. } => anyhow!(
            "cannot connect to the source {addr}: {cause}; check that Redis runs there, and that the URL \
             begins with rediss:// if it needs TLS, and with redis:// otherwise"
        ),
        ClientError::NoAnswer { addr, .. } | ClientError::Unreadable { addr, .. } => anyhow!(
            "the source {addr} did not answer as Redis does: {cause}; check that server, and that the URL \
             begins with rediss:// if it needs TLS, and with redis:// otherwise"
        ),
        ClientError::Refused { addr, .. } => {
            let remedy = if ["NOAUTH", "WRONGPASS", "AUTH"].iter().any(|word| cause.contains(word)) {
                "; the login of the source is part of its URL: write USER:PASSWORD@ before the host"
            } else if cause.contains("NOPERM") {
                "; the user of the source needs SCAN, TYPE, PTTL, GET and DUMP"
            } else if cause.contains("LOADING") {
                "; wait until the source has loaded its keys"
            } else {
                ""
            };
            anyhow!("the source {addr} refused: {cause}{remedy}")
        }
    }
}

//! The replicas of a source's primary, so that `--finish` notices one that has left.
//!
//! After REPLICAOF NO ONE, clients may write to a former replica. Its former primary only shows that it is
//! gone, as it would after a crash. Invariant: a replica stays known until it is the primary. No connection
//! is made to its address, which the replica itself has announced.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caskade_client::target::Address;
use parking_lot::Mutex;

use super::Source;
use super::failover::is_same_place;
use crate::client::Client;
use crate::client::info::Info;

/// Pause between two looks at the primary. A replica is missed only if it stays for less than this.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Upper bound of the known replicas. Beyond it, so many have left that further ones change nothing.
const REPLICAS_MAX: usize = 1000;

/// The addresses of all replicas that the source has had, as `HOST:PORT`.
#[derive(Clone)]
pub(in crate::import::follow) struct Replicas(Arc<Mutex<BTreeSet<String>>>);

impl Replicas {
    /// Takes the first look, and starts the task that takes the others. `known`: those of an earlier process.
    /// No replica is watched where sentinels, or the shards of a Redis Cluster, confirm the primary.
    pub(in crate::import::follow) async fn watch(source: &Arc<Source>, known: BTreeSet<String>) -> Self {
        let replicas = Self(Arc::new(Mutex::new(known)));
        if !source.is_cluster && !source.any.has_sentinels() {
            let mut client = replicas.look(source, None).await;
            let replicas = replicas.clone();
            let source = Arc::clone(source);
            tokio::spawn(async move {
                loop {
                    tokio::time::sleep(LOOK_EVERY).await;
                    client = replicas.look(&source, client).await;
                }
            });
        }
        replicas
    }

    /// Notes the present replicas. Returns the connection for the next look; the link reports a failure.
    async fn look(&self, source: &Source, client: Option<Client>) -> Option<Client> {
        let mut client = match client {
            Some(client) => client,
            None => source.primary(0).await.ok()?.0,
        };
        let info = Info::parse(&client.ask::<String>(redis::cmd("INFO").arg("replication")).await.ok()?);
        if info.text("role") != "master" {
            return None;
        }
        self.note(client.addr().address(), &info).await;
        Some(client)
    }

    /// Notes the replicas of a primary, and returns the known ones that it lacks.
    async fn note(&self, primary: &Address, info: &Info) -> Vec<String> {
        let present = BTreeSet::from_iter(info.replicas().map(|address| address.to_string()));
        let mut left = Vec::new();
        for name in self.known().difference(&present) {
            match name.parse() {
                Ok(address) if is_same_place(&address, primary).await => drop(self.0.lock().remove(name)),
                _ => left.push(name.clone()),
            }
        }
        let mut known = self.0.lock();
        let room = REPLICAS_MAX.saturating_sub(known.len());
        known.extend(present.into_iter().take(room));
        left
    }

    pub(in crate::import::follow) fn known(&self) -> BTreeSet<String> {
        self.0.lock().clone()
    }

    /// Returns the known replicas that the primary does not have now.
    pub(in crate::import::follow) async fn left(&self, source: &Source) -> anyhow::Result<Vec<String>> {
        if self.known().is_empty() {
            return Ok(Vec::new());
        }
        let (client, info) = source.primary(0).await?;
        Ok(self.note(client.addr().address(), &info).await)
    }
}

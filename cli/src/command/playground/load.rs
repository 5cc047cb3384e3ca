//! The playground's load: rounds of reads and writes, each through the next node that runs.
//!
//! So a write is read back through another node than the one that acknowledged it. After every change of the
//! running nodes, a round reads all keys. After a kill, rounds also write all keys, until one succeeds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use redis::Value;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::MissedTickBehavior;

use super::ask::{ask_all, connect};
use super::ledger::{self, Counts, Ledger, Write};
use crate::client::{Client, words};
use crate::members;

const ROUNDS_PER_S: u32 = 10;
/// Time limit of a round: longer than a node waits for a partition without a primary.
const ROUND_MAX: Duration = Duration::from_secs(8);

/// The load that the user wants, and the nodes that can take it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Demand {
    pub(super) writes_per_s: u32,
    /// Client addresses of the nodes that serve. Another program may listen on that of a killed node.
    pub(super) addrs: Vec<String>,
    /// Time of the newest kill.
    pub(super) killed_at: Option<Instant>,
}

/// The findings of the load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) counts: Counts,
    /// Client addresses of the voters, by the last answer.
    pub(super) voters: Vec<String>,
    /// An error of the last round, if the round before failed too.
    pub(super) failure: Option<String>,
    pub(super) recovery: Option<Recovery>,
}

/// The first round after a kill that has read and written all keys without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Recovery {
    pub(super) killed_at: Instant,
    /// End of the round.
    pub(super) served_at: Instant,
    /// Writes that were read back since the start. They include all that were acknowledged before the kill.
    pub(super) checked: u64,
    pub(super) lost: u64,
}

/// Runs the load until the future is dropped. Each round holds `pause`, so another holder stops the load.
pub(super) async fn run(
    mut demands: watch::Receiver<Demand>,
    reports: watch::Sender<Report>,
    pause: Arc<Mutex<()>>,
) -> ! {
    let mut recovery: Option<Recovery> = None;
    let mut load = Load { ledger: Ledger::new(), clients: BTreeMap::new(), voters: Vec::new() };
    let mut tick = tokio::time::interval(Duration::from_secs(1) / ROUNDS_PER_S);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut addrs, mut rounds, mut has_failed) = (Vec::new(), 0_usize, false);
    loop {
        tick.tick().await;
        let _round: MutexGuard<'_, ()> = pause.lock().await;
        let demand = demands.borrow_and_update().clone();
        if demand.addrs != addrs {
            addrs = demand.addrs;
            load.clients.clear();
            load.ledger.doubt_all();
        }
        let Some(addr) = addrs.get(rounds % addrs.len().max(1)) else { continue };
        let asks_voters = rounds.is_multiple_of(ROUNDS_PER_S as usize);
        rounds = rounds.wrapping_add(1);
        let open_kill: Option<Instant> =
            demand.killed_at.filter(|at| recovery.is_none_or(|it| it.killed_at != *at));
        let writes: usize =
            if open_kill.is_some() { ledger::KEYS } else { (demand.writes_per_s / ROUNDS_PER_S) as usize };
        let round = load.round(addr, writes, asks_voters);
        let failure = match tokio::time::timeout(ROUND_MAX, round).await {
            Ok(outcome) => outcome.unwrap_or_else(|error| Some(error.to_string())),
            Err(_) => Some(format!("no answer within {} s", ROUND_MAX.as_secs())),
        };
        if let Some(killed_at) = open_kill.filter(|_| failure.is_none()) {
            let Counts { checked, lost, .. }: Counts = *load.ledger.counts();
            recovery = Some(Recovery { killed_at, served_at: Instant::now(), checked, lost });
        }
        let is_repeated = std::mem::replace(&mut has_failed, failure.is_some());
        reports.send_replace(Report {
            counts: load.ledger.counts().clone(),
            voters: load.voters.clone(),
            failure: failure.filter(|_| is_repeated),
            recovery,
        });
    }
}

struct Load {
    ledger: Ledger,
    /// Idle connections by address. A round that fails does not put its connection back.
    clients: BTreeMap<String, Client>,
    voters: Vec<String>,
}

impl Load {
    /// Reads the keys that are due, and writes the next ones. Returns the error of a key, if one failed.
    async fn round(
        &mut self,
        addr: &str,
        writes: usize,
        asks_voters: bool,
    ) -> anyhow::Result<Option<String>> {
        let mut client = match self.clients.remove(addr) {
            Some(client) => client,
            None => connect(addr).await?,
        };
        if asks_voters || self.voters.is_empty() {
            let status = members::status(&mut client).await?;
            let voters = status.members.into_iter().filter(|member| status.voters.contains(&member.id));
            self.voters = voters.map(|member| member.client_addr).collect();
        }
        let keys = self.ledger.next_round(writes);
        let reads = keys.iter().map(|&(index, _)| redis::Cmd::get(ledger::key(index)));
        let (mut next, mut failure) = (Vec::new(), None);
        for (&(index, is_written), answer) in keys.iter().zip(ask_all(&mut client, reads).await?) {
            let write = match answer {
                Value::Nil => self.ledger.on_read(index, None),
                Value::BulkString(value) => self.ledger.on_read(index, Some(&value)),
                other => {
                    failure = Some(error_of(other));
                    continue;
                }
            };
            next.extend(write.filter(|_| is_written));
        }
        let answers = ask_all(&mut client, next.iter().copied().map(Write::command)).await?;
        for (write, answer) in next.into_iter().zip(answers) {
            match answer {
                Value::Okay => self.ledger.on_acknowledged(write),
                // The key has changed since the read, so nothing was written.
                Value::Nil => {}
                other => failure = Some(error_of(other)),
            }
        }
        self.clients.insert(addr.to_owned(), client);
        Ok(failure)
    }
}

fn error_of(answer: Value) -> String {
    answer.extract_error().map_or_else(|error| words(&error), |_| "an unexpected answer".to_owned())
}

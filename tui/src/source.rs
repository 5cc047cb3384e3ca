//! Asks the nodes: one round of `CASK.*` requests at a time, to the node that answered last.
//!
//! If that node does not answer, the source tries the members it last named and the other given addresses in
//! turn. Every step has a time limit, so that a round ends. The answer omits and names requests that the node
//! rejects (an older build may lack a command). A node that rejects `CASK.STATUS` or `CASK.NODES` counts as
//! not answering. A node that has lost its lease may be cut off and know only the past: the source leaves it
//! for one that serves.
//!
//! `casktop` requests the data of some screens, such as the clients, only while such a screen is open.

mod elements;
mod key;
mod load;
mod lookups;
mod members;

use std::time::{Duration, Instant};

use caskade_api::doctor::Examined;
use caskade_api::{Accepted, Event, Nodes, RingView, Status, Task};
use redis::AsyncConnectionConfig;
use redis::aio::MultiplexedConnection;
use serde::de::DeserializeOwned;

use crate::details::{self, Details, HISTORY_MISSING, Wanted};
use crate::login::Login;
use crate::model::{Failure, Snapshot};
use crate::order::Order;
use crate::target::Address;
use crate::update::Round;
use load::KeptLoad;
pub(crate) use lookups::Lookups;
use members::Members;

/// Time limit of a connection attempt, in milliseconds.
const CONNECT_MS: u64 = 1_000;
/// Time limit of an answer, in milliseconds.
const ANSWER_MS: u64 = 2_000;
/// Time limit of the answer to an order, in milliseconds: a drain waits for the hand-over.
const ORDER_MS: u64 = 30_000;
/// Interval at which all members are asked for their settings while the alerts are open, in milliseconds.
const EXAMINE_MS_OPEN: u64 = 10_000;
/// The same interval while another screen is open.
const EXAMINE_MS: u64 = 60_000;
/// Time for which a node without a lease is asked before another is tried, in milliseconds.
const CUT_OFF_MS: u64 = 5_000;
/// Duration of the details from which on the figures of a round are read again, in milliseconds.
const LATE_MS: u64 = 1_000;
/// Maximum number of addresses tried in one round.
const TRIES_MAX: usize = 16;
/// Maximum number of remembered member addresses.
const KNOWN_MAX: usize = 256;
/// Number of events requested.
const EVENTS_MAX: u32 = 200;

/// Connection to the cluster: the addresses to ask, and the node that answered last.
pub struct Source {
    given: Vec<String>,
    known: Vec<String>,
    /// The cluster and its members when they were last kept for later runs.
    kept: (String, Vec<String>),
    current: String,
    connection: Option<MultiplexedConnection>,
    login: Login,
    members: Members,
    /// The last ring received, and the settings of all members, for the checks.
    examined: Examined,
    /// Time at which the members were last asked for their settings, or at which the source was created.
    examined_at: Instant,
    /// The load that the members keep: by the second, and by the minute.
    load: [KeptLoad; 2],
    /// Since when the current node answers without a lease, or when another was last tried for that reason.
    cut_off_at: Option<Instant>,
    /// Number of such tries.
    tries: usize,
    /// The node that the operator chose, which is asked as long as it answers.
    chosen: Option<String>,
    /// The history of the key that was shown last.
    key_history: Option<key::LastHistory>,
    /// Node, epoch and hash of the ring that the dashboard has. The ring is requested again when one of them
    /// changes.
    ring_of: Option<(String, u64, String)>,
}

impl Source {
    /// Creates a source that asks the first of `addrs` (`HOST:PORT`) first. The caller rejects an empty list.
    pub fn new(addrs: Vec<String>) -> Self {
        let current = addrs.first().cloned().unwrap_or_default();
        Self {
            given: addrs,
            known: Vec::new(),
            kept: Default::default(),
            current,
            connection: None,
            login: Login::default(),
            members: Members::default(),
            examined: Examined::default(),
            examined_at: Instant::now(),
            load: Default::default(),
            cut_off_at: None,
            tries: 0,
            chosen: None,
            key_history: None,
            ring_of: None,
        }
    }

    /// Returns the source with this login.
    pub fn with_login(self, login: Login) -> Self {
        Self { login, ..self }
    }

    /// Runs one round of requests, with the details that the open screen needs. Returns within
    /// `TRIES_MAX * (2 * CONNECT_MS + 2 * ANSWER_MS)` milliseconds, plus a few seconds for the details.
    pub async fn poll(&mut self, wanted: &Wanted) -> Round {
        self.leave_cut_off_node().await;
        let (mut failures, candidates) = (Vec::new(), self.candidates());
        for addr in candidates.iter().take(TRIES_MAX) {
            match self.ask(addr).await {
                Ok(snapshot) => {
                    return Round { answer: Some(self.complete(snapshot, wanted).await), failures };
                }
                Err(error) => {
                    self.connection = None;
                    failures.push(Failure { addr: addr.clone(), error });
                }
            }
        }
        // The next round begins with the addresses that this one did not reach.
        if let Some(next) = candidates.get(TRIES_MAX) {
            self.current.clone_from(next);
        }
        Round { answer: None, failures }
    }

    /// Adds the details to an answer.
    async fn complete(&mut self, mut snapshot: Snapshot, wanted: &Wanted) -> Snapshot {
        self.remember(&snapshot);
        self.keep_members(&snapshot.status).await;
        let begun = Instant::now();
        let details = self.details(&snapshot, wanted).await;
        // A member that hangs delays the details, and the figures would be old when they are shown.
        if begun.elapsed() >= Duration::from_millis(LATE_MS)
            && let Ok(fresh) = self.ask(&snapshot.addr).await
        {
            self.remember(&fresh);
            snapshot = Snapshot { ring: fresh.ring.or(snapshot.ring), ..fresh };
        }
        let last = self.key_history.as_ref().filter(|_| matches!(details.key, Some(Ok(_))));
        snapshot.missing.extend(last.and_then(|last| Some(format!("{HISTORY_MISSING}{}", last.error()?))));
        Snapshot { details, ..snapshot }
    }

    /// Keeps the members for later runs of the tools, whenever they have changed.
    async fn keep_members(&mut self, status: &Status) {
        let present: (String, Vec<String>) = (status.cluster_id.clone(), self.known.clone());
        if self.kept != present {
            let nodes = std::iter::once(&self.current).chain(&self.given);
            let nodes: Vec<Address> = nodes.filter_map(|addr| addr.parse().ok()).collect();
            caskade_client::members::remember(&nodes, &self.login).await;
            self.kept = present;
        }
    }

    /// Tries one other node, if the current one has had no lease for a while. Changes to it if it serves.
    async fn leave_cut_off_node(&mut self) {
        let is_due = self.cut_off_at.is_some_and(|at| at.elapsed() >= Duration::from_millis(CUT_OFF_MS));
        if !is_due || self.chosen.as_ref() == Some(&self.current) {
            return;
        }
        let candidates = self.candidates();
        self.tries += 1;
        if let Some(other) = candidates.iter().skip(1).cycle().nth(self.tries % KNOWN_MAX)
            && let Ok(connection) = connect(other, &self.login, ANSWER_MS).await
            && let Ok(status) = question::<Status>(&connection, "CASK.STATUS", None).await
            && status.state == "serving"
        {
            (self.current, self.connection) = (other.clone(), Some(connection));
        }
        self.cut_off_at = None;
    }

    /// Makes the next round start with another node, if one is known.
    pub fn go_on(&mut self) {
        if let Some(next) = self.candidates().into_iter().nth(1) {
            self.connection = None;
            self.chosen = Some(next.clone());
            self.current = next;
        }
    }

    /// Returns the current address, then all others in a fixed order that starts after it.
    fn candidates(&self) -> Vec<String> {
        let mut all: Vec<String> = Vec::new();
        for addr in self.known.iter().chain(&self.given) {
            if !all.contains(addr) {
                all.push(addr.clone());
            }
        }
        match all.iter().position(|addr| *addr == self.current) {
            Some(at) => all.rotate_left(at),
            None => all.insert(0, self.current.clone()),
        }
        all
    }

    fn remember(&mut self, snapshot: &Snapshot) {
        self.current.clone_from(&snapshot.addr);
        let is_cut_off = matches!(snapshot.status.state.as_str(), "no-lease" | "starting");
        self.cut_off_at = is_cut_off.then(|| self.cut_off_at.unwrap_or_else(Instant::now));
        let members = snapshot.status.members.iter().map(|member| &member.client_addr);
        self.known = members.filter(|addr| !addr.is_empty()).take(KNOWN_MAX).cloned().collect();
        if let Some(ring) = &snapshot.ring {
            self.ring_of = Some((snapshot.addr.clone(), ring.epoch, ring.ring_hash.clone()));
            self.examined.ring.clone_from(ring);
        }
    }

    async fn details(&mut self, snapshot: &Snapshot, wanted: &Wanted) -> Details {
        let (all, login) = (&snapshot.status.members, &self.login);
        let due = match wanted {
            Wanted::Alerts if self.examined.members.is_empty() => 0,
            Wanted::Alerts => EXAMINE_MS_OPEN,
            // An alert about a member that did not answer must not outlast its return.
            _ if self.examined.members.values().any(|of| of.unreachable.is_some()) => EXAMINE_MS_OPEN,
            _ => EXAMINE_MS,
        };
        if self.examined_at.elapsed() >= Duration::from_millis(due) {
            self.examined.members = self.members.examine(all, login).await;
            self.examined_at = Instant::now();
        }
        self.examined.status.clone_from(&snapshot.status);
        self.examined.nodes.clone_from(&snapshot.nodes);
        let mut details = Details { alerts: details::alerts(&self.examined), ..Details::default() };
        match wanted {
            Wanted::Nothing | Wanted::Alerts => self.members.close(),
            Wanted::Clients => details.clients = Some(self.members.clients(all, login).await),
            Wanted::Partitions => details.partitions = Some(self.members.partitions(all, login).await),
            // Before the first answer, the dashboard has selected no node.
            Wanted::Files(node) if node.is_empty() => {}
            Wanted::Files(node) => details.files = Some(self.members.files(all, node, login).await),
            Wanted::SlowLog => details.slow = Some(self.members.slow(all, login).await),
            Wanted::Load { by_minute } => {
                let load = &mut self.load[usize::from(*by_minute)];
                if load.is_due(Instant::now()) {
                    let answers = self.members.load(all, login, *by_minute).await;
                    load.take(Instant::now(), answers, all);
                }
                details.load = Some(load.at(Instant::now()));
            }
            Wanted::Key(key) => {
                if let Some(asked) = &self.connection {
                    let state = (&snapshot.status, &self.examined.ring);
                    let kept = (&mut self.members, &mut self.key_history);
                    details.key = Some(key::read(key, asked, state, kept, login).await);
                }
            }
        }
        details
    }

    async fn ask(&mut self, addr: &str) -> Result<Snapshot, String> {
        let connection = match (&self.connection, addr == self.current) {
            (Some(connection), true) => connection.clone(),
            _ => connect(addr, &self.login, ANSWER_MS).await?,
        };
        self.connection = Some(connection.clone());
        self.current = addr.to_owned();
        let limit = Duration::from_millis(2 * ANSWER_MS);
        let asked = tokio::time::timeout(limit, self.questions(connection, addr)).await;
        asked.unwrap_or_else(|_| Err(format!("no answer within {} s", limit.as_secs())))
    }

    async fn questions(&self, connection: MultiplexedConnection, addr: &str) -> Result<Snapshot, String> {
        let events_max = EVENTS_MAX.to_string();
        let (status, nodes, tasks, events) = tokio::join!(
            question::<Status>(&connection, "CASK.STATUS", None),
            question::<Nodes>(&connection, "CASK.NODES", None),
            question::<Vec<Task>>(&connection, "CASK.TASKS", None),
            question::<Vec<Event>>(&connection, "CASK.EVENTS", Some(&events_max)),
        );
        let (status, nodes) = (status?, nodes?);
        let mut missing = Vec::new();
        let ring = if self
            .ring_of
            .as_ref()
            .is_some_and(|of| *of == (addr.to_owned(), status.epoch, status.ring_hash.clone()))
        {
            None
        } else {
            question::<RingView>(&connection, "CASK.RING", None)
                .await
                .map_err(|error| missing.push(error))
                .ok()
        };
        // If CASK.TASKS failed, use the running tasks from the status.
        let tasks = tasks.unwrap_or_else(|_| status.tasks.clone());
        let events = events.map_err(|error| missing.push(error)).unwrap_or_default();
        let details = Details::default();
        Ok(Snapshot { addr: addr.to_owned(), status, nodes, ring, tasks, events, missing, details })
    }
}

/// Sends an order to a node, and returns its answer: the change that is committed, or the refusal as the node
/// wrote it.
pub async fn send(addr: &str, login: &Login, order: &Order) -> Result<String, String> {
    send_words(addr, login, &order.command()).await
}

/// Sends the command of an order or of a commit, as [`send`] does.
pub(crate) async fn send_words(addr: &str, login: &Login, order: &[String]) -> Result<String, String> {
    let connection = connect(addr, login, ORDER_MS).await;
    let connection = connection.map_err(|error| format!("{error}; nothing was sent"))?;
    let mut command = redis::Cmd::new();
    command.arg(order);
    let answer: Result<String, _> = command.query_async(&mut connection.clone()).await;
    let answer = answer.map_err(|error| match (error.code(), error.detail()) {
        (Some(code), Some(detail)) => format!("{code} {detail}"),
        _ => format!(
            "{}; the change may or may not be made: look at the events before you repeat it",
            words(&error)
        ),
    })?;
    let accepted: Accepted = serde_json::from_slice(answer.as_bytes())
        .map_err(|error| format!("the node accepted the action, but its answer is unreadable: {error}"))?;
    Ok(accepted.message)
}

async fn connect(addr: &str, login: &Login, answer_ms: u64) -> Result<MultiplexedConnection, String> {
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(Duration::from_millis(CONNECT_MS)))
        .set_response_timeout(Some(Duration::from_millis(answer_ms)));
    let login = login.of_program("casktop");
    let connecting = connect_to(addr, &login, &config);
    // The library's own time limit does not include resolving the host name.
    match tokio::time::timeout(Duration::from_millis(2 * CONNECT_MS), connecting).await {
        Ok(connected) => connected,
        Err(_) => Err("no connection within 2 s".to_owned()),
    }
}

/// Connects to `HOST:PORT` with the login.
async fn connect_to(
    addr: &str,
    login: &Login,
    config: &AsyncConnectionConfig,
) -> Result<MultiplexedConnection, String> {
    let Address { host, port } = addr.parse()?;
    login.connect(&host, port, config).await.map_err(|error| words(&error))
}

async fn question<T: DeserializeOwned>(
    connection: &MultiplexedConnection,
    name: &str,
    argument: Option<&str>,
) -> Result<T, String> {
    let mut command = redis::cmd(name);
    if let Some(argument) = argument {
        command.arg(argument);
    }
    let answer: String = command
        .query_async(&mut connection.clone())
        .await
        .map_err(|error| format!("{name}: {}", words(&error)))?;
    serde_json::from_slice(answer.as_bytes()).map_err(|error| {
        format!("{name}: cannot read the answer: {error}; use casktop and caskd of the same version")
    })
}

/// Returns a short text for the error.
fn words(error: &redis::RedisError) -> String {
    if error.is_timeout() {
        return "no answer in time".to_owned();
    }
    if error.is_connection_refusal() {
        return "connection refused".to_owned();
    }
    if error.is_connection_dropped() {
        return "connection lost".to_owned();
    }
    let text = error.detail().map_or_else(|| error.to_string(), str::to_owned);
    if error.code() == Some("NOPERM") {
        return format!("{text}; log in with --user as one who has this right");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use caskade_api::MemberStatus;

    fn named(addr: &str, members: &[&str]) -> Snapshot {
        let member =
            |addr: &&str| MemberStatus { client_addr: (*addr).to_owned(), ..MemberStatus::default() };
        let status = Status { members: members.iter().map(member).collect(), ..Status::default() };
        Snapshot { addr: addr.to_owned(), status, ..Snapshot::default() }
    }

    #[test]
    fn node_that_answered_last_is_asked_first_then_the_members_it_named() {
        let mut source = Source::new(vec!["seed:1".into(), "seed:2".into()]);
        assert_eq!(source.candidates(), ["seed:1", "seed:2"]);
        source.remember(&named("b:1", &["a:1", "b:1", "c:1", ""]));
        assert_eq!(source.candidates(), ["b:1", "c:1", "seed:1", "seed:2", "a:1"]);
        source.go_on();
        assert_eq!(source.candidates().first().map(String::as_str), Some("c:1"));
    }
}

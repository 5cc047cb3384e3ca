//! Queries and changes per-node state on all nodes, so that clients see one server: the script cache,
//! subscriptions, clients and `notify-keyspace-events`.
//!
//! A question is its kind and its arguments, as words. A node that is down or does not answer is left out;
//! a change that a silent node may have missed ends with an error, and a node that returns asks for those
//! that it has missed. A node answers an unknown question with no words, so the answer to each new one has at
//! least one.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::channels::Topic;
use caskade_base::documents::DocumentName;
use caskade_base::id::{Epoch, NodeId};
use caskade_kv::parse_integer;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::parameter::Parameter;
use super::selection;
use super::sources::refresh;
use crate::resp::parser::OwnedArgs;
use crate::resp::reply::Refusal;
use crate::resp::state::ServerState;
use crate::script::Script;

/// The parameter that CONFIG SET changes on all nodes.
pub(super) const EVENTS: &str = "notify-keyspace-events";

/// Lets this node answer the others, and takes on their changes now and after each absence.
pub(in crate::resp) fn answer(server: &Arc<ServerState>) {
    let (front_ends, weak) = (server.plane.front_ends(), Arc::downgrade(server));
    front_ends.answer_by(move |words| {
        let Some(server) = weak.upgrade() else { return Vec::new() };
        answer_here(&server, words)
    });
    super::pausing::load_libraries(server);
    let mut incarnations = front_ends.incarnations();
    let weak = Arc::downgrade(server);
    server.host.spawn_here(async move {
        // The scripts of a node that starts are newer than any flush.
        let mut may_have_missed: bool = false;
        loop {
            let has_roles: bool = incarnations.borrow_and_update().is_some();
            let Some(server) = weak.upgrade() else { return };
            take_on_events(&server).await;
            take_on_flush(&server, may_have_missed).await;
            drop(server);
            may_have_missed |= has_roles;
            if incarnations.changed().await.is_err() {
                return;
            }
        }
    });
}

fn epoch_in(word: Option<&Bytes>) -> Epoch {
    word.and_then(|word| str::from_utf8(word).ok()?.parse().ok()).unwrap_or(0)
}

fn present_epoch(server: &ServerState) -> Epoch {
    server.plane.front_ends().epoch()
}

async fn take_on_events(server: &ServerState) {
    let answers = ask_others(server, vec!["events".into()]).await;
    let values = answers.iter().filter_map(|answer| Some((epoch_in(answer.get(1)), answer.first()?)));
    if let Some((since, events)) = values.max() {
        // A node of 0.5.0 names no epoch.
        set_events_here(server, events, since, |own| own == 0 || own < since);
    }
}

async fn take_on_flush(server: &ServerState, may_have_missed: bool) {
    let answers = ask_others(server, vec!["forgotten".into()]).await;
    let since: Epoch = answers.iter().map(|answer| epoch_in(answer.first())).max().unwrap_or(0);
    let mut tuned = server.tuned.lock();
    if tuned.scripts_since < since {
        tuned.scripts_since = since;
        if may_have_missed {
            server.scripts.forget();
        }
    }
}

fn forget_here(server: &ServerState) {
    server.tuned.lock().scripts_since = present_epoch(server);
    server.scripts.forget();
}

fn answer_here(server: &ServerState, words: &[Bytes]) -> Vec<Bytes> {
    let Some((kind, arguments)) = words.split_first() else { return Vec::new() };
    let (scripts, channels) = (&server.scripts, server.plane.channels());
    let number = |number: usize| Bytes::from(number.to_string());
    let subscribers = |topic: fn(Bytes) -> Topic| {
        arguments.iter().map(|name| number(channels.subscribers(&topic(name.clone())))).collect()
    };
    match (&kind[..], arguments) {
        (b"script", [sha]) => return Vec::from_iter(scripts.find(sha).map(|script| script.source)),
        (b"load", [source]) => drop(scripts.keep(source)),
        (b"forget", []) => forget_here(server),
        (b"forgotten", []) => return vec![server.tuned.lock().scripts_since.to_string().into()],
        (b"stop", []) => return vec![number(scripts.stop().into())],
        (b"channels", [pattern]) => return channels.names(false, pattern),
        (b"shardchannels", [pattern]) => return channels.names(true, pattern),
        (b"patterns", []) => return channels.pattern_names(),
        (b"numsub", _) => return subscribers(Topic::Channel),
        (b"shardnumsub", _) => return subscribers(Topic::Shard),
        (b"publish" | b"spublish", [channel]) => {
            return vec![number(channels.receivers(kind == "spublish", channel))];
        }
        // The question of releases up to 0.4.0.
        (b"client", [_, subcommand, ..]) => return answer_client(server, subcommand, arguments),
        (b"sentinel-port", []) => {
            return Vec::from_iter(server.sentinel_port.get().map(|it| number((*it).into())));
        }
        (b"events", []) => {
            let tuned = server.tuned.lock();
            let Some(events) = tuned.by_client.get(EVENTS) else { return Vec::new() };
            return vec![events.clone().into(), tuned.events_since.to_string().into()];
        }
        (b"events", [events]) => set_events_here(server, events, present_epoch(server), |_| true),
        (b"reader", [host]) => server.referrals.note_reader(host),
        (b"connected", [host, age_ms, nodes @ ..]) => {
            let is_asked =
                server.node.roster()(None).own.is_some_and(|own| nodes.contains(&own.to_string().into()));
            let answer = server.referrals.arrivals.has_connected(host, age_ms).filter(|_| is_asked);
            return Vec::from_iter(answer.map(|answer| answer.to_string().into()));
        }
        (b"referred", hosts) => server.referrals.adopt(hosts),
        (b"users", []) => {
            let users = server.node.document(DocumentName::Users);
            // The node logs users that it cannot read when it follows the committed state.
            drop(server.access().adopt(users.since, &users.text));
            return vec![users.since.to_string().into()];
        }
        _ => return server.relays.answer(kind, arguments).unwrap_or_default(),
    }
    Vec::new()
}

/// Runs a CLIENT command of another node. Returns the number of the selected clients, and then their lines.
fn answer_client(server: &ServerState, subcommand: &[u8], words: &[Bytes]) -> Vec<Bytes> {
    let args = OwnedArgs::of(words.iter().map(|word| &word[..]));
    // That node has checked the arguments, but this one may lack the user.
    let (count, lines) = match &subcommand.to_ascii_lowercase()[..] {
        b"list" => (0, selection::lines(server, args.as_args()).unwrap_or_default()),
        b"kill" => (selection::kill(server, args.as_args(), 0).map_or(0, |it| it.count), Vec::new()),
        b"unblock" => (selection::unblock(server, args.as_args()).map_or(0, |it| it.count), Vec::new()),
        _ => return Vec::new(),
    };
    [count.to_string()].into_iter().chain(lines).map(Bytes::from).collect()
}

/// Sets the events, if they replace those of the epoch that `replaces` gets.
fn set_events_here(server: &ServerState, events: &[u8], since: Epoch, replaces: impl FnOnce(Epoch) -> bool) {
    let Some(Ok(value)) = Parameter::named(EVENTS).map(|parameter| parameter.read(events)) else { return };
    refresh(server, |tuned| {
        if replaces(tuned.events_since) {
            tuned.events_since = since;
            tuned.by_client.insert(EVENTS, value);
        }
    });
}

pub(super) async fn ask_others(server: &ServerState, words: Vec<Bytes>) -> Vec<Vec<Bytes>> {
    server.plane.front_ends().ask(words).await
}

/// Sends a change to the other nodes.
///
/// # Errors
/// One that counts as up has not confirmed it.
async fn tell_others(server: &ServerState, words: Vec<Bytes>) -> Result<(), Refusal> {
    let front_ends = server.plane.front_ends();
    match front_ends.tell(words).await.first() {
        Some(node) => Err(format!(
            "UNKNOWN node {node} did not answer, so the change may have reached only some nodes; send the \
             command again"
        )
        .into()),
        None => Ok(()),
    }
}

/// Returns the answer of this node, and then those of the others if `of_all`.
async fn ask(server: &ServerState, words: Vec<Bytes>, of_all: bool) -> Vec<Vec<Bytes>> {
    let own = answer_here(server, &words);
    let others = if of_all { ask_others(server, words).await } else { Vec::new() };
    [own].into_iter().chain(others).collect()
}

/// Returns the script with this digest, which this node keeps from then on.
pub(super) async fn find_script(server: &ServerState, sha: Bytes) -> Option<Script> {
    if let Some(script) = server.scripts.find(&sha) {
        return Some(script);
    }
    let source = ask_others(server, vec!["script".into(), sha]).await.into_iter().flatten().next()?;
    Some(server.scripts.add(&source))
}

/// Gives a script to all nodes, so that it outlasts this one. A node that misses it asks for it later.
///
/// # Errors
/// This node has no room for it.
pub(super) async fn load_script(server: &ServerState, source: Bytes) -> Result<(), Refusal> {
    server.scripts.keep(&source)?;
    ask_others(server, vec!["load".into(), source]).await;
    Ok(())
}

pub(super) async fn forget_scripts(server: &ServerState) -> Result<(), Refusal> {
    forget_here(server);
    tell_others(server, vec!["forget".into()]).await
}

/// Ends the running scripts of all nodes; returns whether there were any.
pub(super) async fn stop_scripts(server: &ServerState) -> bool {
    ask(server, vec!["stop".into()], true).await.iter().flatten().any(|count| count != "0")
}

/// Returns the names of one kind, each once. Clients that are redirected ask each node themselves.
pub(super) async fn names(server: &ServerState, words: Vec<Bytes>) -> BTreeSet<Bytes> {
    ask(server, words, !server.redirects()).await.into_iter().flatten().collect()
}

/// Returns a number for each argument: the sum of this node's, and of the others' if `of_all`.
pub(super) async fn sums(server: &ServerState, words: Vec<Bytes>, of_all: bool) -> Vec<i64> {
    let mut sums = vec![0; words.len().saturating_sub(1)];
    for answer in ask(server, words, of_all).await {
        sums.iter_mut().zip(answer).for_each(|(sum, text)| *sum += parse_integer(&text).unwrap_or(0));
    }
    sums
}

fn question_of_client(words: Vec<Bytes>) -> Vec<Bytes> {
    ["client".into()].into_iter().chain(words).collect()
}

/// Returns the lines of the other nodes for a CLIENT LIST.
pub(super) async fn clients(server: &ServerState, words: Vec<Bytes>) -> Vec<String> {
    let answers = ask_others(server, question_of_client(words)).await;
    answers
        .iter()
        .flat_map(|lines| lines.iter().skip(1))
        .map(|line| String::from_utf8_lossy(line).into_owned())
        .collect()
}

/// Runs CLIENT KILL or CLIENT UNBLOCK on the other nodes, and returns the number of the clients that it has
/// selected there. `names_one`: it ends with the first of them.
///
/// # Errors
/// A node that may have such a client has not run it.
pub(super) async fn select(server: &ServerState, words: Vec<Bytes>, names_one: bool) -> Result<i64, Refusal> {
    let front_ends = server.plane.front_ends();
    let words = question_of_client(words);
    let ask = async |node| (node, front_ends.ask_node(node, words.clone()).await);
    let mut answers = FuturesUnordered::from_iter(front_ends.others_up().into_iter().map(ask));
    let (mut sum, mut unsure) = (0, None);
    while let Some((node, answer)) = answers.next().await {
        match answer.and_then(|answer| parse_integer(answer.first()?)) {
            Some(count @ 1..) if names_one => return Ok(count),
            Some(count) => sum += count,
            None => unsure = Some(node),
        }
    }
    unsure.map_or(Ok(sum), |node| Err(clients_unchanged(server, node)))
}

fn clients_unchanged(server: &ServerState, node: NodeId) -> Refusal {
    let node = server.plane.state().name_of(node);
    format!(
        "UNKNOWN node {node} did not answer, or runs an older release, so its clients may be as they were; \
         send the command again, or to that node"
    )
    .into()
}

/// Lets the other nodes notify these events, too.
pub(super) async fn set_events(server: &ServerState, events: String) -> Result<(), Refusal> {
    server.tuned.lock().events_since = present_epoch(server);
    tell_others(server, vec!["events".into(), events.into()]).await
}

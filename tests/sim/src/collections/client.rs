//! A client of one type of collections. It sends a few transactions at a time through any nodes, and records
//! their replies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_commands::testing::Store;
use caskade_engine::spaces::{Space, TreeId, space_of, tree_of};
use caskade_kv::collection::Kind;
use caskade_kv::{
    Action, Answer, Correction, Entry, Failure, NewEntry, Operation, Outcome, PageRequest, Step, Transaction,
};
use futures::future::join_all;
use parking_lot::Mutex;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::sync::oneshot;

use super::command::{Chooser, Command, Element, KEYS, Seen, adding, tuning};
use super::order::Event;
use crate::history::WRONG_MS;
use crate::machine::virtual_us;
use crate::together;
use crate::world::World;

/// Upper bound of the pause between two rounds of transactions, in milliseconds.
const PAUSE_MS_MAX: u64 = 300;
/// Upper bound of the transactions of one round.
const ROUND_MAX: u64 = 3;
/// Pauses between the transactions of one round, in milliseconds: they meet each other at any step.
const STAGGER_MS: [u64; 4] = [0, 3, 20, 50];
/// Pause between two writes that a slow disk stores one after the other, in milliseconds.
const OVERLAP_MS: u64 = 40;
/// Time-outs of a transaction, in milliseconds. The longest one exceeds the time that a request may take.
const PATIENCE_MS: [u64; 4] = [1_000, 2_500, 15_000, 15_000];
/// Writes of unknown outcome after which the client takes new keys: each multiplies the possible orders.
const UNKNOWN_MAX: usize = 3;
/// Upper bound of the error of the time that a script gives its calls, in milliseconds.
const SKEW_MS: u64 = 300;
/// Upper bound of the difference between the time that a command sees and the client's, in milliseconds.
const MARGIN_MS: u64 = 2 * WRONG_MS + SKEW_MS;
/// Pause between the pages of a stage and its head, in which the sweeper passes.
const STAGE_PAUSE: Duration = Duration::from_millis(400);

/// Keys that are used together, and all that happened to them.
pub(super) struct Group {
    pub(super) keys: [String; KEYS],
    pub(super) events: Mutex<Vec<Event>>,
}

/// The way of one transaction.
#[derive(Clone, Copy)]
pub(super) struct Route {
    pub(super) node: usize,
    pub(super) patience: Duration,
    /// The time that its calls are given, as by a script.
    pub(super) now_ms: Option<u64>,
}

/// A client.
pub(super) struct Client {
    pub(super) world: Arc<Mutex<World>>,
    pub(super) kind: Kind,
    /// Whether its keys are strings.
    pub(super) is_string: bool,
    /// Hash tags of the keys of each group.
    tags: [String; KEYS],
    /// Cluster time at the begin of virtual time, in milliseconds.
    origin_ms: u64,
    /// The distance of that time from cluster time, which a call is given.
    correction: Correction,
    /// Whether the faults may lose acknowledged writes.
    pub(super) may_lose: bool,
    pub(super) groups: Mutex<Vec<Arc<Group>>>,
    /// The id of each entry of a stream that a reply has shown, by the entry's name.
    ids: Mutex<BTreeMap<u64, Element>>,
    /// Number of the calls and replies so far.
    places: AtomicU64,
    pub(super) is_stopped: AtomicBool,
}

impl Client {
    pub(super) fn new(
        world: &Arc<Mutex<World>>,
        (kind, is_string): (Kind, bool),
        tags: [String; KEYS],
        may_lose: bool,
    ) -> Arc<Self> {
        let (at_us, cluster_ms) = world.lock().moments.last().copied().unwrap_or_default();
        let correction =
            Correction { ahead_ms: world.lock().log.state().correction_ms(), ..Correction::NONE };
        let origin_ms = correction.to_unix_ms(cluster_ms) - at_us / 1000;
        let (world, (groups, ids, places, is_stopped)) = (world.clone(), Default::default());
        Arc::new(Self {
            world,
            kind,
            is_string,
            tags,
            origin_ms,
            correction,
            may_lose,
            groups,
            ids,
            places,
            is_stopped,
        })
    }

    /// Returns the command that reads all of a key.
    pub(super) fn read(&self, key: usize) -> Command {
        if self.is_string { Command::Get(key, None) } else { Command::Read(key) }
    }

    fn now_ms(&self) -> u64 {
        self.origin_ms + virtual_us() / 1000
    }

    /// Sends transactions until it is stopped.
    ///
    /// # Errors
    /// A reply is wrong in every order.
    pub(super) async fn work(self: Arc<Self>, mut chooser: Chooser) -> Result<(), String> {
        let mut group = self.new_group();
        while !self.is_stopped.load(Ordering::SeqCst) {
            let unknown = group.events.lock().iter().filter(|event| event.replies.is_none()).count();
            // Without an order to find, the keys stay: both sides of a takeover must change the same ones.
            if unknown >= UNKNOWN_MAX && !self.may_lose {
                group = self.new_group();
            }
            let (key, is_new) = (chooser.rng.random_range(0..KEYS), group.events.lock().len() < KEYS);
            let mut round = Vec::new();
            for (delay_ms, commands) in self.draw_round(&mut chooser, key, is_new) {
                let rng = &mut chooser.rng;
                let Some(&node) = self.world.lock().running().choose(rng) else { break };
                let patience = Duration::from_millis(PATIENCE_MS.choose(rng).copied().unwrap_or_default());
                let now_ms = self.now_ms() + delay_ms + rng.random_range(0..2 * SKEW_MS) - SKEW_MS;
                let route = Route { node, patience, now_ms: rng.random_ratio(1, 3).then_some(now_ms) };
                let (client, group) = (&self, &group);
                round.push(async move {
                    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                    client.ask(group, commands, route).await
                });
            }
            for answer in join_all(round).await {
                answer?;
            }
            if self.kind == Kind::Hash && chooser.rng.random_ratio(1, 8) {
                self.read_at_deadline(&group, key, &mut chooser).await?;
            }
            tokio::time::sleep(Duration::from_millis(chooser.rng.random_range(1..PAUSE_MS_MAX))).await;
        }
        Ok(())
    }

    /// Returns the transactions of a round, each with its delay in milliseconds.
    fn draw_round(&self, chooser: &mut Chooser, key: usize, is_new: bool) -> Vec<(u64, Vec<Command>)> {
        if self.world.lock().overlaps_writes && chooser.rng.random_ratio(1, 2) {
            // The second write leaves most pages of the first one as they are.
            return vec![(0, chooser.add(key, 10)), (OVERLAP_MS, chooser.add(key, 1))];
        }
        let stagger_ms = STAGGER_MS.choose(&mut chooser.rng).copied().unwrap_or_default();
        let count = chooser.rng.random_range(1..=ROUND_MAX);
        let mut draw = || if is_new { chooser.add(key, 40) } else { chooser.transaction(key, self.now_ms()) };
        (0..count).map(|place| (place * stagger_ms, draw())).collect()
    }

    /// Reads a field as a script whose time is ahead and has reached its deadline, and then at the true time.
    async fn read_at_deadline(&self, group: &Group, key: usize, chooser: &mut Chooser) -> Result<(), String> {
        let Some(&node) = self.world.lock().running().choose(&mut chooser.rng) else { return Ok(()) };
        let (field, at_ms) = (chooser.elements(1), self.now_ms() + SKEW_MS);
        let expire = Command::ExpireField(key, field[0].0, at_ms);
        let (read, patience) = (vec![Command::Read(key)], Duration::from_millis(PATIENCE_MS[0]));
        let steps =
            [(vec![Command::Add(key, field), expire], None), (read.clone(), Some(at_ms)), (read, None)];
        for (commands, now_ms) in steps {
            if self.ask(group, commands, Route { node, patience, now_ms }).await?.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn new_group(&self) -> Arc<Group> {
        let mut groups = self.groups.lock();
        let name = if self.is_string { "string" } else { self.kind.name() };
        let key = |index: usize| {
            let name = format!("{{{}}}{}-{}-{index}", self.tags[index], name, groups.len());
            String::from_utf8_lossy(&together::key(together::COLLECTIONS, name.as_bytes())).into_owned()
        };
        let group = Arc::new(Group { keys: std::array::from_fn(key), events: Mutex::default() });
        self.world.lock().collections.extend(group.keys.iter().cloned().map(Bytes::from));
        groups.push(group.clone());
        group
    }

    /// Sends a transaction, and records it. Returns its replies, if it has any.
    ///
    /// # Errors
    /// A reply is wrong in every order.
    pub(super) async fn ask(
        &self,
        group: &Group,
        commands: Vec<Command>,
        route: Route,
    ) -> Result<Option<Vec<Seen>>, String> {
        let (called, called_ms) = (self.places.fetch_add(1, Ordering::SeqCst), self.now_ms());
        let answer = self.send(group, &commands, route).await;
        tracing::info!("collections: node {} {:?} {commands:?} -> {answer:?}", route.node, group.keys[0]);
        let wrong = |why: String| format!("{commands:?} on {:?} at {} us: {why}", group.keys, virtual_us());
        let replies = match answer {
            Ok(outcome) => Some(self.replies(&commands, outcome, route).map_err(wrong)?),
            Err(Failure::Unknown(_)) if !matches!(commands[..], [Command::Read(_) | Command::Get(..)]) => {
                None
            }
            Err(Failure::Damaged(why)) if self.world.lock().flipping.is_none() => return Err(wrong(why)),
            Err(Failure::Action(error)) => return Err(wrong(error.to_string())),
            Err(_) => return Ok(None),
        };
        let latest_ms = if replies.is_some() { self.now_ms() + MARGIN_MS } else { u64::MAX };
        let (answered, times_ms) =
            (self.places.fetch_add(1, Ordering::SeqCst), called_ms - MARGIN_MS..=latest_ms);
        group.events.lock().push(Event { commands, replies: replies.clone(), called, answered, times_ms });
        Ok(replies)
    }

    /// Sends a transaction in the form that a front end gives it.
    pub(super) async fn send(&self, group: &Group, commands: &[Command], route: Route) -> Answer {
        if let [Command::Load(key, elements)] = commands {
            return self.load(group, *key, elements, route).await;
        }
        let now_ms = route.now_ms.map(|unix_ms| self.correction.to_cluster_ms(unix_ms));
        let steps = commands.iter().map(|command| command.step(self.kind, &group.keys, now_ms));
        let steps: Vec<Step> = steps.collect::<Option<_>>().ok_or_else(impossible)?;
        let operation = match &steps[..] {
            [step @ Step::One(operation)] if !step.is_call() => operation.clone(),
            _ => Operation {
                key: steps[0].keys()[0].clone(),
                action: Action::Transaction(Transaction { watched: Vec::new(), steps }),
            },
        };
        self.submit(operation, route).await
    }

    async fn submit(&self, operation: Operation, Route { node, patience, .. }: Route) -> Answer {
        let (sender, answer) = oneshot::channel();
        {
            let world = self.world.lock();
            let process = world.nodes[node].process.as_ref().ok_or(Failure::Refused("it is down".into()))?;
            let plane = process.node.plane.clone();
            process.host.spawn(async move { drop(sender.send(plane.submit(operation).wait().await)) });
        }
        let answer = tokio::time::timeout(patience, answer).await.ok().and_then(Result::ok);
        answer.unwrap_or_else(|| Err(Failure::Unknown("no answer".into())))
    }

    /// Patches a collection, or builds it in a stage and attaches it, as the tools do.
    async fn load(&self, group: &Group, key: usize, elements: &[Element], route: Route) -> Answer {
        let mut store = Store { tuning: tuning(), now_ms: self.now_ms(), ..Store::default() };
        for command in adding(self.kind, key, elements) {
            command.line(self.kind, &group.keys).and_then(|line| store.run(&line)).ok_or_else(impossible)?;
        }
        let key = Bytes::from(group.keys[key].clone());
        let Entry { value, user_flags, .. } = store.entries.remove(&key).ok_or_else(impossible)?;
        let pages = store.entries.into_iter().filter(|(key, _)| space_of(key) == Space::Pages);
        let pages: Vec<_> = pages.filter_map(|(key, page)| Some((tree_of(&key)?.1?, page.value))).collect();
        let request = |request: PageRequest| self.submit(request.about(key.clone()), route);
        let entry = NewEntry { value, user_flags, expiry_ms: 0 };
        if elements.first().is_some_and(|element| element.0.is_multiple_of(2))
            && let Some(outcome) = patch(&entry, &pages, &request).await?
        {
            return Ok(outcome);
        }
        let not_begun = || Failure::Refused("the stage is incomplete".into());
        // A store takes back only those lost pages that a head reaches (rule R5), and a stage has none.
        let weak_losses = self.world.lock().weak_losses;
        let may_have_ended = || self.may_lose || self.world.lock().weak_losses > weak_losses;
        let Ok(Outcome::Value(Some(id))) = request(PageRequest::Begin).await else { return Err(not_begun()) };
        let id = id[..].try_into().map(TreeId::from_be_bytes).map_err(|_| impossible())?;
        let count = pages.len() as u64;
        request(PageRequest::Put { id, pages, seals: true }).await.map_err(|_| not_begun())?;
        tokio::time::sleep(STAGE_PAUSE).await;
        match request(PageRequest::Attach { id, entry, pages: count, replace: true }).await? {
            Outcome::Absent | Outcome::Unmet if may_have_ended() => Err(not_begun()),
            Outcome::Absent | Outcome::Unmet => Err(Failure::Damaged("the stage has lost its pages".into())),
            outcome => Ok(outcome),
        }
    }

    /// Returns the reply of each command.
    pub(super) fn replies(
        &self,
        commands: &[Command],
        outcome: Outcome,
        route: Route,
    ) -> Result<Vec<Seen>, String> {
        let outcomes = match outcome {
            Outcome::Transaction(Some(outcomes)) if outcomes.len() == commands.len() => outcomes,
            Outcome::Transaction(_) => return Err(format!("{outcome:?}")),
            outcome => vec![Ok(outcome)],
        };
        let mut replies = Vec::new();
        for (command, outcome) in commands.iter().zip(outcomes) {
            let (seen, ids) = command.seen(self.kind, &outcome.map_err(|error| error.to_string())?)?;
            // A script has shown its client the id that follows from the script's time.
            if let (Command::Add(..), [(_, (ms, 0))], Some(now_ms)) = (command, &ids[..], route.now_ms)
                && *ms != now_ms
            {
                return Err(format!("the id {ms}-0 is not of the call's time {now_ms}"));
            }
            let mut known = self.ids.lock();
            if let Some((name, id)) = ids.iter().find(|(name, id)| known.entry(*name).or_insert(*id) != id) {
                return Err(format!("the entry {name} has the id {id:?}, and had {:?}", known[name]));
            }
            replies.push(seen);
        }
        Ok(replies)
    }
}

/// Sends the pages that the primary names, until it has written the head. Returns `None` if it needs a stage.
async fn patch<F: Future<Output = Answer>>(
    entry: &NewEntry,
    pages: &[(u64, Bytes)],
    request: impl Fn(PageRequest) -> F,
) -> Result<Option<Outcome>, Failure> {
    let mut sent = Vec::new();
    loop {
        match request(PageRequest::Patch { entry: entry.clone(), pages: sent.clone() }).await? {
            Outcome::Unmet => return Ok(None),
            Outcome::Integers(numbers) => {
                let before = sent.len();
                let is_named = |(number, _): &&(u64, Bytes)| numbers.contains(&Some(number.cast_signed()));
                sent.extend(pages.iter().filter(is_named).cloned());
                if sent.len() != before + numbers.len() {
                    return Err(impossible());
                }
            }
            outcome => return Ok(Some(outcome)),
        }
    }
}

fn impossible() -> Failure {
    Failure::Action(caskade_kv::ActionError::Impossible)
}

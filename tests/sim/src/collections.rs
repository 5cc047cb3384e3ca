//! Collections under faults: a [`client`] of each type, whose replies must fit a [`model`] in some [`order`].
//!
//! A takeover or a restored directory may lose writes, so there the replies are not ordered. The trees must
//! be whole all the same. Redis clients can take the place of these clients: see [`crate::resp`].

mod client;
mod command;
mod model;
mod order;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use caskade_engine::Record;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::page_key;
use caskade_kv::Failure;
use caskade_kv::collection::{Head, Kind};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::task::JoinHandle;

use self::client::{Client, Group, Route};
use self::command::{Chooser, KEYS, Seen};
use crate::faults::{Attack, Profile};
use crate::invariants::check_trees_at_rest;
use crate::resp::RespClients;
use crate::schedule::Scene;
use crate::world::World;

/// Time limit and number of tries to read a key at the end, and the pause between two.
const FINAL_PATIENCE: Duration = Duration::from_secs(15);
const FINAL_TRIES: usize = 20;
const FINAL_PAUSE: Duration = Duration::from_millis(250);
/// Number of such pauses within which the sweepers must have freed all garbage.
const SWEEP_PAUSES: usize = 60;
/// Time in which a disk of a healed cluster stores a record.
const STORED_WITHIN: Duration = Duration::from_secs(1);
/// Bytes above which every other seed copies a collection through a stage.
#[cfg(debug_assertions)]
const STAGED_ABOVE_BYTES: u64 = 500;

/// Returns the faults of a seed: seeds take all kinds in turn. `scene` is for those with mixed faults.
pub(crate) fn attack(seed: u64, Attack { profile, scene }: Attack) -> Attack {
    use Profile::{Damage, Disk, Half, Membership, Mixed, Restored, Takeover, Weak};
    let turns = [Mixed, Takeover, Mixed, Damage, Membership, Weak, Mixed, Disk, Half, Restored, Takeover];
    // Replies have no order where writes may be lost, so few seeds of Redis clients have such faults.
    let is_kept = profile != Profile::Scripts || seed.is_multiple_of(5);
    let turns = turns.map(|turn| if is_kept || ![Takeover, Restored].contains(&turn) { turn } else { Mixed });
    let turn = seed as usize % turns.len();
    let scene = scene.or((turn == 0).then_some(Scene::UnheardFailures));
    Attack { profile: turns[turn], scene: scene.filter(|_| turns[turn] == Mixed) }
}

/// The clients of the collections of one simulation.
pub(crate) struct Collections {
    world: Arc<Mutex<World>>,
    clients: Vec<Arc<Client>>,
    resp: Option<RespClients>,
    tasks: Vec<JoinHandle<Result<(), String>>>,
}

/// Returns the hash tags of a group's keys. No reader of the feed follows their partitions.
fn tags() -> [String; KEYS] {
    let mut taken: BTreeSet<_> = crate::clients::partitions().collect();
    let names = (0_u32..).map(|number| format!("tree{number}"));
    let free: Vec<String> =
        names.filter(|tag| taken.insert(partition_of(tag.as_bytes()))).take(KEYS).collect();
    std::array::from_fn(|index| free[index.max(1)].clone())
}

impl Collections {
    /// Starts the clients that a profile names. `may_lose`: the faults may lose acknowledged writes.
    pub(crate) fn start(world: &Arc<Mutex<World>>, seed: u64, asked: Profile, may_lose: bool) -> Self {
        #[cfg(debug_assertions)]
        if seed.is_multiple_of(2) {
            caskade_engine::mutation::stage_copies_above(STAGED_ABOVE_BYTES);
        }
        let is_resp = asked == Profile::Scripts;
        let mut kinds = Vec::from_iter(Kind::ALL.map(|kind| (kind, false)).into_iter().filter(|_| !is_resp));
        if asked == Profile::Large {
            caskade_kv::use_small_sizes(true);
            // The model of a string is a list of its words.
            kinds = vec![kinds[seed as usize % kinds.len()], (Kind::List, true)];
        }
        let clients =
            Vec::from_iter(kinds.into_iter().map(|kind| Client::new(world, kind, tags(), may_lose)));
        let work = |client: &Arc<Client>| {
            let (kind, rng) = (client.kind, StdRng::seed_from_u64(seed ^ client.kind as u64));
            tokio::spawn(client.clone().work(Chooser { rng, kind, is_string: client.is_string, named: 0 }))
        };
        let resp = is_resp.then(|| RespClients::start(world, seed, tags()[1..].to_vec(), may_lose));
        Self { world: world.clone(), tasks: clients.iter().map(work).collect(), clients, resp }
    }

    /// Stops the clients, and waits until their transactions have ended.
    ///
    /// # Errors
    /// A client has had a wrong reply.
    pub(crate) async fn stop(&mut self) -> Result<(), String> {
        self.clients.iter().for_each(|client| client.is_stopped.store(true, Ordering::SeqCst));
        if let Some(resp) = &mut self.resp {
            resp.stop().await?;
        }
        for task in self.tasks.drain(..) {
            task.await.map_err(|error| error.to_string())??;
        }
        Ok(())
    }

    /// Reads every key, and checks all replies and the trees at rest. Returns the number of the transactions.
    /// The cluster has healed. It has lost a page afterwards, so nothing may look at the trees any more.
    ///
    /// # Errors
    /// The violation.
    pub(crate) async fn finish(self, rng: &mut StdRng) -> Result<u64, String> {
        let groups = |client: &Arc<Client>| {
            Vec::from_iter(client.groups.lock().iter().map(|group| (client.clone(), group.clone())))
        };
        let (groups, mut count) = (Vec::from_iter(self.clients.iter().flat_map(groups)), 0);
        for (client, group) in &groups {
            for key in 0..KEYS {
                self.read_finally(rng, client, group, key).await?;
            }
            let events = group.events.lock();
            count += events.len() as u64;
            if !client.may_lose {
                order::check(client.kind, &events).map_err(|why| format!("{:?}: {why}", group.keys))?;
            }
        }
        if let Some(resp) = &self.resp {
            count += resp.finish(rng).await?;
        }
        self.wait_swept().await?;
        let keys = groups.iter().flat_map(|(client, group)| (0..KEYS).map(move |key| (client, group, key)));
        let paged: Vec<_> =
            keys.filter(|(_, group, key)| self.page_of(&group.keys[*key]).is_some()).collect();
        if let Some((client, group, key)) = paged.choose(rng) {
            self.lose_page(rng, client, group, *key).await?;
        }
        Ok(count)
    }

    fn route(&self, rng: &mut StdRng) -> Route {
        let node = self.world.lock().running_members().choose(rng).copied().unwrap_or_default();
        Route { node, patience: FINAL_PATIENCE, now_ms: None }
    }

    async fn read_finally(
        &self,
        rng: &mut StdRng,
        client: &Client,
        group: &Group,
        key: usize,
    ) -> Result<Vec<Seen>, String> {
        for _ in 0..FINAL_TRIES {
            if let Some(seen) = client.ask(group, vec![client.read(key)], self.route(rng)).await? {
                return Ok(seen);
            }
            tokio::time::sleep(FINAL_PAUSE).await;
        }
        Err(format!("{} cannot be read, though everything has healed", group.keys[key]))
    }

    async fn wait_swept(&self) -> Result<(), String> {
        for _ in 0..SWEEP_PAUSES {
            if check_trees_at_rest(&self.world.lock()).is_ok() {
                return Ok(());
            }
            tokio::time::sleep(FINAL_PAUSE).await;
        }
        check_trees_at_rest(&self.world.lock())
    }

    /// Returns the primary of a collection in which nothing expires, and a page of its elements.
    fn page_of(&self, key: &str) -> Option<(usize, Record)> {
        let (world, partition) = (self.world.lock(), partition_of(key.as_bytes()));
        let primary = world.log.state().primary(partition)?;
        let number = world.nodes.iter().position(|node| node.id == primary)?;
        let engine = &world.nodes[number].process.as_ref()?.engine;
        let record = engine.read(key.as_bytes()).ok()?.filter(|record| record.expiry_ms == 0)?;
        let kind = caskade_kv::is_head(record.user_flags).then(|| Kind::of(record.user_flags))?;
        let head = Head::decode(&record.value?)
            .filter(|head| head.alarm_ms == 0 && kind != Some(Kind::SortedSet))?;
        let page = page_key(partition, head.paging.as_ref()?.id, head.pointers()?.first()?.number);
        Some((number, engine.read(&page).ok()??))
    }

    /// Takes a page from a primary behind its back. A read must then fail, or be whole (rule R4).
    async fn lose_page(
        &self,
        rng: &mut StdRng,
        client: &Client,
        group: &Group,
        key: usize,
    ) -> Result<(), String> {
        let before = self.read_finally(rng, client, group, key).await?;
        let Some((number, page)) = self.page_of(&group.keys[key]) else { return Ok(()) };
        if let Some(process) = &self.world.lock().nodes[number].process {
            let (engine, lost) =
                (process.engine.clone(), Record { version: page.version + 1, value: None, ..page });
            let publish =
                move |appended: Result<_, _>| appended.into_iter().for_each(|it| engine.publish(it));
            process.machine.step(|| process.engine.append(vec![lost], publish));
        }
        tokio::time::sleep(STORED_WITHIN).await;
        let (read, route) = ([client.read(key)], self.route(rng));
        match client.send(group, &read, route).await {
            Err(Failure::Damaged(_) | Failure::Refused(_) | Failure::Unknown(_)) => Ok(()),
            Ok(outcome) if client.replies(&read, outcome.clone(), route)? == before => Ok(()),
            answer => Err(format!("{} has lost a page, and is read as {answer:?}", group.keys[key])),
        }
    }
}

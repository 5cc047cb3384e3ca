//! Clients that find their master by Sentinel, while nodes fail, stop and return.
//!
//! All nodes with a lease must name one live master to a host, except briefly around a change. Models of
//! clients for Java and .NET must follow it, and may switch only if their own master fails or returns.

mod roles;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use caskade_api::databases::Databases;
use caskade_engine::spaces::home_of;
use futures::future::{join_all, join4};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::reply::{Reply, lines, words};
use super::stage::demand;
use super::wire::{PAUSE, Site, Wire, any};
use crate::faults::Fault;
use crate::together;
use crate::world::World;

/// Hosts whose clients ask for the usual name.
const HOSTS: u8 = 4;
/// Faults of one seed.
const ROUNDS: usize = 2;
/// Longest time for which nodes with a lease may name different masters.
const DISAGREEMENT_MAX: Duration = Duration::from_secs(1);
/// Time within which all clients have the right master after a change: an election, and a pause of Jedis.
const SETTLE_MAX: Duration = Duration::from_secs(15);
/// Time after that in which no client may switch.
const CALM: Duration = Duration::from_secs(2);
/// Interval at which Redisson asks, and the time for which a client waits for a sentinel.
const POLL: Duration = Duration::from_secs(1);
/// Pause of Jedis after it has lost a sentinel.
const RECONNECT: Duration = Duration::from_secs(5);
/// Age at which a node closes a connection only if it knows its host as that of a Sentinel client.
const OLD: Duration = Duration::from_secs(11);
/// A host that never asks for the master.
const STRANGER: [u8; 4] = [10, 9, 9, 9];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mishap {
    Kill,
    Freeze,
    Stop,
    Drain,
    CutOff,
}

/// The master that a library uses, and the number of its changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Pool {
    master: Option<usize>,
    switches: u32,
}

impl Pool {
    fn adopt(&mut self, master: usize) {
        self.switches += u32::from(self.master.replace(master).is_some_and(|before| before != master));
    }
}

/// One host's use of one name, by all libraries.
#[derive(Debug)]
struct Client {
    host: IpAddr,
    name: &'static str,
    database: u16,
    redisson: Mutex<Pool>,
    jedis: Mutex<Pool>,
    stack_exchange: Mutex<Pool>,
    /// Redisson's `replicatedServers`, which needs a single master.
    replicated: Mutex<Option<Pool>>,
}

impl Client {
    fn new(host: IpAddr, name: &'static str, database: u16) -> Self {
        let (redisson, jedis, stack_exchange, replicated) = Default::default();
        Self { host, name, database, redisson, jedis, stack_exchange, replicated }
    }

    fn pools(&self) -> Vec<Pool> {
        let pools = [&self.redisson, &self.jedis, &self.stack_exchange].map(|pool| *pool.lock());
        pools.into_iter().chain(*self.replicated.lock()).collect()
    }

    async fn ask(&self, wire: &mut Wire) -> Option<usize> {
        wire.send(&[words(&format!("SENTINEL GET-MASTER-ADDR-BY-NAME {}", self.name))]);
        node_of(timeout(POLL, wire.read()).await.ok()??.texts().first()?)
    }
}

fn node_of(host: &str) -> Option<usize> {
    host.strip_prefix("node-")?.parse().ok()
}

struct Scene {
    site: Site,
    nodes: usize,
    databases: Databases,
    clients: Vec<Client>,
}

/// Plays the scene of a seed, and returns the number of its connections.
///
/// # Errors
/// A client has seen a violation.
pub(crate) async fn play(world: &Arc<Mutex<World>>, seed: u64, rng: &mut StdRng) -> Result<u64, String> {
    let site = Site::new(world, Vec::new());
    let nodes = world.lock().nodes.len();
    // A simulated node starts its front end for its first client.
    (0..nodes).try_for_each(|node| site.connect_steadily(node).map(drop))?;
    let mut databases = Databases::default();
    together::numbers().into_iter().for_each(|number| databases.place(number, true));
    for number in if seed % 4 < 2 { 1..2 } else { 0..2 } {
        site.insist(rng, &lines(&format!("CASK.DATABASES TOGETHER {number}"))).await?;
        databases.place(number, true);
    }
    // A new home may first move to a primary of its own.
    sleep(CALM).await;
    let hosts = Vec::from_iter((0..HOSTS).map(|host| IpAddr::from([10, 0, rng.random(), host])));
    let mut clients = Vec::from_iter(hosts.iter().map(|host| Client::new(*host, "mymaster", 0)));
    clients.push(Client::new(hosts[0], "mymaster-1", 1));
    clients.push(Client::new(hosts[1], "mymaster-9", 9));
    let scene = &Scene { site, nodes, databases, clients };
    let libraries = join_all(scene.clients.iter().map(|client| {
        let listeners = join_all((0..nodes).map(|node| scene.listen_as_jedis(client, node)));
        let polls = scene.poll_as_redisson(client, StdRng::seed_from_u64(rng.random()));
        join4(polls, listeners, scene.follow_as_stack_exchange(client), scene.scan_as_redisson(client))
    }));
    tokio::select! {
        biased;
        outcome = scene.direct(seed, rng) => outcome?,
        _ = libraries => {}
    }
    Ok(scene.site.next_number())
}

impl Scene {
    fn connect(&self, host: IpAddr, node: usize) -> Option<Wire> {
        let wire = self.site.connect_to(node, &mut StdRng::seed_from_u64(self.site.next_number()))?;
        wire.socket.set_host(host);
        Some(wire)
    }

    async fn ask(&self, client: &Client, node: usize) -> Option<usize> {
        client.ask(&mut self.connect(client.host, node)?).await
    }

    /// Asks the sentinels in a random order each second, and adopts the first answer.
    async fn poll_as_redisson(&self, client: &Client, mut rng: StdRng) {
        let mut nodes = Vec::from_iter(0..self.nodes);
        loop {
            nodes.shuffle(&mut rng);
            for node in &nodes {
                if let Some(master) = self.ask(client, *node).await {
                    client.redisson.lock().adopt(master);
                    break;
                }
            }
            sleep(POLL).await;
        }
    }

    /// Adopts the answer of a sentinel after each connect, and then each of its messages.
    async fn listen_as_jedis(&self, client: &Client, node: usize) {
        loop {
            if let Some(mut wire) = self.connect(client.host, node) {
                if let Some(master) = client.ask(&mut wire).await {
                    client.jedis.lock().adopt(master);
                }
                wire.send(&lines("SUBSCRIBE +switch-master"));
                while let Some(reply) = wire.read().await {
                    if let ["message", _, text] = reply.texts()[..]
                        && let [name, _, _, host, _] = Vec::from_iter(text.split(' '))[..]
                        && let Some(master) = node_of(host).filter(|_| name == client.name)
                    {
                        client.jedis.lock().adopt(master);
                    }
                }
            }
            sleep(RECONNECT).await;
        }
    }

    async fn direct(&self, seed: u64, rng: &mut StdRng) -> Result<(), String> {
        let mishaps = [Mishap::Kill, Mishap::Freeze, Mishap::Stop, Mishap::Drain, Mishap::CutOff];
        let masters = self.settle(None).await?;
        let is_steady = self.clients.iter().flat_map(Client::pools).all(|pool| pool.switches == 0);
        demand(is_steady, || format!("a client switches while nothing fails: {:?}", self.clients))?;
        self.check_tunnel(masters[0]).await?;
        for round in 0..ROUNDS {
            let mishap = if round == 0 { mishaps[seed as usize % mishaps.len()] } else { any(rng, &mishaps) };
            self.disturb(mishap, any(rng, &masters), &masters).await?;
        }
        Ok(())
    }

    /// Lets a node fail and return. `masters` are those of the clients in the whole cluster.
    async fn disturb(&self, mishap: Mishap, victim: usize, masters: &[usize]) -> Result<(), String> {
        let other = (victim + 1) % self.nodes;
        let before = Vec::from_iter(self.clients.iter().map(Client::pools));
        let mut bystander = self.connect(STRANGER.into(), other).ok_or("a node does not listen")?;
        bystander.ask("PSUBSCRIBE *").await;
        match mishap {
            Mishap::Kill => self.apply(&Fault::Kill(victim)),
            Mishap::Freeze => self.apply(&Fault::Pause(victim)),
            Mishap::Stop => self.apply(&Fault::PlannedStop(victim)),
            Mishap::Drain => self.apply(&Fault::Drain(victim, true)),
            Mishap::CutOff => self.cut_off(victim, other).await?,
        }
        self.settle(Some(victim)).await?;
        match mishap {
            Mishap::Kill | Mishap::Stop => self.apply(&Fault::Restart(victim)),
            Mishap::Drain => self.apply(&Fault::Drain(victim, false)),
            Mishap::Freeze | Mishap::CutOff => self.site.world.lock().heal(),
        }
        let after = self.settle(None).await?;
        demand(after == masters, || format!("the masters {masters:?} are {after:?} after a return"))?;
        for ((client, master), before) in self.clients.iter().zip(masters).zip(before) {
            demand(*master == victim || client.pools() == before, || {
                format!("{mishap:?} of node {victim} moves {client:?}, which had {before:?}")
            })?;
        }
        let heard = timeout(PAUSE, bystander.read()).await.ok().flatten();
        demand(heard.is_none(), || format!("a program that does not use Sentinel gets {heard:?}"))
    }

    fn apply(&self, fault: &Fault) {
        self.site.world.lock().apply_fault(fault);
    }

    /// Cuts a node off. It must disconnect a client that only the `other` node has referred to it, and keep
    /// one that does not use Sentinel.
    async fn cut_off(&self, victim: usize, other: usize) -> Result<(), String> {
        let host = loop {
            let host = u32::try_from(self.site.next_number()).map_err(|error| error.to_string())?;
            let client = Client::new((0x0a10_0000 + host).to_be_bytes().into(), "mymaster-9", 9);
            if self.ask(&client, other).await.ok_or("a node names no master")? == victim {
                break client.host;
            }
        };
        let mut referred = self.connect(host, victim).ok_or("the master does not listen")?;
        let mut stranger = self.connect(STRANGER.into(), victim).ok_or("the master does not listen")?;
        sleep(OLD).await;
        for node in (0..self.nodes).filter(|node| *node != victim) {
            self.apply(&Fault::Block(victim, node));
            self.apply(&Fault::Block(node, victim));
        }
        let end = timeout(SETTLE_MAX, referred.read()).await;
        demand(end == Ok(None), || format!("node {victim} is cut off, and keeps a Sentinel client"))?;
        let reply = stranger.ask("PING").await;
        demand(reply == Some(Reply::text("PONG")), || format!("a plain client gets {reply:?}"))
    }

    /// Waits until all nodes and libraries agree on right masters, and returns these once they have lasted.
    async fn settle(&self, victim: Option<usize>) -> Result<Vec<usize>, String> {
        let began = Instant::now();
        let mut agreed = began;
        let masters = loop {
            // Otherwise all nodes may still agree on the masters from before the change.
            let is_known =
                demand(self.is_known(victim), || format!("no node knows of the victim {victim:?}"));
            let named = self.survey().await;
            if named.iter().all(|masters| masters.len() <= 1) {
                agreed = Instant::now();
            }
            demand(agreed.elapsed() <= DISAGREEMENT_MAX, || format!("the nodes keep naming {named:?}"))?;
            match is_known.and_then(|()| self.judge(&named, victim)) {
                Ok(masters) => break masters,
                Err(why) if began.elapsed() > SETTLE_MAX => return Err(why),
                Err(_) => sleep(PAUSE).await,
            }
        };
        let pools = Vec::from_iter(self.clients.iter().map(Client::pools));
        sleep(CALM).await;
        let later = self.judge(&self.survey().await, victim)?;
        let is_calm = later == masters && self.clients.iter().map(Client::pools).eq(pools);
        demand(is_calm, || format!("a client switches while nothing fails: {:?}", self.clients))?;
        self.check_roles(&masters).await?;
        Ok(masters)
    }

    /// Returns whether a node other than the victim has a state in which only the victim is unfit.
    fn is_known(&self, victim: Option<usize>) -> bool {
        let world = self.site.world.lock();
        let others = world.nodes.iter().enumerate().filter(|(node, _)| Some(*node) != victim);
        others.filter_map(|(_, node)| node.process.as_ref()).any(|process| {
            let state = process.node.plane.state();
            let is_fit =
                |node: usize| state.is_up(world.nodes[node].id) && !state.is_draining(world.nodes[node].id);
            (0..self.nodes).all(|node| is_fit(node) == (victim != Some(node)))
        })
    }

    /// Returns for each client the answers of the nodes that have a lease and answer.
    async fn survey(&self) -> Vec<BTreeSet<usize>> {
        let is_asked = |node: &usize| {
            let world = self.site.world.lock();
            let process = world.nodes[*node].process.as_ref();
            // A frozen node would only delay the survey.
            process.is_some_and(|it| it.node.plane.has_lease() && it.machine.is_running())
        };
        let nodes = Vec::from_iter((0..self.nodes).filter(is_asked));
        join_all(self.clients.iter().map(async |client| {
            join_all(nodes.iter().map(|node| self.ask(client, *node))).await.into_iter().flatten().collect()
        }))
        .await
    }

    /// Returns the master of each client.
    ///
    /// # Errors
    /// The cluster still changes, or a node or a library has a wrong master.
    fn judge(&self, named: &[BTreeSet<usize>], victim: Option<usize>) -> Result<Vec<usize>, String> {
        let world = self.site.world.lock();
        let state = world.log.state();
        let is_fit = |node: usize| {
            let id = world.nodes[node].id;
            let serves = world.nodes[node].process.as_ref().is_some_and(|it| it.node.member.is_serving());
            serves && state.is_up(id) && !state.is_draining(id)
        };
        let is_at_rest = (0..self.nodes).all(|node| is_fit(node) == (victim != Some(node)));
        demand(is_at_rest, || format!("the cluster is not at rest, with the victim {victim:?}"))?;
        let master_of = |(client, named): (&Client, &BTreeSet<usize>)| {
            let master = named.first().copied().filter(|master| named.len() == 1 && is_fit(*master));
            let master = master.ok_or_else(|| format!("the nodes name {named:?} to {client:?}"))?;
            let database = if world.settings.single_master { 0 } else { client.database };
            if self.databases.is_together(database) {
                let home = home_of(self.databases.stored(database));
                demand(victim.is_some() || state.converged(home), || format!("partition {home} moves"))?;
                let is_primary = state.primary(home) == Some(world.nodes[master].id);
                demand(is_primary, || format!("node {master} is not the primary for {client:?}"))?;
            }
            let follows = client.pools().iter().all(|pool| pool.master == Some(master));
            demand(follows, || format!("{client:?} does not follow to node {master}")).map(|()| master)
        };
        self.clients.iter().zip(named).map(master_of).collect()
    }
}

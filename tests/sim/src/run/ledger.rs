//! The client and the operator of the profiles that lose a disk. The client knows what each key may be.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_cluster::state::{Cause, Change, Loss};
use caskade_engine::replicated::Store;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::{Space, is_origin};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{HEAL_MAX, HEAL_PAUSE, Report, look, read_finally, wait_equal, wait_healed};
use crate::clients::Clients;
use crate::faults::Fault;
use crate::history::{Ask, Reply, When};
use crate::invariants::Watch;
use crate::together;
use crate::world::World;

/// Longer than a node keeps a request.
const WRITE_PATIENCE: Duration = Duration::from_secs(10);
/// Time after which the operator gives up partitions that still wait: without a history, and with one.
const OPERATOR_PATIENCE: Duration = Duration::from_secs(15);
const OPERATOR_PATIENCE_WITH_HISTORY: Duration = Duration::from_secs(50);
/// Hash tags of the keys, so that several share a partition.
const TAGS: u32 = 12;

/// The values that a key may have.
#[derive(Clone, Debug, Default)]
struct Allowed {
    acknowledged: Option<Bytes>,
    /// Those of unknown outcome. Each may take effect at any later time.
    unknown: Vec<Option<Bytes>>,
}

/// The writes of one simulation.
pub(super) struct Ledger {
    pub(super) world: Arc<Mutex<World>>,
    clients: Arc<Clients>,
    allowed: Mutex<BTreeMap<Bytes, Allowed>>,
}

pub(super) fn key(number: u32) -> Bytes {
    together::key(
        together::STRINGS[number as usize % 2],
        format!("kept{{{}}}-{number}", number % TAGS).as_bytes(),
    )
}

impl Ledger {
    pub(super) fn new(world: World) -> Self {
        let world = Arc::new(Mutex::new(world));
        Self { clients: Clients::new(world.clone(), false), world, allowed: Mutex::default() }
    }

    /// Sets a key through a node, or deletes it without a value. Returns whether that was acknowledged.
    pub(super) async fn write(&self, node: usize, number: u32, value: Option<&str>) -> bool {
        let value = value.map(|value| Bytes::from(value.to_owned()));
        let ask = value.clone().map_or(Ask::Delete, |value| Ask::Set(value, When::Always));
        let reply = self.clients.ask(node, key(number), ask, WRITE_PATIENCE).await;
        let mut allowed = self.allowed.lock();
        let allowed = allowed.entry(key(number)).or_default();
        match reply {
            Reply::Refused => {}
            Reply::Unknown => allowed.unknown.push(value),
            _ => allowed.acknowledged = value,
        }
        !matches!(reply, Reply::Refused | Reply::Unknown)
    }

    /// Writes these keys at one time.
    pub(super) async fn write_all(
        &self,
        node: usize,
        numbers: impl Iterator<Item = u32>,
        value: Option<&str>,
    ) {
        join_all(numbers.map(|number| self.write(node, number, value))).await;
    }

    /// Gives these keys a value that expires. The caller must overwrite them before the check.
    pub(super) async fn write_expiring(&self, node: usize, numbers: impl Iterator<Item = u32>, ttl_ms: u64) {
        let ask = Ask::SetFor("expiring".into(), ttl_ms, When::Always);
        join_all(numbers.map(|number| self.clients.ask(node, key(number), ask.clone(), WRITE_PATIENCE)))
            .await;
    }

    /// Reads these keys, whatever they are.
    pub(super) async fn touch(&self, node: usize, numbers: impl Iterator<Item = u32>) {
        join_all(numbers.map(|number| self.clients.ask(node, key(number), Ask::Read, WRITE_PATIENCE))).await;
    }

    /// Drops all keys through a node.
    pub(super) async fn flush(&self, node: usize) -> Result<(), String> {
        let plane = self.world.lock().nodes[node].process.as_ref().map(|it| Arc::clone(&it.node.plane));
        super::flush::flush(plane.ok_or("the node does not run")?)
            .await
            .map_err(|error| format!("the flush failed: {error}"))?;
        self.allowed.lock().values_mut().for_each(|allowed| allowed.acknowledged = None);
        Ok(())
    }

    /// Follows the advice of `caskctl doctor`: starts all nodes that have a disk, gives up what waits for the
    /// lost one even then, and removes that. Returns the state of a partition that it gave up.
    pub(super) async fn recover(&self, watched: &mut [Box<dyn Watch>]) -> Result<Option<String>, String> {
        self.world.lock().heal();
        let has_history = self.world.lock().settings.history_keep_s > 0;
        let patience = if has_history { OPERATOR_PATIENCE_WITH_HISTORY } else { OPERATOR_PATIENCE };
        let began = Instant::now();
        let mut given_up = None;
        while began.elapsed() < HEAL_MAX {
            look(&self.world, watched)?;
            if !self.world.lock().attend_to_loss(began.elapsed() > patience, &mut given_up) {
                break;
            }
            sleep(HEAL_PAUSE).await;
        }
        wait_healed(&self.world, watched, HEAL_MAX).await.map_err(|why| format!("it did not heal: {why}"))?;
        Ok(given_up)
    }

    /// Starts all nodes that have a disk, and gives the lost one up before they can reassemble its
    /// partitions.
    pub(super) async fn give_up_at_once(&self) -> Option<String> {
        self.world.lock().heal();
        self.world.lock().restart_failed();
        sleep(Duration::from_millis(1)).await;
        self.world.lock().merge_all();
        let began = Instant::now();
        let mut given_up = None;
        while given_up.is_none()
            && began.elapsed() < OPERATOR_PATIENCE
            && self.world.lock().attend_to_loss(true, &mut given_up)
        {
            sleep(Duration::from_millis(3)).await;
        }
        given_up
    }

    async fn wait_without_origins(&self) -> Result<(), String> {
        let has_origins = |engine: &Store| {
            all_partitions().any(|partition| {
                let page = engine.space_page(partition, Space::Other, 0, 1 << 10, |it| is_origin(&it.key));
                page.is_ok_and(|page| !page.keys.is_empty())
            })
        };
        let began = Instant::now();
        while self
            .world
            .lock()
            .nodes
            .iter()
            .filter_map(|it| it.process.as_ref())
            .any(|it| has_origins(&it.engine))
        {
            if began.elapsed() > HEAL_MAX {
                return Err("the origins of merged keys stay".to_owned());
            }
            sleep(HEAL_PAUSE).await;
        }
        Ok(())
    }

    /// Reads every key, and compares all copies.
    pub(super) async fn check(&self) -> Result<Report, String> {
        let allowed = self.allowed.lock().clone();
        let node = self.world.lock().staying_member();
        let reads = allowed.keys().map(|key| read_finally(&self.clients, &self.world, node, key, &Ask::Read));
        for ((key, allowed), reply) in allowed.iter().zip(join_all(reads).await) {
            let reply = reply?;
            if !allowed
                .unknown
                .iter()
                .chain([&allowed.acknowledged])
                .any(|value| reply == Reply::Value(value.clone()))
            {
                return Err(format!("{key:?} is {reply:?}, and should be {allowed:?}"));
            }
        }
        wait_equal(&self.world).await?;
        self.wait_without_origins().await?;
        let world = self.world.lock();
        let (operations, unknown) = self.clients.history().count();
        Ok(Report {
            operations: operations as u64,
            unknown: unknown as u64,
            acknowledged: self.clients.acknowledged(),
            simulated_ms: world.began.elapsed().as_millis() as u64,
            epoch: world.log.state().epoch,
            elections: world.log.elections(),
            takeovers: u64::from(world.taken_over.is_some()),
            ..Report::default()
        })
    }
}

impl World {
    /// Returns a running member that is not about to be retired.
    pub(super) fn staying_member(&self) -> usize {
        let state = self.log.state();
        let stays = |node: &usize| !state.placement.leaving.contains(&self.nodes[*node].id);
        self.running_members().into_iter().find(stays).unwrap_or_default()
    }

    /// Ends a node for good.
    pub(super) fn lose_disk(&mut self, number: usize) {
        self.crash(number, true);
        self.note(&format!("node {number} loses its disk"));
        self.nodes[number].is_lost = true;
    }

    /// Has all running nodes drop the tombstones and the replaced records that they may.
    pub(super) fn merge_all(&self) {
        for process in self.nodes.iter().filter_map(|node| node.process.as_ref()) {
            drop(process.machine.step(|| process.engine.merge()));
        }
    }

    /// Takes the operator's next step. Returns whether a lost node is still a member.
    fn attend_to_loss(&mut self, gives_up: bool, given_up: &mut Option<String>) -> bool {
        self.restart_failed();
        let state = self.log.state();
        let Some(lost) = self.nodes.iter().position(|node| node.is_lost && state.member(node.id).is_some())
        else {
            return false;
        };
        let holder = self.nodes[lost].id;
        let waiting = Vec::from_iter(state.partitions().filter(|(_, entry)| entry.primary() == Some(holder)));
        match waiting.first() {
            _ if state.members.keys().any(|node| state.is_up(*node) == (*node == holder)) => {}
            None if state.placement.leaving.contains(&holder) && !gives_up => {}
            None => self.apply_fault(&Fault::Remove(lost)),
            Some((partition, entry)) if gives_up => {
                *given_up =
                    Some(format!("partition {partition}: {entry}; {:?}", state.absences().of(*partition)));
                self.operate("the waiting partitions are to be given up", |incarnation_of| {
                    let incarnation = incarnation_of(lost);
                    let losses = waiting.iter().map(|&(partition, entry)| Loss {
                        partition,
                        term: entry.term,
                        holder,
                        incarnation,
                        cause: Cause::Down,
                    });
                    Change::GiveUp(losses.collect())
                });
            }
            Some(_) => {}
        }
        true
    }
}

//! Scenes about the history of keys. A copy that claims a past time must have the value of that time, and a
//! restart or a join must not end the history.

use bytes::Bytes;
use caskade_cluster::state::ClusterState;
use caskade_config::Settings;
use caskade_engine::history::HistoryLimits;
use caskade_engine::slots::{Partition, partition_of};
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::past::values_at;
use crate::resp::stage::demand;

/// The value that each key has at the time to which a scene looks back.
const FORMER: &str = "former";
/// Keys of a scene with a join: enough that the new node receives some.
const KEYS: usize = 24;
/// Time in which an inheritance ends after its last record: a few round trips.
const LAST_STEPS_MS: u64 = 30;

fn keeping(seconds: u64) -> Settings {
    let mut settings = Settings::default();
    settings.history_keep_s = seconds;
    settings
}

fn partition_of_key(key: &str) -> Partition {
    partition_of(key.as_bytes())
}

impl SceneCluster {
    /// Writes keys twice. Returns a cluster time at which they had the value [`FORMER`].
    async fn write_past(&self, keys: &[String]) -> Result<u64, String> {
        let set_all =
            |value: &str| Vec::from_iter(keys.iter().map(|key| format!("SET {key} {value}"))).join(";");
        self.ask(0, &set_all(FORMER)).await?;
        sleep_ms(500).await;
        let then_ms = self.plane(0)?.cluster_ms();
        sleep_ms(500).await;
        self.ask(0, &set_all("present")).await?;
        sleep_ms(500).await;
        Ok(then_ms)
    }

    /// Returns whether a node claims this time for a key.
    ///
    /// # Errors
    /// It does, and has another value than [`FORMER`].
    fn claims(&self, node: usize, key: &str, then_ms: u64) -> Result<bool, String> {
        let world = self.world();
        let process = world.nodes[node].process.as_ref().ok_or("the node does not run")?;
        let stored = Bytes::from(key.to_owned());
        let values = values_at(process, partition_of_key(key), [&stored].into_iter(), then_ms);
        let Some(values) = values.map_err(|error| error.to_string())? else { return Ok(false) };
        let value = values.get(&stored);
        demand(value.is_some_and(|it| it == FORMER), || {
            format!("node {node} claims that {key} was {value:?}")
        })?;
        Ok(true)
    }

    fn must_claim(&self, node: usize, key: &str, then_ms: u64) -> Result<(), String> {
        demand(self.claims(node, key, then_ms)?, || format!("node {node} has lost the past of {key}"))
    }

    /// Gives only the primary two writes of a key. Returns a time at which it had the first one.
    async fn write_on_primary_alone(
        &self,
        key: &str,
        [primary, follower]: [usize; 2],
    ) -> Result<u64, String> {
        self.apply(&[Fault::Block(primary, follower)]);
        let _first = self.send(primary, &format!("SET {key} first-stray"))?;
        sleep_ms(50).await;
        let then_ms = self.plane(primary)?.cluster_ms();
        sleep_ms(50).await;
        let _second = self.send(self.coordinator(), &format!("SET {key} second-stray"))?;
        sleep_ms(50).await;
        Ok(then_ms)
    }

    /// Restarts a node that has the last in-sync copy of a key, and waits until it serves that key.
    async fn restart_primary(&self, node: usize, key: &str) -> Result<(), String> {
        self.apply(&[Fault::Restart(node)]);
        let plane = self.plane(node)?;
        self.until("it serves", || plane.serving().contains(&partition_of_key(key))).await
    }

    /// Lets a node's own history begin now. Its files stay.
    fn begin_history_again(&self, node: usize) -> Result<(), String> {
        let plane = self.plane(node)?;
        let limits = plane.look_back().limits();
        plane.look_back().set_limits(HistoryLimits::default());
        plane.look_back().set_limits(limits);
        Ok(())
    }

    /// Starts a new node. Returns its number, and one of these keys that it will hold.
    async fn join_for(&self, keys: &[String]) -> Result<(usize, String), String> {
        let node = self.join();
        let id = self.id(node);
        let is_its = |state: &ClusterState, key: &String| {
            state.partition(partition_of_key(key)).is_some_and(|entry| entry.replica(id).is_some())
        };
        self.until_committed("it gets copies", |state| keys.iter().any(|key| is_its(state, key))).await?;
        let state = self.world().log.state();
        Ok((node, keys.iter().find(|key| is_its(&state, key)).cloned().unwrap_or_default()))
    }

    async fn until_in_sync(&self, node: usize, key: &str) -> Result<(), String> {
        let id = self.id(node);
        let is_in_sync =
            |state: &ClusterState| state.partition(partition_of_key(key)).is_some_and(|it| it.is_in_sync(id));
        self.until_committed("the copy is in-sync", is_in_sync).await
    }
}

fn keys() -> Vec<String> {
    Vec::from_iter((0..KEYS).map(|number| format!("k{number}")))
}

pub(super) async fn copy_returns_to_a_primary_with_a_shorter_history(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, keeping(3600)).await?;
    let (key, copies @ [returning, other]) = cluster.key_beside_coordinator();
    cluster.ask(0, &format!("SET {key} {FORMER}")).await?;
    let then_ms = cluster.write_on_primary_alone(&key, copies).await?;
    cluster.begin_history_again(other)?;
    cluster.kill_blocked(copies);
    cluster.apply(&[Fault::Restart(returning)]);
    cluster.wait_whole().await?;
    cluster.claims(returning, &key, then_ms).map(drop)
}

pub(super) async fn copy_returns_with_a_write_beyond_the_kept_time(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, keeping(1)).await?;
    let (key, copies @ [returning, _]) = cluster.key_beside_coordinator();
    cluster.ask(0, &format!("SET {key} {FORMER}")).await?;
    let then_ms = cluster.write_on_primary_alone(&key, copies).await?;
    sleep_ms(1_100).await;
    cluster.kill_blocked(copies);
    cluster.apply(&[Fault::Restart(returning)]);
    cluster.wait_whole().await?;
    cluster.claims(returning, &key, then_ms).map(drop)
}

pub(super) async fn copy_returns_to_a_primary_without_cluster_time(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 5, keeping(3600)).await?;
    let (key, copies @ [returning, rebooted]) = cluster.key_beside_coordinator();
    let then_ms = cluster.write_past(std::slice::from_ref(&key)).await?;
    cluster.write_on_primary_alone(&key, copies).await?;
    cluster.apply(&[Fault::PowerLoss(rebooted)]);
    cluster.kill_blocked(copies);
    cluster.apply(&[Fault::Restart(returning)]);
    cluster.until_primary(rebooted, &key).await?;
    cluster.withhold_leases(rebooted, 1_000);
    cluster.apply(&[Fault::Restart(rebooted)]);
    cluster.wait_whole().await?;
    [rebooted, returning].into_iter().try_for_each(|node| cluster.must_claim(node, &key, then_ms))
}

/// With one copy of each key, nobody can pass the history on a second time.
pub(super) async fn new_node_dies_when_it_has_inherited(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let mut settings = keeping(3600);
    settings.replicas = 1;
    let cluster = SceneCluster::form(rng, traces, 3, settings).await?;
    let then_ms = cluster.write_past(&keys()).await?;
    let (heir, key) = cluster.join_for(&keys()).await?;
    let giver = cluster.site.copies_of(&key).1[0];
    let plane = cluster.plane(heir)?;
    let epoch = cluster.world().log.state().epoch;
    cluster.until("the new node knows its copies", || plane.state().epoch >= epoch).await?;
    // A later state, or its periodic work, would make it save its periods.
    cluster.hold_states(heir, true);
    let has_former = || plane.engine().versions_of(key.as_bytes()).is_ok_and(|versions| versions.len() > 1);
    cluster.until("it has the former value", has_former).await?;
    sleep_ms(LAST_STEPS_MS).await;
    cluster.apply(&[Fault::Pause(heir)]);
    cluster.until_in_sync(heir, &key).await?;
    cluster.apply(&[Fault::Kill(heir), Fault::Restart(giver)]);
    cluster.hold_states(heir, false);
    cluster.until_primary(heir, &key).await?;
    cluster.apply(&[Fault::Kill(giver)]);
    cluster.restart_primary(heir, &key).await?;
    cluster.must_claim(heir, &key, then_ms)
}

pub(super) async fn copy_removes_files_from_before_its_own_history(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, keeping(3600)).await?;
    let (key, [_, heir]) = cluster.key_beside_coordinator();
    let then_ms = cluster.write_past(std::slice::from_ref(&key)).await?;
    // Until the next mark confirms the last write, a merge keeps the former value in a data file.
    sleep_ms(3_000).await;
    cluster.plane(heir)?.engine().merge().map_err(|error| error.to_string())?;
    sleep_ms(100).await;
    cluster.begin_history_again(heir)?;
    // It inherits the time of its primary, because its files have all versions.
    cluster.apply(&[Fault::Restart(heir)]);
    cluster.wait_whole().await?;
    cluster.must_claim(heir, &key, then_ms)?;
    let plane = cluster.plane(heir)?;
    plane.look_back().set_limits(HistoryLimits { bytes_max: 1, ..plane.look_back().limits() });
    let is_removed = || plane.engine().run_once().is_ok() && plane.engine().history_removed_ms() > 0;
    cluster.until("it has removed the history file", is_removed).await?;
    cluster.claims(heir, &key, then_ms).map(drop)
}

pub(super) async fn new_node_receives_copies_before_it_serves_clients(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, keeping(3600)).await?;
    let then_ms = cluster.write_past(&keys()).await?;
    let (heir, key) = cluster.join_for(&keys()).await?;
    // No client connects to it meanwhile, so its front end has not applied the settings.
    cluster.until_in_sync(heir, &key).await?;
    cluster.wait_whole().await?;
    cluster.must_claim(heir, &key, then_ms)
}

pub(super) async fn base_dies_at_its_promotion(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 5, keeping(3600)).await?;
    let (key, [base, partner]) = cluster.key_beside_coordinator();
    let then_ms = cluster.write_past(std::slice::from_ref(&key)).await?;
    cluster.apply(&[Fault::Kill(base)]);
    sleep_ms(4_000).await;
    cluster.apply(&[Fault::Kill(partner)]);
    sleep_ms(4_000).await;
    cluster.apply(&[Fault::Restart(base)]);
    cluster.until_primary(base, &key).await?;
    cluster.restart_primary(base, &key).await?;
    cluster.must_claim(base, &key, then_ms)
}

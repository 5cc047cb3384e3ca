//! Scenes in which the clients of several nodes send pipelines on skewed keys.

use std::cell::Cell;
use std::time::Duration;

use caskade_config::Settings;
use caskade_data::{Driver, TransactionCounts};
use futures::future::{try_join, try_join_all};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::resp::reply::{Reply, Words, words};
use crate::resp::stage::{counts_of, demand};
use crate::resp::wire::Wire;

const ONE_WAY: Duration = Duration::from_millis(3);
const NODES: usize = 3;
const CLIENTS: usize = 24;
const DEPTH: usize = 16;
const KEYS: f64 = 2_000.0;
/// Time in which the nodes find their crowds, and try again to delegate after an early refusal.
const WARM_UP_MS: u64 = 2_000;
/// Locks for 100 votes. Groups that take each other's keys need 300.
const LOCKS_PERCENT: u64 = 130;
/// Commands in a second, which has round trips for about 36 groups. One group for each node would do 5,000.
const COMMANDS_MIN: u64 = 9_000;

/// Founds a cluster with slow links, on which a second has only a few groups to simulate.
async fn form(rng: &mut StdRng, traces: &Traces, nodes: usize) -> Result<SceneCluster, String> {
    let cluster: SceneCluster = SceneCluster::form(rng, traces, nodes, Settings::default()).await?;
    cluster.world().network.fix_delay(ONE_WAY);
    Ok(cluster)
}

/// The clients of a scene.
struct Crowd {
    nodes: usize,
    clients: usize,
    depth: usize,
    commands: Cell<u64>,
    is_stopped: Cell<bool>,
}

impl Default for Crowd {
    fn default() -> Self {
        Self {
            nodes: NODES,
            clients: CLIENTS,
            depth: DEPTH,
            commands: Cell::new(0),
            is_stopped: Cell::new(false),
        }
    }
}

impl Crowd {
    /// Runs until it is stopped. Each client counts its pipelines in a key of its own, which shows a piece
    /// that is lost or runs twice. Returns these counts, except for the clients of the node `victim`.
    async fn run(
        &self,
        cluster: &SceneCluster,
        seed: u64,
        hot: &str,
        victim: Option<usize>,
    ) -> Result<Vec<Option<i64>>, String> {
        let client = async |number: usize| {
            let mut rng: StdRng = StdRng::seed_from_u64(seed ^ number as u64);
            let mut wire: Wire = cluster.site.connect_steadily(number % self.nodes)?;
            let is_checked: bool = victim != Some(number % self.nodes);
            let mut count: i64 = 0;
            while !self.is_stopped.get() {
                let skewed = |_| match KEYS.powf(rng.random()) as u64 {
                    1 => hot.to_owned(),
                    rank => format!("rank{rank}"),
                };
                let keys = (1..self.depth).map(skewed).chain([format!("own{number}")]);
                let pipeline: Vec<Words> = keys.map(|key| words(&format!("INCR {key}"))).collect();
                let replies: Vec<Reply> = wire.exchange(&pipeline).await;
                count += 1;
                demand(!is_checked || replies.get(self.depth - 1) == Some(&Reply::Int(count)), || {
                    format!("pipeline {count} gets {replies:?}")
                })?;
                self.commands.update(|commands| commands + self.depth as u64);
            }
            Ok(is_checked.then_some(count))
        };
        try_join_all((0..self.clients).map(client)).await
    }

    /// Fails unless it does so many commands in the second after its warm-up.
    async fn demand_rate(&self, cluster: &SceneCluster, seed: u64, commands_min: u64) -> Result<(), String> {
        let measure = async {
            sleep_ms(2 * WARM_UP_MS).await;
            self.commands.set(0);
            sleep_ms(1_000).await;
            self.is_stopped.set(true);
            let commands: u64 = self.commands.get();
            demand(commands >= commands_min, || format!("a second has {commands} commands"))
        };
        try_join(self.run(cluster, seed, "hot", None), measure).await.map(drop)
    }
}

pub(super) async fn pipelines_of_all_nodes_share_their_locks_and_votes(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster: SceneCluster = form(rng, traces, NODES).await?;
    let crowd: Crowd = Crowd::default();
    let measure = async {
        sleep_ms(WARM_UP_MS).await;
        let before: TransactionCounts = counts_of(&cluster.world());
        crowd.commands.set(0);
        sleep_ms(1_000).await;
        crowd.is_stopped.set(true);
        let after: TransactionCounts = counts_of(&cluster.world());
        let [commands, locks, votes]: [u64; 3] =
            [crowd.commands.get(), after.locks - before.locks, after.votes - before.votes];
        demand(100 * locks <= LOCKS_PERCENT * votes && commands >= COMMANDS_MIN, || {
            format!("{commands} commands take {locks} locks and {votes} votes")
        })
    };
    try_join(crowd.run(&cluster, rng.random(), "hot", None), measure).await.map(drop)
}

/// With round trips of 20 ms, groups that take each other's locks do about 200 commands a second.
pub(super) async fn crowd_forms_on_slow_links(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let cluster: SceneCluster = form(rng, traces, NODES).await?;
    cluster.world().network.fix_delay(Duration::from_millis(10));
    Crowd::default().demand_rate(&cluster, rng.random(), 3_000).await
}

/// Groups that take each other's locks do about 800 commands a second on five nodes, and 600 on three.
pub(super) async fn few_clients_of_each_node_share_their_commits(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    for (nodes, clients, commands_min) in [(5, 10, 2_000), (3, 3, 900)] {
        let cluster: SceneCluster = form(rng, traces, nodes).await?;
        Crowd { nodes, clients, ..Crowd::default() }
            .demand_rate(&cluster, rng.random(), commands_min)
            .await?;
    }
    Ok(())
}

/// Each node has pipelines for several groups, as under overload, when one node freezes for a moment. Within
/// four seconds, the groups take turns again.
pub(super) async fn backlog_has_one_slow_group(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let cluster: SceneCluster = form(rng, traces, NODES).await?;
    cluster.world().network.fix_delay(Duration::from_millis(8));
    let crowd = Crowd { clients: 60, depth: 400, ..Crowd::default() };
    let disturb = async {
        sleep_ms(1_000).await;
        cluster.apply(&[Fault::Pause(1)]);
        sleep_ms(450).await;
        cluster.apply(&[Fault::Resume(1)]);
        let mut halves: Vec<[u64; 2]> = Vec::new();
        while halves.last().is_none_or(|[locks, votes]| 100 * locks >= LOCKS_PERCENT * votes) {
            demand(halves.len() < 8, || format!("the locks and votes of each half second are {halves:?}"))?;
            let before: TransactionCounts = counts_of(&cluster.world());
            sleep_ms(500).await;
            let after: TransactionCounts = counts_of(&cluster.world());
            halves.push([after.locks - before.locks, after.votes - before.votes]);
        }
        crowd.is_stopped.set(true);
        Ok(())
    };
    try_join(crowd.run(&cluster, rng.random(), "hot", None), disturb).await.map(drop)
}

/// The node that executes the pieces of the others dies when their votes are durable. In a second cluster it
/// freezes at any moment, and goes on when they have taken their pieces back.
pub(super) async fn node_fails_with_the_pieces_of_others(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    for freezes_after_ms in [None, Some(rng.random_range(0..40))] {
        let cluster: SceneCluster = form(rng, traces, NODES).await?;
        let (hot, [primary, follower]): (String, [usize; 2]) = cluster.key_beside_coordinator();
        let crowd: Crowd = Crowd::default();
        let disturb = async {
            sleep_ms(WARM_UP_MS).await;
            let driver: Driver = cluster.plane(primary)?.driver();
            let before: u64 = driver.counts().votes;
            cluster.until("a group votes", || driver.counts().votes > before).await?;
            drop(driver);
            if let Some(ms) = freezes_after_ms {
                sleep_ms(ms).await;
                cluster.apply(&[Fault::Pause(primary)]);
            } else {
                // It sees no vote arrive, and so answers nobody.
                for other in [follower, cluster.coordinator()] {
                    let [from, to] = [other, primary].map(|node| cluster.id(node));
                    cluster.world().network.delay_link(from, to, Duration::from_secs(1));
                }
                sleep_ms(100).await;
                cluster.apply(&[Fault::Kill(primary)]);
            }
            crowd.is_stopped.set(true);
            cluster.until_served_without(primary).await?;
            sleep_ms(1_000).await;
            cluster.apply(&Vec::from_iter(freezes_after_ms.map(|_| Fault::Resume(primary))));
            sleep_ms(3_000).await;
            Ok(())
        };
        let (counts, ()) = try_join(crowd.run(&cluster, rng.random(), &hot, Some(primary)), disturb).await?;
        for (number, count) in counts.into_iter().enumerate().filter_map(|(it, count)| Some((it, count?))) {
            let stored: Reply = cluster.ask(follower, &format!("INCRBY own{number} 0")).await?;
            demand(stored == Reply::Int(count), || format!("{count} pipelines have counted to {stored:?}"))?;
        }
    }
    Ok(())
}

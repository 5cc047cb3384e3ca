//! Scenes in which some clients are slow, or large, on a node with a tiny pool.

use caskade_base::pool::Share;
use caskade_config::Settings;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::resp::paces::{Crowd, Load, POOL_BYTES, Pace, beside_bystander, shrink_pools};
use crate::resp::reply::Reply;
use crate::resp::stage::demand;

async fn play(rng: &mut StdRng, traces: &Traces, crowds: &[Crowd]) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 1, Settings::default()).await?;
    beside_bystander(&cluster.site, 0, crowds).await.map(drop)
}

pub(super) async fn steady_upload_meets_a_bystander(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let upload = Crowd { count: 3, load: Load::Echo(900_000), sends: Pace::Steady, reads: Pace::Prompt };
    play(rng, traces, &[upload]).await
}

pub(super) async fn pipelines_are_not_read(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    // The shorter pipelines take the room that the longer ones leave.
    let loads = [Load::Pings(9_000), Load::Pings(4_000)];
    let crowds = loads.map(|load| Crowd { count: 40, load, sends: Pace::Steady, reads: Pace::Stops(0) });
    play(rng, traces, &crowds).await
}

/// Plays steady readers, at a node whose answers arrive from another one whether or not the client reads.
async fn read_steadily(
    rng: &mut StdRng,
    traces: &Traces,
    count: usize,
    loads: &[Load],
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let entry = (cluster.site.copies_of("value").1[0] + 1) % 3;
    for &load in loads {
        let readers = Crowd { count, load, sends: Pace::Prompt, reads: Pace::Steady };
        beside_bystander(&cluster.site, entry, &[readers]).await?;
    }
    Ok(())
}

pub(super) async fn small_replies_are_read_steadily(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let loads = [Load::Reads(25), Load::ReadsByKey(25), Load::ReadsBehindWrite(25)];
    read_steadily(rng, traces, 20, &loads).await?;
    // On one node the answers behind a write are ready before its reply.
    let readers = loads.map(|load| Crowd { count: 7, load, sends: Pace::Prompt, reads: Pace::Steady });
    play(rng, traces, &readers).await
}

pub(super) async fn more_clients_read_steadily_than_fit(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    read_steadily(rng, traces, 250, &[Load::Reads(25)]).await
}

pub(super) async fn many_clients_stop_within_small_requests(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let loads = [Load::Echo(60_000), Load::Transaction(500), Load::Transaction(150)];
    let crowds = loads.map(|load| Crowd { count: 80, load, sends: Pace::Stops(90), reads: Pace::Prompt });
    play(rng, traces, &crowds).await
}

pub(super) async fn long_transactions_arrive_at_once(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let writers =
        Crowd { count: 48, load: Load::LongTransaction(500), sends: Pace::Prompt, reads: Pace::Prompt };
    play(rng, traces, &[writers]).await
}

/// The memory returns right after the client has left, before its connection looks at the socket again.
pub(super) async fn client_leaves_while_its_write_waits_for_memory(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 1, Settings::default()).await?;
    let pools = shrink_pools(&cluster.site);
    for left_for_ms in [10, 5_000] {
        let other_work = pools[0].count(Share::Work, POOL_BYTES);
        let wire = cluster.send(0, &format!("SET key {}", "v".repeat(30_000)))?;
        sleep_ms(1_100).await;
        drop(wire);
        sleep_ms(left_for_ms).await;
        drop(other_work);
        sleep_ms(1_000).await;
        let found = cluster.ask(0, "EXISTS key").await?;
        demand(found == Reply::Int(0), || {
            format!("a SET has run {left_for_ms} ms after its client has left")
        })?;
    }
    Ok(())
}

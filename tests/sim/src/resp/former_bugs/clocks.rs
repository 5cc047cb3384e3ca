//! A scene in which the wall clocks of a running cluster are set.

use caskade_config::Settings;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::machine::{WALL_BEGIN_MS, virtual_us};
use crate::resp::reply::Reply;
use crate::resp::stage::demand;

const STEP_MS: i64 = 7_200_000;
const TTL_MS: i64 = 600_000;

/// Checks through each node that a token ends two seconds after the time of a clock with this error.
async fn check_tokens(cluster: &SceneCluster, skew_ms: i64) -> Result<(), String> {
    for node in 0..3 {
        let end_ms = WALL_BEGIN_MS.saturating_add_signed(skew_ms) + virtual_us() / 1000 + 2_000;
        let left = cluster.ask(node, &format!("SET token 1 PXAT {end_ms}; PTTL token")).await?;
        let is_right = matches!(left, Reply::Int(1_800..=2_100));
        demand(is_right, || format!("at node {node}, a token of 2 s has the TTL {left:?}"))?;
    }
    Ok(())
}

pub(super) async fn wall_clocks_are_set_one_after_the_other(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let (first, skew_ms) = (cluster.coordinator(), if rng.random() { STEP_MS } else { -STEP_MS });
    cluster.ask(0, &format!("SET session 1 PX {TTL_MS}; HSETEX hash PX {TTL_MS} FIELDS 1 field 1")).await?;
    let set_ms = virtual_us() / 1000;
    for (node, followed_ms) in [(first, 0), ((first + 1) % 3, skew_ms)] {
        cluster.world().nodes[node].clocks.set_wall_clock(skew_ms);
        sleep_ms(30_000).await;
        check_tokens(&cluster, followed_ms).await?;
    }
    cluster.apply(&[0, 1, 2].map(Fault::PowerLoss));
    cluster.wait_whole().await?;
    check_tokens(&cluster, skew_ms).await?;
    for question in ["PTTL session", "EVAL return(redis.call('HPTTL','hash','FIELDS',1,'field')[1]) 0"] {
        let left = cluster.ask(0, question).await?;
        let due_ms = TTL_MS - (virtual_us() / 1000 - set_ms) as i64;
        let is_right = matches!(left, Reply::Int(left_ms) if left_ms.abs_diff(due_ms) < 200);
        demand(is_right, || format!("{question} is {left:?} instead of {due_ms}"))?;
    }
    Ok(())
}

//! Scenes in which the default settings must keep each acknowledged write on two disks of two machines.

use caskade_config::Settings;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use super::lone_writes::form_with_witness;
use crate::faults::Fault;
use crate::resp::full::RESERVE_BYTES;
use crate::resp::reply::Reply;
use crate::resp::stage::demand;
use crate::settings::{self, Choice};
use crate::world::DISK_MINIMUM;

const KEYS: usize = 40;

async fn set_all(cluster: &SceneCluster, node: usize, value: &str) -> Result<(), String> {
    let writes = Vec::from_iter((0..KEYS).map(|number| format!("SET k{number} {value}")));
    cluster.ask(node, &writes.join("; ")).await.map(drop)
}

async fn check_all(cluster: &SceneCluster, node: usize, value: &str) -> Result<(), String> {
    let keys = String::from_iter((0..KEYS).map(|number| format!(" k{number}")));
    let found = cluster.ask(node, &format!("MGET{keys}")).await?;
    demand(found.texts() == vec![value; KEYS], || format!("the keys are {found:?}"))
}

pub(super) async fn one_of_two_stops(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 2, Settings::default()).await?;
    let staying = cluster.coordinator();
    set_all(&cluster, staying, "old").await?;
    cluster.stop(1 - staying).await?;
    let reply = cluster.site.connect_steadily(staying)?.ask("SET k0 new").await;
    demand(reply.as_ref().and_then(Reply::code) == Some("NOREPLICAS"), || format!("a write gets {reply:?}"))?;
    check_all(&cluster, staying, "old").await?;
    cluster.wait_whole().await?;
    set_all(&cluster, staying, "new").await
}

pub(super) async fn disk_is_lost_while_a_witness_stands_in(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, [staying, away, witness]) = form_with_witness(rng, traces, Settings::default()).await?;
    set_all(&cluster, witness, "old").await?;
    cluster.ask(witness, "SET older 1").await?;
    cluster.stop(away).await?;
    set_all(&cluster, staying, "new").await?;
    demand(!cluster.plane(witness)?.engine().is_live(b"older"), || {
        "the witness has an older key".to_owned()
    })?;
    cluster.lose_disk(staying);
    cluster.apply(&[Fault::Restart(away)]);
    cluster.until_served_without(staying).await?;
    check_all(&cluster, away, "new").await?;
    set_all(&cluster, away, "last").await
}

/// The witness refuses writes only while they need it.
pub(super) async fn witness_runs_out_of_space(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    for (minimum, code) in [(None, Some("MISCONF")), (Some(0), None)] {
        let mut settings = Settings::default();
        settings.min_replicas_to_write = minimum;
        let (cluster, [staying, away, witness]) = form_with_witness(rng, traces, settings).await?;
        cluster.stop(away).await?;
        set_all(&cluster, staying, "old").await?;
        cluster.apply(&[Fault::DiskFull(witness, Some(DISK_MINIMUM / 2))]);
        sleep_ms(5_000).await;
        let reply = cluster.site.connect_steadily(staying)?.ask("SET k0 new").await;
        demand(reply.as_ref().map(Reply::code) == Some(code), || format!("a write gets {reply:?}"))?;
        cluster.ask(staying, "DEL k1").await?;
    }
    Ok(())
}

/// The only follower finds no room for a write, and so is taken out.
pub(super) async fn only_follower_has_no_free_byte(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let mut settings = Settings::default();
    settings.max_value_bytes = 64 << 10;
    let cluster = SceneCluster::form(rng, traces, 2, settings).await?;
    cluster.world().reserve_bytes = RESERVE_BYTES;
    cluster.world().restart_everything();
    cluster.wait_whole().await?;
    let primary = cluster.coordinator();
    let mut keys = (0..KEYS).map(|number| format!("k{number}"));
    let key = keys.find(|key| cluster.site.copies_of(key).1[0] == primary).unwrap_or_default();
    set_all(&cluster, primary, "old").await?;
    sleep_ms(4_000).await;
    cluster.apply(&[Fault::DiskFull(1 - primary, Some(0))]);
    let pairs = (0..8).map(|number| format!(" {{{key}}}{number} {}", "v".repeat(50 << 10)));
    let large = format!("MSET{}", String::from_iter(pairs));
    let reply = cluster.site.connect_steadily(primary)?.ask(&large).await;
    demand(reply.as_ref().and_then(Reply::code) == Some("UNKNOWN"), || {
        format!("a write gets {reply:.100?}")
    })?;
    let deleted = cluster.ask(primary, &format!("DEL {key}")).await?;
    demand(deleted == Reply::Int(1), || format!("the deletion gets {deleted:?}"))?;
    let is_kept = cluster.plane(1 - primary)?.engine().is_live(key.as_bytes());
    demand(!is_kept, || "the follower lacks the acknowledged deletion".to_owned())
}

pub(super) async fn machine_with_two_nodes_is_lost(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    settings::fix(&[Choice::SharedMachines]);
    let cluster = SceneCluster::form(rng, traces, 6, Settings::default()).await?;
    set_all(&cluster, 0, "kept").await?;
    [4, 5].into_iter().for_each(|node| cluster.lose_disk(node));
    cluster.until_served_without(4).await?;
    cluster.until_served_without(5).await?;
    check_all(&cluster, 0, "kept").await
}

/// Nodes 0 and 1 share a machine, and node 2 has the other one.
pub(super) async fn only_other_machine_stops(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    settings::fix(&[Choice::SharedMachines]);
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    set_all(&cluster, 0, "old").await?;
    cluster.stop(2).await?;
    let mut wire = cluster.site.connect_steadily(0)?;
    for number in 0..KEYS {
        let reply = wire.ask(&format!("SET k{number} new")).await;
        let is_refused = reply.as_ref().and_then(Reply::code) == Some("NOREPLICAS");
        demand(is_refused, || format!("a write gets {reply:?}"))?;
    }
    check_all(&cluster, 0, "old").await?;
    cluster.wait_whole().await?;
    set_all(&cluster, 0, "new").await
}

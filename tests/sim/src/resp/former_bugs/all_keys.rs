//! Scenes about the commands on all keys within a transaction (rules R34 and R37).

use caskade_base::databases::Numbering;
use caskade_base::documents::DocumentName;
use caskade_config::Settings;
use caskade_kv::{Action, Operation, Outcome};
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::resp::reply::{Reply, eval};
use crate::resp::stage::demand;

const TAKE_SEAT: &str = "if redis.call('DBSIZE') == 0 then redis.call('SET', KEYS[1], 1) end return 1";

pub(super) async fn clients_of_all_nodes_take_the_last_seat(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let mut wires = (0..3).map(|node| cluster.site.connect_steadily(node)).collect::<Result<Vec<_>, _>>()?;
    for (node, wire) in wires.iter().enumerate() {
        wire.send(&[eval(TAKE_SEAT, &format!("1 seat{node}"))]);
    }
    for wire in &mut wires {
        wire.read().await;
    }
    let seats = cluster.ask(0, "DBSIZE").await?;
    demand(seats == Reply::Int(1), || format!("{seats:?} seats are taken"))
}

pub(super) async fn node_dies_within_a_transaction_with_a_flush(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    for has_committed in [true, false] {
        let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
        let (key, [primary, follower]) = cluster.key_beside_coordinator();
        let asked = cluster.coordinator();
        cluster.ask(asked, "MSET old1 1 old2 1 old3 1").await?;
        let _client = cluster.send(follower, &format!("MULTI; FLUSHDB; SET {key} new; EXEC"))?;
        let is_named = || {
            let state = cluster.world().log.state();
            state
                .documents
                .get(&DocumentName::DATABASES)
                .is_some_and(|it| Numbering::read(it).flush.is_some())
        };
        if has_committed {
            // The primary then publishes the write before the node of the client learns of that.
            let delay = std::time::Duration::from_millis(50);
            let [from, to] = [primary, follower].map(|node| cluster.id(node));
            cluster.world().network.delay_link(from, to, delay);
            let read = Operation { key: key.clone().into(), action: Action::Read };
            let plane = cluster.plane(primary)?;
            while !matches!(plane.submit(read.clone()).wait().await, Ok(Outcome::Entry(Some(_)))) {
                sleep_ms(1).await;
            }
        } else {
            cluster.until("the hold names the flush", is_named).await?;
        }
        cluster.apply(&[Fault::Kill(follower)]);
        sleep_ms(10_000).await;
        let keys = cluster.ask(asked, "DBSIZE").await?;
        demand(keys == Reply::Int(if has_committed { 1 } else { 3 }), || format!("{keys:?} keys are left"))?;
    }
    Ok(())
}

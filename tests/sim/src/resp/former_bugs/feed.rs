//! Scenes about readers of the feed of changes.

use std::num::NonZeroU32;

use caskade_config::Settings;
use caskade_data::ChangesQuery;
use caskade_engine::slots::partition_of;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::feed::Mirror;
use crate::resp::stage::demand;

/// Reads the changes of a key's partition through the coordinator, until the mirror has all of them.
async fn catch_up(cluster: &SceneCluster, key: &str, mirror: &mut Mirror) -> Result<(), String> {
    let (plane, partition) = (cluster.plane(cluster.coordinator())?, partition_of(key.as_bytes()));
    loop {
        let (after, gaps) = (Some(mirror.position.after), mirror.followed.gaps);
        let query = ChangesQuery { partition, after, count: NonZeroU32::MAX, wait_ms: 0 };
        let page = plane.changes(query).await.map_err(|error| format!("the feed fails: {error:?}"))?;
        let is_last = page.digest.is_some();
        mirror.apply(page).map_err(|why| format!("the reader of {key} {why}"))?;
        if is_last && mirror.followed.gaps == gaps {
            return Ok(());
        }
    }
}

/// The base reassembles two partitions, and has a stray in only one of them.
pub(super) async fn reader_has_passed_the_reversal_of_a_stray(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 5, Settings::default()).await?;
    let (key, [base, partner]) = cluster.key_beside_coordinator();
    let is_bystander = |(other, copies): &(String, [usize; 2])| {
        *copies == [base, partner] && partition_of(other.as_bytes()) != partition_of(key.as_bytes())
    };
    let (bystander, _) =
        std::iter::repeat_with(|| cluster.key_beside_coordinator()).find(is_bystander).unwrap_or_default();
    cluster.ask(base, &format!("SET {key} old; SET {bystander} old")).await?;
    sleep_ms(3_000).await;
    cluster.apply(&[Fault::Block(base, partner)]);
    let _stray = cluster.send(base, &format!("SET {key} stray"))?;
    sleep_ms(50).await;
    cluster.kill_blocked([base, partner]);
    sleep_ms(4_000).await;

    let mut readers = [(&key, Mirror::default()), (&bystander, Mirror::default())];
    for (tag, mirror) in &mut readers {
        cluster.ask(partner, &format!("SET {{{tag}}}later new")).await?;
        catch_up(&cluster, tag, mirror).await?;
    }
    cluster.lose_disk(partner);
    sleep_ms(4_000).await;
    cluster.apply(&[Fault::Restart(base)]);
    cluster.until_served_without(partner).await?;
    sleep_ms(4_000).await;
    for (tag, mirror) in &mut readers {
        catch_up(&cluster, tag, mirror).await?;
    }
    let gaps = readers.map(|(_, mirror)| mirror.followed.gaps);
    demand(gaps == [1, 0], || format!("the readers of the stray and of the bystander have {gaps:?} gaps"))
}

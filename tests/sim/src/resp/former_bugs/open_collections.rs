//! Scenes about the collections that stay open until the commit of their transaction.

use caskade_config::Settings;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces};
use crate::resp::reply::{Reply, eval, lines};
use crate::resp::stage::demand;

pub(super) async fn script_runs_again_on_an_open_list(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    // The first run lacks the answer of the other nodes.
    let script = eval("redis.call('RPUSH', KEYS[1], 'b') return redis.call('PUBLISH', 'news', 1)", "1 list");
    let commands = [lines("MULTI; RPUSH list a"), vec![script], lines("EXEC")].concat();
    cluster.site.connect_steadily(0)?.exchange(&commands).await;
    let list = cluster.ask(0, "LRANGE list 0 -1").await?;
    demand(list.texts() == ["a", "b"], || format!("the list is {list:?}"))
}

pub(super) async fn open_list_is_renamed_and_copied(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 1, Settings::default()).await?;
    cluster.ask(0, "RPUSH one a").await?;
    cluster.ask(0, "MULTI; RPUSH one b; RENAME one two; RPUSH two c; COPY two three; EXEC").await?;
    let list = cluster.ask(0, "LRANGE three 0 -1").await?;
    demand(list.texts() == ["a", "b", "c"], || format!("the copy is {list:?}"))
}

pub(super) async fn script_opens_many_hashes(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    const HASHES: u64 = 200;
    const VALUE_BYTES: u64 = 500;
    let cluster = SceneCluster::form(rng, traces, 1, Settings::default()).await?;
    let value = "v".repeat(VALUE_BYTES as usize);
    let writes = Vec::from_iter((1..=HASHES).map(|number| format!("HSET {{h}}{number} field {value}")));
    cluster.ask(0, &writes.join("; ")).await?;
    let plane = cluster.plane(0)?;
    let mut peaks = Vec::new();
    for call in ["'EXISTS', KEYS[1] .. it", "'HEXISTS', KEYS[1] .. it, 'field'"] {
        let script = format!("local n = 0 for it = 1, {HASHES} do n = n + redis.call({call}) end return n");
        plane.pool().take_peak();
        let replies = cluster.site.connect_steadily(0)?.exchange(&[eval(&script, "1 {h}")]).await;
        demand(replies == [Reply::Int(HASHES as i64)], || format!("the script gets {replies:?}"))?;
        peaks.push(plane.pool().take_peak());
    }
    demand(peaks[1] >= peaks[0] + HASHES * VALUE_BYTES, || format!("closed and open hashes take {peaks:?}"))
}

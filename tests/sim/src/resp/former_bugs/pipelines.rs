//! Scenes about the order of a pipeline.

use caskade_base::pool::Share;
use caskade_config::Settings;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::resp::reply::{Reply, lines, words};
use crate::resp::stage::demand;

const TIMEOUT_MS: u64 = 300;
/// Time within which a write fails whose primary does not answer.
const FAILS_WITHIN_MS: u64 = 3 * TIMEOUT_MS;
/// Commands that arrive behind the write. They need several reads, and a grant of memory.
const LATER_COMMANDS: usize = 800;
const POOL_BYTES: u64 = 2 << 20;

/// Why a connection does not read while its write is in flight.
#[derive(Clone, Copy, Debug)]
enum Hindrance {
    RunsAlone,
    NoMemory,
    Pause,
}

pub(super) async fn write_fails_before_unread_commands(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let mut wrong: Vec<String> = Vec::new();
    for hindrance in [Hindrance::RunsAlone, Hindrance::NoMemory, Hindrance::Pause] {
        let played = fail_beside(hindrance, rng, traces).await;
        wrong.extend(played.err().map(|why| format!("{hindrance:?}: {why}")));
    }
    demand(wrong.is_empty(), || wrong.join("; "))
}

async fn fail_beside(hindrance: Hindrance, rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let mut settings = Settings::default();
    settings.request_timeout_ms = TIMEOUT_MS;
    let cluster = SceneCluster::form(rng, traces, 3, settings).await?;
    let entry = cluster.coordinator();
    let (key, [primary, _]) = cluster.key_beside_coordinator();
    let mut names = (0..).map(|number: u32| format!("later{number}"));
    let later = names.find(|name| !cluster.site.copies_of(name).1.contains(&primary)).unwrap_or_default();
    let mut wire = cluster.send(entry, &format!("WATCH {{{later}}}watched"))?;
    wire.read().await;

    cluster.apply(&[Fault::HungDisk(primary, true)]);
    let commands = lines(&match hindrance {
        Hindrance::RunsAlone => format!("MULTI; SET {key} 1; EXEC"),
        Hindrance::NoMemory | Hindrance::Pause => format!("SET {key} 1"),
    });
    wire.send(&commands);
    sleep_ms(20).await;
    let pool = cluster.plane(entry)?.pool().clone();
    pool.resize(POOL_BYTES);
    pool.count_everything();
    let other_work = matches!(hindrance, Hindrance::NoMemory).then(|| pool.count(Share::Work, POOL_BYTES));
    if let Hindrance::Pause = hindrance {
        // Its reply waits for the write.
        let _operator = cluster.send(entry, &format!("CLIENT PAUSE {FAILS_WITHIN_MS} WRITE"))?;
        let pauses = cluster.plane(entry)?.directory().pauses();
        cluster.until("the clients are paused", || pauses.borrow().is_some()).await?;
    }
    let increment = words(&format!("INCR {later}"));
    wire.send(&vec![increment.clone(); LATER_COMMANDS]);
    sleep_ms(FAILS_WITHIN_MS).await;
    drop(other_work);

    let replies = wire.replies(commands.len() + LATER_COMMANDS).await;
    let refused = replies.iter().rev().take_while(|reply| reply.code().is_some()).count();
    demand(refused == LATER_COMMANDS + 1, || format!("the pipeline ends with {:?}", replies.last()))?;
    let again = wire.exchange(&[increment]).await;
    demand(again == [Reply::Int(1)], || format!("a repeated command gets {again:?}"))
}

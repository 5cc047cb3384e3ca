//! Scenes in which the wall clocks of a running cluster are set.

use std::collections::BTreeMap;

use caskade_config::Settings;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::machine::{WALL_BEGIN_MS, virtual_us};
use crate::resp::reply::Reply;
use crate::resp::stage::demand;
use crate::resp::wire::any;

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

/// A key, or a field of a hash.
type Place = (String, Option<String>);

/// The end of a key or a field.
#[derive(Clone, Copy, Debug)]
enum End {
    /// After a relative expiry: the true time in milliseconds.
    True(i64),
    /// After an absolute one: the time that the wall clocks will show.
    Shown(i64),
}

/// The model of all expiries. Their lengths are odd multiples of half a step, so none ends near a check.
#[derive(Default)]
struct Expiries {
    ends: BTreeMap<Place, End>,
    skew_ms: i64,
}

fn true_ms() -> i64 {
    (WALL_BEGIN_MS + virtual_us() / 1000).cast_signed()
}

impl Expiries {
    fn left_ms(&self, end: End) -> i64 {
        match end {
            End::True(end_ms) => end_ms - true_ms(),
            End::Shown(end_ms) => end_ms - self.skew_ms - true_ms(),
        }
    }

    /// Writes a key or a field with an expiry of either kind.
    async fn write(&mut self, cluster: &SceneCluster, rng: &mut StdRng) -> Result<(), String> {
        let length_ms = any(rng, &[1, 3, 5]) * STEP_MS / 2;
        let shown_ms = true_ms() + self.skew_ms + length_ms;
        let (option, end) = match rng.random() {
            true => (format!("PX {length_ms}"), End::True(true_ms() + length_ms)),
            false => (format!("PXAT {shown_ms}"), End::Shown(shown_ms)),
        };
        let (name, hash) = (format!("n{}", rng.random_range(0..30)), format!("h{}", rng.random_range(0..2)));
        let (line, place) = match rng.random_ratio(1, 3) {
            true => (format!("SET {name} 1 {option}"), (name, None)),
            false => (format!("HSETEX {hash} {option} FIELDS 1 {name} {:0200}", 1), (hash, Some(name))),
        };
        cluster.ask(rng.random_range(0..3), &line).await?;
        self.ends.insert(place, end);
        Ok(())
    }

    /// Copies each string by its record, as a move and an undo do.
    async fn copy_strings(&mut self, cluster: &SceneCluster, rng: &mut StdRng) -> Result<(), String> {
        for ((key, _), end) in self.ends.clone().into_iter().filter(|((key, _), _)| key.starts_with('n')) {
            let line = format!("CASK.EXPIRIES MARKED; CASK.RECORD {key}");
            let record = cluster.ask(rng.random_range(0..3), &line).await?;
            let Reply::List(parts) = &record else { return Err(format!("{key} has the record {record:?}")) };
            let Reply::Int(expiry) = parts[2] else { return Err(format!("{key} has the record {record:?}")) };
            let line = format!("CASK.LOAD REPLACE copy-{key} {expiry} 0 1");
            cluster.ask(rng.random_range(0..3), &line).await?;
            self.ends.insert((format!("copy-{key}"), None), end);
        }
        Ok(())
    }

    /// Compares each TTL, and forgets what has expired: it must not return when the clocks are set back.
    async fn check(&mut self, cluster: &SceneCluster, rng: &mut StdRng) -> Result<(), String> {
        for (place, end) in self.ends.clone() {
            let question = match &place {
                (key, None) => format!("PTTL {key}"),
                (key, Some(field)) => format!("HPTTL {key} FIELDS 1 {field}"),
            };
            let found = match cluster.ask(rng.random_range(0..3), &question).await? {
                Reply::List(mut replies) => replies.remove(0),
                reply => reply,
            };
            let due_ms = self.left_ms(end);
            let fits =
                |found_ms: i64| if due_ms > 0 { found_ms.abs_diff(due_ms) < 1_000 } else { found_ms == -2 };
            demand(matches!(found, Reply::Int(found_ms) if fits(found_ms)), || {
                format!("{question} is {found:?} instead of {due_ms}, with the end {end:?}")
            })?;
            if due_ms <= 0 {
                self.ends.remove(&place);
            }
        }
        for hash in ["h0", "h1"] {
            let due = self.ends.keys().filter(|(key, _)| key == hash).count() as i64;
            let len = cluster.ask(0, &format!("HLEN {hash}")).await?;
            demand(len == Reply::Int(due), || format!("{hash} has {len:?} fields instead of {due}"))?;
        }
        Ok(())
    }
}

pub(super) async fn expiries_of_both_kinds_meet_corrections(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let mut expiries = Expiries::default();
    for _ in 0..4 {
        for _ in 0..60 {
            expiries.write(&cluster, rng).await?;
        }
        expiries.copy_strings(&cluster, rng).await?;
        expiries.skew_ms += any(rng, &[-2, -1, 1, 2]) * STEP_MS;
        cluster.world().nodes.iter_mut().for_each(|node| node.clocks.set_wall_clock(expiries.skew_ms));
        sleep_ms(rng.random_range(0..6_000)).await;
        cluster.apply(&[Fault::Kill(rng.random_range(0..3))]);
        sleep_ms(10_000).await;
        cluster.wait_whole().await?;
        sleep_ms(20_000).await;
        expiries.check(&cluster, rng).await?;
    }
    Ok(())
}

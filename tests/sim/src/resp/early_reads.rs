//! Scenes for the reads between the writes of a pipeline, and for the keys that a script only reads. They
//! cast no vote, and must still keep their place in the order (rule R23).

use std::time::Duration;

use futures::future::{join, try_join, try_join_all};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::reply::{Reply, Words, eval, lines};
use super::stage::{ONE_WAY, Stage, demand};
use super::wire::{PAUSE, any};
use crate::faults::Fault;

/// Number of the rounds of [`mixtures`].
const ROUNDS: usize = 6;
/// Writes its first key, and returns whether the second one exists. It reads the others.
const WRITE_AND_READ: &str = "redis.call('SET', KEYS[1], 1) for i = 3, #KEYS do redis.call('GET', KEYS[i]) \
    end return redis.call('EXISTS', KEYS[2])";

/// A request that writes one key and then reads another one.
struct Crossing {
    commands: Vec<Words>,
    /// The place of the read's reply.
    place: usize,
}

impl Crossing {
    /// `kind`: a read of a string or of a list between writes, or a script.
    fn new(stage: &Stage, kind: u32, written: &str, read: &str) -> Self {
        let [a, b, c] = stage.nodes.map(|node| stage.key_at(node));
        let pipeline = |write: &str, look: &str| Self {
            commands: lines(&format!("{write} {written} 1; {look} {read}; SET {a} 1; EXISTS {c}; SET {b} 1")),
            place: 1,
        };
        match kind {
            0 => pipeline("SET", "EXISTS"),
            1 => pipeline("LPUSH", "LLEN"),
            _ => {
                let keys = format!("6 {written} {read} {a} {b} {c} {}", stage.key_at(stage.nodes[0]));
                Self { commands: vec![eval(WRITE_AND_READ, &keys)], place: 0 }
            }
        }
    }

    /// Returns whether the read has found nothing.
    async fn misses(&self, stage: &Stage, entry: usize) -> Result<bool, String> {
        let replies = stage.site.connect_steadily(entry)?.exchange(&self.commands).await;
        let succeeds = replies.len() == self.commands.len() && replies.iter().all(|it| it.code().is_none());
        demand(succeeds, || format!("{:?} get {replies:?}", self.commands))?;
        Ok(replies[self.place] == Reply::Int(0))
    }
}

/// Lets a client overwrite the key that a request has read, and then look for the request's write, whose vote
/// has not arrived. If the read has missed the client's write, the client must find that of the request.
pub(super) async fn delayed_vote(stage: &Stage) -> Result<(), String> {
    let [entry, reader, writer] = stage.nodes;
    // The locks are granted after three one-way delays, those of a script after one.
    for (kind, delays) in [(0, 4), (2, 2)] {
        let written = stage.key_at(writer);
        let has_copies = |key: &String| stage.site.copies_of(key).1 == [reader, entry];
        let read = std::iter::repeat_with(|| stage.key_at(reader)).find(has_copies).unwrap_or_default();
        let crossing = Crossing::new(stage, kind, &written, &read);
        let chase = async {
            // Its last round before the votes has left, and is answered.
            sleep(ONE_WAY * delays + ONE_WAY * 3 / 2).await;
            stage.apply(&Fault::Block(entry, writer));
            let open = async {
                sleep(PAUSE).await;
                stage.apply(&Fault::Open(entry, writer));
            };
            let look = async {
                stage.site.connect_steadily(reader)?.ask(&format!("SET {read} 1")).await;
                Ok::<_, String>(stage.site.connect_steadily(writer)?.ask(&format!("EXISTS {written}")).await)
            };
            join(look, open).await.0
        };
        let (misses, found) = try_join(crossing.misses(stage, entry), chase).await?;
        demand(!misses || found == Some(Reply::Int(1)), || "two clients miss each other's writes".into())?;
        sleep(4 * PAUSE).await;
    }
    Ok(())
}

/// Lets requests with reads meet each other, at drawn moments.
pub(super) async fn mixtures(stage: &Stage, rng: &mut StdRng) -> Result<(), String> {
    for _ in 0..ROUNDS {
        cross(stage, rng).await?;
        share_a_key(stage, rng).await?;
    }
    Ok(())
}

fn draw_delay(rng: &mut StdRng) -> Duration {
    ONE_WAY * rng.random_range(0..40) / 10
}

/// Lets two clients each write a key and read that of the other one.
async fn cross(stage: &Stage, rng: &mut StdRng) -> Result<(), String> {
    let [x, y] = [(); 2].map(|()| stage.key_at(any(rng, &stage.nodes)));
    let kind = rng.random_range(0..3);
    let requests = [(&x, &y), (&y, &x)].map(|(written, read)| {
        (Crossing::new(stage, kind, written, read), any(rng, &stage.nodes), draw_delay(rng))
    });
    let misses = try_join_all(requests.iter().map(async |(crossing, entry, delay)| {
        sleep(*delay).await;
        crossing.misses(stage, *entry).await
    }));
    demand(misses.await?.contains(&false), || format!("the writes of {x} and {y} miss each other"))
}

/// Lets pipelines of one node overwrite and increment a key, while the read of the first one loses its value.
async fn share_a_key(stage: &Stage, rng: &mut StdRng) -> Result<(), String> {
    let entry = any(rng, &stage.nodes);
    let [shared, read, a, b] = [(); 4].map(|()| stage.key_at(any(rng, &stage.nodes)));
    stage.site.connect_steadily(entry)?.ask(&format!("SET {shared} 100")).await;
    let increment = format!("INCR {shared}; INCR {a}; INCR {b}; INCR {a}");
    let pipelines = [
        (increment.clone(), Duration::ZERO),
        (format!("SET {shared} 100; GET {read}; SET {a} 1; SET {b} 1"), Duration::ZERO),
        (increment, 3 * ONE_WAY),
        (format!("INCR {read}"), draw_delay(rng)),
    ];
    try_join_all(pipelines.iter().map(async |(pipeline, delay)| {
        sleep(*delay).await;
        let replies = stage.site.connect_steadily(entry)?.exchange(&lines(pipeline)).await;
        let is_lost = pipeline.starts_with(&format!("INCR {shared};"))
            && !matches!(replies[..], [Reply::Int(101..), ..]);
        let has_error = replies.iter().any(|reply| reply.code().is_some());
        demand(!is_lost && !has_error, || format!("{pipeline} gets {replies:?}"))
    }))
    .await
    .map(drop)
}

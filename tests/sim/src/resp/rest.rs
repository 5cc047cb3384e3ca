//! Promises that hold only without faults, as dialogues of three clients on any nodes.
//!
//! A healed cluster may still move partitions, so a dialogue that fails is repeated with new keys.

use std::time::Duration;

use rand::rngs::StdRng;
use tokio::time::sleep;

use super::reply::{Reply, eval, words};
use super::stage::{counts_of, demand};
use super::wire::{PATIENCE, PAUSE, Site, TRIES, Wire};
use crate::pace::{self, Pace};

/// Time of each run of two crossing scripts, and the time within which both must end: less than a lock lasts.
const CROSSING_RUN: Duration = Duration::from_millis(100);
const CROSSING_PATIENCE: Duration = Duration::from_millis(1_500);
/// Is too long for a client's thread before it names its second key.
const CROSSING: &str =
    "for i = 1, 1000 do end redis.call('INCR', KEYS[1]) redis.call('INCR', ARGV[1]) return 1";

/// Holds all dialogues.
///
/// # Errors
/// One has failed each time.
pub(super) async fn check(site: &Site, rng: &mut StdRng) -> Result<(), String> {
    let mut result = Ok(());
    for _ in 0..TRIES {
        let wires = [site.connect(rng).await, site.connect(rng).await, site.connect(rng).await];
        let keys = [0, 1, 2].map(|tag| site.key(tag, &format!("rest{}", site.next_number())));
        let stalls = || counts_of(&site.world.lock()).stalls;
        let before = stalls();
        result = Dialogue { wires, keys }.hold().await;
        // Patience ends a circle of waits, too, but must not be needed for that.
        result =
            result.and_then(|()| demand(stalls() == before, || "at rest a transaction has stalled".into()));
        pace::set(Pace::Fast);
        let Err(why) = &result else { break };
        tracing::info!("at rest: {why}");
        sleep(PAUSE).await;
    }
    result
}

struct Dialogue {
    wires: [Wire; 3],
    keys: [String; 3],
}

fn expect(promise: &str, reply: Option<Reply>, expected: &Reply) -> Result<(), String> {
    match reply {
        Some(reply) if reply == *expected => Ok(()),
        _ => Err(format!("at rest {promise}, but a reply is {reply:?} instead of {expected:?}")),
    }
}

impl Dialogue {
    async fn hold(mut self) -> Result<(), String> {
        self.share().await?;
        self.line_up().await?;
        self.cross().await
    }

    async fn share(&mut self) -> Result<(), String> {
        let Self { wires: [one, other, _], keys: [key, ..] } = self;
        let sha = one.ask(&format!("SCRIPT LOAD return'{key}'")).await.unwrap_or(Reply::Nil).texts().concat();
        expect("nodes share scripts", other.ask(&format!("EVALSHA {sha} 0")).await, &Reply::text(&key))?;
        one.exchange(&["HELLO 3", &format!("SUBSCRIBE {key}")].map(words)).await;
        expect(
            "PUBLISH counts all subscribers",
            other.ask(&format!("PUBLISH {key} 1")).await,
            &Reply::Int(1),
        )?;
        one.read_within(PATIENCE).await;
        let guarded = [&format!("WATCH {key}"), "MULTI", &format!("INCR {key}"), "EXEC"].map(words);
        expect(
            "an undisturbed WATCH holds",
            other.exchange(&guarded).await.pop(),
            &Reply::List(vec![Reply::Int(1)]),
        )
    }

    async fn line_up(&mut self) -> Result<(), String> {
        let Self { wires: [producer, workers @ ..], keys: [.., key] } = self;
        for worker in &*workers {
            worker.send(&[words(&format!("BLPOP {key} 0"))]);
            sleep(PAUSE).await;
        }
        producer.ask(&format!("RPUSH {key} 0 1")).await;
        for (job, worker) in workers.iter_mut().enumerate() {
            let expected = Reply::List(vec![Reply::text(&key), Reply::text(job)]);
            expect("the oldest client is served first", worker.read_within(PATIENCE).await, &expected)?;
        }
        Ok(())
    }

    /// Runs two scripts of which each needs the declared key of the other one.
    async fn cross(&mut self) -> Result<(), String> {
        let Self { wires: [one, other, _], keys: [first, second, _] } = self;
        pace::set(Pace::Slow(CROSSING_RUN));
        one.send(&[eval(CROSSING, &format!("1 {first} {second}"))]);
        other.send(&[eval(CROSSING, &format!("1 {second} {first}"))]);
        let replies =
            futures::future::join_all([one, other].map(|wire| wire.read_within(CROSSING_PATIENCE))).await;
        replies
            .into_iter()
            .try_for_each(|reply| expect("two scripts do not wait for each other", reply, &Reply::Int(1)))
    }
}

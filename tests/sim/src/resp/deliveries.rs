//! Scenes in which nodes fail, but never the node of the clients.
//!
//! **The failure of another node is a delay** (rule R7): each write in flight gets its reply, and takes
//! effect once. **A delivered job stays delivered** (rule R21), however long its partition is unavailable.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::exchange::{self, Ticket};
use caskade_kv::{Action, Condition, ExpiryPolicy, Operation, Outcome};
use futures::future::{try_join, try_join_all, try_join3};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::reply::{Reply, Words, eval, lines};
use super::stage::{Stage, demand};
use super::wire::{PAUSE, Wire, any, dawdle};
use crate::faults::Fault;
use crate::settings::{self, Choice};
use crate::world::World;

/// Time for which the writers begin new requests after a fault.
const WRITING_TIME: Duration = Duration::from_millis(600);
/// Number of the kinds of writers.
const KINDS: usize = 11;
/// The kind of writer whose pipelines are ordered by key.
const BY_KEY: usize = KINDS - 1;
/// Number of the queues, each with one worker.
const QUEUES: usize = 12;
/// Number of the jobs of each queue.
const JOBS: usize = 12;
/// Seconds for which two nodes are down: longer than a request lasts, or than a receipt does.
const OUTAGES_S: [u64; 2] = [6, 20];
/// Time within which all receipts have expired in a healed cluster.
const EXPIRY_TIME: Duration = Duration::from_secs(18);

const INCREMENTS: &str = "local n for _, key in ipairs(KEYS) do n = redis.call('INCR', key) end return n";

/// Plays the scene of a seed, and returns the number of its requests.
///
/// # Errors
/// A client has seen a violation.
pub(crate) async fn play(world: &Arc<Mutex<World>>, seed: u64, rng: &mut StdRng) -> Result<u64, String> {
    let stage = Stage::new(world, rng).await?;
    if seed.is_multiple_of(4) {
        outage(&stage, rng, OUTAGES_S[(seed / 4 % 2) as usize]).await?;
    } else {
        // In a history each write has a time, and so a receipt, of its own.
        if !settings::has(Choice::History) {
            count_records(&stage).await?;
        }
        let victim = any(rng, &stage.nodes[1..]);
        let faults = [Fault::Kill(victim), Fault::Pause(victim), Fault::PlannedStop(victim)];
        write_through(&stage, rng, victim, &faults[(seed % 4 - 1) as usize]).await?;
    }
    Ok(stage.site.next_number())
}

/// Executes an action on so many keys with one hash tag, as a thread of clients does for its connections.
/// The simulated front ends form no such batches.
async fn in_one_batch(stage: &Stage, tag: &str, keys: u64, action: &Action) -> Result<Vec<Outcome>, String> {
    let operation = |key| Operation { key: format!("{{{tag}}}{key}").into(), action: action.clone() };
    let operations = Vec::from_iter((0..keys).map(operation));
    let (sender, answers) = oneshot::channel();
    if let Some(process) = &stage.site.world.lock().nodes[stage.nodes[0]].process {
        let plane = Arc::clone(&process.node.plane);
        process.host.spawn(async move {
            let tickets =
                exchange::batch(|| Vec::from_iter(operations.into_iter().map(|it| plane.submit(it))));
            drop(sender.send(try_join_all(tickets.into_iter().map(Ticket::wait)).await));
        });
    }
    let answers = answers.await.map_err(|_| "the node of the clients has ended")?;
    answers.map_err(|failure| format!("a batch of {action:?} gets {failure:?}"))
}

fn set() -> Action {
    let condition = Condition::Always;
    Action::Set {
        value: "1".into(),
        user_flags: 0,
        expiry: ExpiryPolicy::Clear,
        condition,
        return_old: false,
    }
}

/// Checks that only forwarded writes have a receipt, and those of one batch and partition a common one.
async fn count_records(stage: &Stage) -> Result<(), String> {
    let [entry, other, _] = stage.nodes;
    for (primary, writes, expected) in [(entry, 1, 1), (other, 1, 2), (other, 16, 17)] {
        let tag = stage.key_at(primary);
        let partition = stage.site.copies_of(&tag).0;
        let version = || {
            let world = stage.site.world.lock();
            let process = world.nodes[primary].process.as_ref();
            process.map_or(0, |it| it.engine.partition_stats(partition).highest_version)
        };
        // The versions of a term begin with its first write.
        in_one_batch(stage, &tag, 1, &set()).await?;
        let before = version();
        in_one_batch(stage, &tag, writes, &set()).await?;
        let records = version() - before;
        demand(records == expected, || format!("{writes} SETs take {records} records, not {expected}"))?;
    }
    Ok(())
}

/// Sets and deletes the keys of a batch in turns, until the clients stop.
async fn write_batches(stage: &Stage, tag: String) -> Result<(), String> {
    while !stage.site.is_stopped() {
        let deleted = in_one_batch(stage, &tag, 3, &Action::Delete).await?;
        demand(deleted == vec![Outcome::Changed(false); 3], || format!("absent keys give {deleted:?}"))?;
        in_one_batch(stage, &tag, 3, &set()).await?;
        let deleted = in_one_batch(stage, &tag, 4, &Action::Delete).await?;
        let expected = [true, true, true, false].map(Outcome::Changed);
        demand(deleted == expected, || format!("three of four keys give {deleted:?}"))?;
    }
    Ok(())
}

/// A client with keys of its own, whose replies would show a write that is lost or repeated.
struct Writer {
    wire: Wire,
    kind: usize,
    keys: [String; 3],
    rounds: i64,
}

impl Writer {
    /// Returns the commands of the present round, and their last replies.
    fn request(&self) -> (Vec<Words>, Vec<Reply>) {
        let [a, b, c] = &self.keys;
        let n = self.rounds;
        let count = Reply::Int(n);
        let is_odd = n % 2 == 1;
        let (text, replies) = match self.kind {
            0 => (format!("INCR {a}"), vec![count]),
            1 if is_odd => (format!("SET {a} {n}"), vec![Reply::text("OK")]),
            2 if is_odd => (format!("SET {a} {n} NX PX 600000"), vec![Reply::text("OK")]),
            1 | 2 => (format!("DEL {a}"), vec![Reply::Int(1)]),
            3 => (format!("APPEND {a} x"), vec![count]),
            4 => (format!("INCR {a}; INCR {b}; INCR {c}"), vec![count; 3]),
            5 if is_odd => (format!("MSET {a} {n} {b} {n} {c} {n}"), vec![Reply::text("OK")]),
            5 => (format!("DEL {a} {b} {c}"), vec![Reply::Int(3)]),
            6 => (format!("MULTI; INCR {a}; INCR {b}; EXEC"), vec![Reply::List(vec![count; 2])]),
            7 => (format!("MULTI; INCR {a}; INCR {{{a}}}2; EXEC"), vec![Reply::List(vec![count; 2])]),
            8 => return (vec![eval(INCREMENTS, &format!("1 {a}"))], vec![count]),
            9 => return (vec![eval(INCREMENTS, &format!("2 {a} {b}"))], vec![count]),
            _ if is_odd => {
                (format!("SET {a} {n}; SET {{{a}}}2 {n}; SET {b} {n}"), vec![Reply::text("OK"); 3])
            }
            _ => (format!("DEL {a}; DEL {{{a}}}2; DEL {b}"), vec![Reply::Int(1); 3]),
        };
        (lines(&text), replies)
    }

    async fn write(&mut self, stage: &Stage) -> Result<(), String> {
        self.rounds += 1;
        stage.site.next_number();
        let (commands, expected) = self.request();
        let replies = self.wire.exchange(&commands).await;
        demand(replies.len() == commands.len() && replies.ends_with(&expected), || {
            format!("{commands:?} get {replies:?}, not {expected:?}")
        })
    }
}

async fn write_through(stage: &Stage, rng: &mut StdRng, victim: usize, fault: &Fault) -> Result<(), String> {
    let entry = stage.nodes[0];
    let mut writers = Vec::new();
    // The victim is a follower of most keys of the other nodes.
    for kind in (0..KINDS).chain(0..KINDS) {
        let first = if writers.len() < KINDS { victim } else { any(rng, &stage.nodes) };
        let keys = [first, any(rng, &stage.nodes), any(rng, &stage.nodes)].map(|node| stage.key_at(node));
        let mut wire = stage.site.connect_steadily(entry)?;
        if kind == BY_KEY {
            wire.ask("CASK.ORDER KEY").await;
        }
        writers.push((Writer { wire, kind, keys, rounds: 0 }, StdRng::seed_from_u64(rng.random())));
    }
    let write = try_join_all(writers.iter_mut().map(async |(writer, rng)| {
        while !stage.site.is_stopped() {
            dawdle(rng, 30).await;
            writer.write(stage).await?;
        }
        Ok::<_, String>(())
    }));
    let disturb = async {
        dawdle(rng, 300).await;
        stage.apply(fault);
        sleep(WRITING_TIME).await;
        stage.site.stop();
        Ok(())
    };
    let tags = [(); 3].map(|()| stage.key_at(victim));
    let batches = try_join_all(tags.into_iter().zip(0..).map(async |(tag, place)| {
        sleep(PAUSE / 15 * place).await;
        write_batches(stage, tag).await
    }));
    try_join3(write, batches, disturb).await?;
    // A node that was frozen finds the first tries in its sockets now.
    stage.site.world.lock().heal();
    sleep(2 * PAUSE).await;
    try_join_all(writers.iter_mut().map(|(writer, _)| writer.write(stage))).await.map(drop)
}

/// Takes two nodes down while the workers of the third pop jobs.
async fn outage(stage: &Stage, rng: &mut StdRng, outage_s: u64) -> Result<(), String> {
    let [entry, others @ ..] = stage.nodes;
    let delivered = Mutex::new(BTreeSet::new());
    let queues = Vec::from_iter((0..QUEUES).map(|place| stage.key_at(stage.nodes[place % 3])));
    for queue in &queues {
        let jobs = Vec::from_iter((0..JOBS).map(|job| format!("{queue}-{job}"))).join(" ");
        stage.site.insist(rng, &lines(&format!("RPUSH {queue} {jobs}"))).await?;
    }
    let work = try_join_all(queues.iter().enumerate().map(async |(place, queue)| {
        let mut wire = stage.site.connect_steadily(entry)?;
        sleep(Duration::from_millis(5 * place as u64)).await;
        while !stage.site.is_stopped() {
            stage.site.next_number();
            let reply = wire.ask(&format!("BLPOP {queue} 2")).await.ok_or("a worker gets no reply")?;
            match reply.texts()[..] {
                [_, job] => {
                    demand(delivered.lock().insert(job.to_owned()), || {
                        format!("job {job} is delivered twice")
                    })?;
                }
                _ => sleep(PAUSE).await,
            }
        }
        Ok::<_, String>(())
    }));
    let disturb = async {
        sleep(PAUSE / 2).await;
        dawdle(rng, 100).await;
        others.iter().for_each(|node| stage.apply(&Fault::Kill(*node)));
        sleep(Duration::from_secs(outage_s)).await;
        others.iter().for_each(|node| stage.apply(&Fault::Restart(*node)));
        sleep(EXPIRY_TIME).await;
        stage.site.stop();
        Ok(())
    };
    try_join(work, disturb).await?;
    let count = delivered.lock().len();
    demand(count == QUEUES * JOBS, || format!("only {count} jobs have reached a worker"))
}

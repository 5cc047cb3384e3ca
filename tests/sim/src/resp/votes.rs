//! One transaction over two partitions, and faults between the steps of its parallel commit (rule R14).
//!
//! Delays are fixed, so a time names a step. In milliseconds: the locks are granted at 11, the votes leave at
//! 21 and are published at 96, the client's reply and the finishes leave at 106, and these are published at
//! 186. Recovery begins after a second. About half of the seeds play a scene that needs one rule, the others
//! draw faults.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::reply::{Reply, eval, lines};
use super::wire::{PATIENCE, PAUSE, Site, any};
use crate::faults::Fault::{
    Block, Break, BreakLate, HungDisk, Kill, Open, Pause, PlannedStop, PowerLoss, Restart, Resume,
    WriteFindsNoRoom,
};
use crate::moments::read_moment;
use crate::schedule::Schedule;
use crate::world::World;

const SYNC: Duration = Duration::from_millis(40);
const ONE_WAY: Duration = Duration::from_millis(10);
const ANNOUNCE: &str =
    "redis.call('INCR', KEYS[2]) return redis.call('PUBLISH', 'n', redis.call('INCR', KEYS[1]))";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scene {
    /// The entry node misses a vote, and recovery commits.
    LostAnswer,
    /// Only the participant gets its finish.
    LostFinish,
    /// The participant is polled before its share arrives.
    LateVote,
    /// It is polled while its vote is pending, and then loses it.
    UnpublishedVote,
    /// The decider dies after an abort that the participant misses.
    LostAbort,
    /// Work joins a group whose lock is granted already.
    LateMember,
    /// The entry node gets a vote only after recovery, and then sends its message.
    LateMessage,
    /// The first write of a pipeline never arrives.
    LostWrite,
    /// The participant is only read, and the decider's share arrives late.
    LateWrite,
    /// The entry node misses a vote, and aborts before recovery begins.
    EarlyAbort,
    Drawn,
}

impl Scene {
    fn of(seed: u64) -> Self {
        use Scene::{
            LateMember, LateMessage, LateVote, LateWrite, LostAbort, LostAnswer, LostFinish, LostWrite,
            UnpublishedVote,
        };
        let all = [
            LostAnswer,
            LostFinish,
            LateVote,
            UnpublishedVote,
            LostAbort,
            LateMember,
            LateMessage,
            LostWrite,
            LateWrite,
        ];
        match seed as usize % (2 * all.len()) {
            place if place == all.len() => Self::EarlyAbort,
            place => all.get(place).copied().unwrap_or(Self::Drawn),
        }
    }
}

/// A scene, and the nodes that play it.
pub(crate) struct Ambush {
    site: Site,
    scene: Scene,
    /// The keys of the decider and of the participant.
    keys: [String; 2],
    /// The entry node, then the primary and the follower of each key. Only the followers may be one node.
    nodes: [usize; 5],
}

/// The replies to the writing requests of a scene.
pub(crate) struct Replies(Vec<Option<Reply>>);

impl Ambush {
    pub(crate) fn needs_history(seed: u64) -> bool {
        Scene::of(seed) == Scene::LateMember || Scene::of(seed) == Scene::Drawn && seed.is_multiple_of(5)
    }

    /// Draws the keys, and opens the connections between the nodes.
    ///
    /// # Errors
    /// A node does not listen.
    pub(crate) async fn new(world: &Arc<Mutex<World>>, seed: u64, rng: &mut StdRng) -> Result<Self, String> {
        let (site, scene) = (Site::new(world, Vec::new()), Scene::of(seed));
        let (keys, nodes) = loop {
            let (keys, entry) = ([(); 2].map(|()| rng.random::<u32>().to_string()), rng.random_range(0..5));
            let [(lower, of_decider), (higher, other)] = keys.each_ref().map(|key| site.copies_of(key));
            let nodes = [entry, of_decider[0], of_decider[1], other[0], other[1]];
            let is_alone = |place: usize| nodes.iter().filter(|node| **node == nodes[place]).count() == 1;
            if lower < higher && (scene == Scene::Drawn || [0, 1, 3].into_iter().all(is_alone)) {
                break (keys, nodes);
            }
        };
        for node in nodes {
            site.connect_steadily(node)?
                .exchange(&[["SCRIPT", "LOAD", ANNOUNCE].map(String::from).into()])
                .await;
        }
        sleep(PAUSE).await;
        let world = world.lock();
        world.nodes.iter().for_each(|node| node.speed.fix(SYNC));
        world.network.fix_delay(ONE_WAY);
        if scene == Scene::LostWrite {
            // With a receipt, the write would be repeated instead of failing.
            world.nodes[nodes[0]].process.iter().for_each(|it| it.node.plane.repeat_writes(false));
        }
        world.note(&format!("{scene:?} with the nodes {nodes:?}"));
        Ok(Self { site, scene, keys, nodes })
    }

    pub(crate) fn schedule(&self, rng: &mut StdRng) -> Schedule {
        let [entry, decider, _, other, follower] = self.nodes;
        // The entry node aborts before recovery begins, unless it lacks the decider's vote, too.
        let awaiting_decider = |until_ms: u64, mut schedule: Schedule| {
            schedule.extend([(50, Block(decider, entry)), (until_ms, Open(decider, entry))]);
            schedule.sort_by_key(|(due, _)| *due);
            schedule
        };
        match self.scene {
            Scene::LostAnswer => awaiting_decider(
                1_800,
                vec![(50, Block(other, entry)), (1_700, Break(entry, other)), (1_700, Open(other, entry))],
            ),
            Scene::EarlyAbort => vec![(50, Block(other, entry)), (1_700, Open(other, entry))],
            Scene::LostFinish => vec![(50, Block(entry, decider)), (1_700, Open(entry, decider))],
            Scene::LateVote => {
                awaiting_decider(1_700, vec![(25, Block(entry, other)), (1_700, Open(entry, other))])
            }
            Scene::UnpublishedVote => {
                awaiting_decider(1_700, vec![(25, Block(other, follower)), (1_700, PowerLoss(other))])
            }
            Scene::LostAbort => {
                vec![(50, Block(entry, other)), (50, Break(entry, other)), (600, Kill(decider))]
            }
            Scene::LateMember => vec![(5, Block(decider, entry)), (900, Open(decider, entry))],
            Scene::LateMessage => {
                awaiting_decider(3_000, vec![(100, Block(other, entry)), (3_000, Open(other, entry))])
            }
            Scene::LostWrite => vec![(0, Block(entry, other)), (50, Kill(other))],
            Scene::LateWrite => vec![(25, Block(entry, decider)), (900, Open(entry, decider))],
            Scene::Drawn => {
                let mut schedule = Vec::from_iter((0..rng.random_range(1..5)).flat_map(|_| self.draw(rng)));
                schedule.sort_by_key(|(due, _)| *due);
                schedule
            }
        }
    }

    /// Draws a fault during the commit or its recovery, and its end.
    fn draw(&self, rng: &mut StdRng) -> Schedule {
        let node = any(rng, &self.nodes);
        let peer = (node + rng.random_range(1..5)) % 5;
        let due =
            if rng.random_ratio(3, 4) { rng.random_range(0..200) } else { rng.random_range(1_000..1_500) };
        let (begin, end) = any(
            rng,
            &[
                (Kill(node), Restart(node)),
                (PowerLoss(node), Restart(node)),
                (PlannedStop(node), Restart(node)),
                (Pause(node), Resume(node)),
                (Block(node, peer), Open(node, peer)),
                (BreakLate(node, peer, 1_300), Break(node, peer)),
                (HungDisk(node, true), HungDisk(node, false)),
                (WriteFindsNoRoom(node), Restart(node)),
            ],
        );
        vec![(due, begin), (due + rng.random_range(50..3_500), end)]
    }

    /// Sends the requests of the scene. Each adds 1 to both keys.
    ///
    /// # Errors
    /// A client has seen a violation.
    pub(crate) async fn play(&self) -> Result<Replies, String> {
        let Self { keys: [a, b], nodes: [entry, ..], .. } = self;
        let Ok(mut wire) = self.site.connect_steadily(*entry) else { return Ok(Replies(Vec::new())) };
        let replies = match self.scene {
            Scene::LateMember => self.join_late().await.map(|()| Vec::new())?,
            Scene::LateWrite => self.write_late().await.map(|()| Vec::new())?,
            Scene::LateMessage => self.announce_late().await?,
            Scene::LostWrite => {
                let replies =
                    wire.exchange(&lines(&format!("SET {{{b}}}x 1; MULTI; INCR {a}; INCR {b}; EXEC"))).await;
                match &replies[..] {
                    [first, .., last] if first.code().is_none() || last.is_refusal() => {
                        vec![Some(last.clone())]
                    }
                    _ => return Err(format!("a pipeline continues behind a failed write: {replies:?}")),
                }
            }
            _ => {
                let replies = wire.exchange(&lines(&format!("MULTI; INCR {a}; INCR {b}; EXEC"))).await;
                if let Some(Reply::List(_)) = replies.get(3) {
                    try_join(self.check_moment(), self.check_walk()).await?;
                }
                vec![replies.get(3).cloned()]
            }
        };
        Ok(Replies(replies))
    }

    /// Checks that a walk sees an acknowledged transaction.
    async fn check_walk(&self) -> Result<(), String> {
        let Ok(mut wire) = self.site.connect_steadily(self.nodes[4]) else { return Ok(()) };
        match wire.ask("DBSIZE").await {
            Some(Reply::Int(count @ ..2)) => {
                Err(format!("a walk finds {count} keys of an acknowledged transaction"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a key which a transaction has only read stays locked until its commit.
    async fn write_late(&self) -> Result<(), String> {
        let [written, read] = self.keys.each_ref().map(|it| format!("{{{it}}}x"));
        let (mut slow, mut fast) =
            (self.site.connect_steadily(self.nodes[0])?, self.site.connect_steadily(self.nodes[3])?);
        slow.send(&lines(&format!("MULTI; EXISTS {read}; INCR {written}; EXEC")));
        sleep(PAUSE).await;
        let chased = [fast.ask(&format!("INCR {read}")).await, fast.ask(&format!("EXISTS {written}")).await];
        let (missed, done) = (Reply::Int(0), Reply::Int(1));
        let is_first = slow.replies(4).await.pop() == Some(Reply::List(vec![missed.clone(), done.clone()]));
        if is_first && chased == [Some(done), Some(missed)] {
            Err("two clients miss each other's writes".into())
        } else {
            Ok(())
        }
    }

    /// Checks that a moment has an acknowledged transaction, if one can be taken.
    async fn check_moment(&self) -> Result<(), String> {
        let (partitions, (sender, moment)) =
            (self.keys.iter().map(|it| self.site.copies_of(it).0).collect(), oneshot::channel());
        let process = self.site.world.lock().nodes[self.nodes[2]].process.as_ref().map(|it| it.node.clone());
        let Some(node) = process else { return Ok(()) };
        let read = read_moment(node.plane.clone(), partitions, Duration::ZERO);
        node.host.spawn(async move { drop(sender.send(read.await)) });
        let Ok(Ok(Ok(values))) = tokio::time::timeout(PATIENCE, moment).await else { return Ok(()) };
        let values = values?;
        if values.len() == 2 {
            Ok(())
        } else {
            Err(format!("a moment has {values:?} of an acknowledged transaction"))
        }
    }

    /// Checks that the history has a script behind a write that was acknowledged before it began.
    async fn join_late(&self) -> Result<(), String> {
        let ([entry, decider, _, other, _], [late, early]) =
            (self.nodes, self.keys.each_ref().map(|it| format!("{{{it}}}x")));
        let script = [eval("return redis.call('INCR', KEYS[1])", &format!("1 {late}"))];
        let first = self.site.connect_steadily(entry)?;
        first.send(&script);
        sleep(PAUSE).await;
        self.site.connect_steadily(other)?.ask(&format!("SET {early} 1")).await;
        self.site.connect_steadily(entry)?.exchange(&script).await;
        let written_ms = |node: usize, key: &str| {
            let versions =
                self.site.world.lock().nodes[node].process.as_ref()?.engine.versions_of(key.as_bytes());
            versions.ok()?.iter().map(|version| version.written_ms).max()
        };
        match (written_ms(other, &early), written_ms(decider, &late)) {
            (Some(early), Some(late)) if early <= late => Ok(()),
            times => Err(format!("two writes in a row have the times {times:?}")),
        }
    }

    /// Checks that the message of a stalled node does not follow that of a later transaction.
    async fn announce_late(&self) -> Result<Vec<Option<Reply>>, String> {
        let script = [eval(ANNOUNCE, &format!("2 {}", self.keys.join(" ")))];
        let mut listener = self.site.connect_steadily(self.nodes[1])?;
        listener.ask("SUBSCRIBE n").await;
        let announce = async |node, after| {
            sleep(after).await;
            Ok::<_, String>(self.site.connect_steadily(node)?.exchange(&script).await.pop())
        };
        let replies =
            try_join(announce(self.nodes[0], Duration::ZERO), announce(self.nodes[1], PAUSE)).await?;
        let mut heard = Vec::new();
        while let Some(message) = listener.read_within(PAUSE).await {
            heard.push(message.texts().concat());
        }
        if heard.is_sorted() {
            Ok(vec![replies.0, replies.1])
        } else {
            Err(format!("a subscriber has {heard:?}"))
        }
    }

    /// Checks that each request has taken effect as its reply says. The cluster has healed.
    ///
    /// # Errors
    /// The violation.
    pub(crate) async fn check(&self, rng: &mut StdRng, Replies(replies): &Replies) -> Result<(), String> {
        self.site.stop();
        let acknowledged = replies.iter().flatten().filter(|reply| reply.code().is_none()).count();
        let refused = replies.iter().flatten().filter(|reply| reply.is_refusal()).count();
        let found = self.site.insist(rng, &lines(&format!("MGET {}", self.keys.join(" ")))).await?;
        let after = |count| Reply::List(vec![if count == 0 { Reply::Nil } else { Reply::text(count) }; 2]);
        let fits = (acknowledged..=replies.len() - refused).any(|count| found == after(count));
        if fits { Ok(()) } else { Err(format!("the counters are {found:?} after {replies:?}")) }
    }
}

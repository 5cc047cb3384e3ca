//! One command that takes steps, and faults between them (rule R25).
//!
//! Invariants: its keys show the state before it or after it, as its reply says, and no page is left over.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::reply::{Reply, lines};
use super::wire::{PAUSE, Site, any};
use crate::faults::Fault::{Block, Kill, Open, Pause, PlannedStop, PowerLoss, Restart, Resume};
use crate::invariants::check_trees_at_rest;
use crate::schedule::Schedule;
use crate::world::World;

/// Seconds for which the sweeper may take.
const SWEEP_S: usize = 30;

/// Commands on the keys `@a` and `@b`, and the texts that `read` returns before and after `change`.
struct Case {
    fill: String,
    change: String,
    read: &'static str,
    states: [String; 2],
}

impl Case {
    fn draw(rng: &mut StdRng) -> Self {
        let names = Vec::from_iter((0..rng.random_range(40..90)).map(|number| format!("name{number:04}")));
        let (list, mixed, text) = (names.join(" "), names.join(" - "), names.concat());
        let (kind, at) = (rng.random_range(0..6), rng.random_range(0..text.len()));
        let (change, after) = match kind {
            0 => ("LREM @a 0 -; RPUSH @b once".into(), format!("{list} once")),
            1 => (format!("RPUSH @a {list}"), format!("{mixed} {list}")),
            2 => ("COPY @a @b; RPUSH @b once".into(), format!("{mixed} {mixed} once")),
            3 => (format!("APPEND @a {text}"), text.repeat(2)),
            4 => (format!("SETRANGE @a {at} {text}; APPEND @b once"), format!("{}{text} once", &text[..at])),
            _ => ("RENAME @a @b; APPEND @b once".into(), format!("{text}once")),
        };
        let (fill, read, before) = match kind {
            ..3 => (format!("RPUSH @a {mixed}"), "LRANGE @a 0 -1; LRANGE @b 0 -1", mixed),
            _ => (format!("{} {text}", any(rng, &["SET @a", "SETRANGE @a 0"])), "GET @a; GET @b", text),
        };
        Self { fill, change, read, states: [before, after] }
    }
}

/// A case on a cluster of three nodes.
pub(crate) struct Stepped {
    site: Site,
    keys: [String; 2],
    case: Case,
}

impl Stepped {
    /// Draws a case, and fills its key.
    ///
    /// # Errors
    /// The key cannot be written.
    pub(crate) async fn new(world: &Arc<Mutex<World>>, rng: &mut StdRng) -> Result<Self, String> {
        let tag = rng.random::<u32>();
        let keys = [format!("{{{tag}}}a"), format!("{{{}}}b", tag ^ rng.random_range(0..2))];
        world.lock().collections.extend(keys.clone().map(Into::into));
        let this = Self { site: Site::new(world, Vec::new()), keys, case: Case::draw(rng) };
        this.site.stop();
        this.site.insist(rng, &this.transaction(&format!("DEL @a; {}", this.case.fill))).await?;
        sleep(PAUSE).await;
        // A step then takes 50 to 100 ms.
        let world = world.lock();
        world.nodes.iter().for_each(|node| node.speed.fix(Duration::from_millis(30)));
        world.network.fix_delay(Duration::from_millis(10));
        Ok(this)
    }

    fn transaction(&self, text: &str) -> Vec<Vec<String>> {
        lines(&format!("MULTI; {text}; EXEC").replace("@a", &self.keys[0]).replace("@b", &self.keys[1]))
    }

    pub(crate) fn schedule(rng: &mut StdRng) -> Schedule {
        let mut schedule = Schedule::new();
        for _ in 0..rng.random_range(1..3) {
            let (node, due) = (rng.random_range(0..3), rng.random_range(0..600));
            let faults = [
                (Kill(node), Restart(node)),
                (PowerLoss(node), Restart(node)),
                (PlannedStop(node), Restart(node)),
                (Pause(node), Resume(node)),
                (Block(node, (node + 1) % 3), Open(node, (node + 1) % 3)),
            ];
            let (begin, end) = any(rng, &faults);
            schedule.extend([(due, begin), (due + rng.random_range(50..3_500), end)]);
        }
        schedule.sort_by_key(|(due, _)| *due);
        schedule
    }

    /// Sends the change, and returns the reply to its EXEC.
    pub(crate) async fn play(&self) -> Option<Reply> {
        let commands = self.transaction(&self.case.change);
        self.site.connect_steadily(0).ok()?.exchange(&commands).await.get(commands.len() - 1).cloned()
    }

    /// Checks the healed cluster.
    ///
    /// # Errors
    /// The violation.
    pub(crate) async fn check(&self, rng: &mut StdRng, reply: Option<Reply>) -> Result<(), String> {
        let Case { change, read, states, .. } = &self.case;
        let allowed = match &reply {
            Some(Reply::List(_)) => &states[1..],
            Some(reply) if reply.is_refusal() => &states[..1],
            _ => &states[..],
        };
        let found = self.site.insist(rng, &self.transaction(read)).await?.texts().join(" ");
        if !allowed.contains(&found) {
            return Err(format!("{change:.40} gets {reply:?}, and leaves {found}"));
        }
        for _ in 0..SWEEP_S {
            if check_trees_at_rest(&self.site.world.lock()).is_ok() {
                break;
            }
            sleep(Duration::from_secs(1)).await;
        }
        check_trees_at_rest(&self.site.world.lock())
    }
}

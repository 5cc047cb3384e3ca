//! Clients that send pipelines of commands, transactions and scripts, and record them for the check of their
//! [serial] order. Some cut their connection at any byte, or leave before their replies.
//!
//! A refusal is no event: if its request has had an effect, no order explains the later replies.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::draw::{Draw, Keys, Step};
use super::model::Setting;
use super::reply::{Reply, Words, encoded, words};
use super::request::Request;
use super::serial::{self, Event};
use super::wire::{PATIENCE, PAUSE, Site, TRIES, Wire, any, dawdle};
use crate::history::WRONG_MS;
use crate::machine::virtual_us;

/// The clients send at about the same moments, so that few requests meet often. This is their interval, and
/// the spread around them, in milliseconds.
const ROUND_MS: u64 = 300;
const SPREAD_MS: u64 = 20;
/// Time after which the rounds are three times as long, so that long attacks stay cheap, in microseconds.
const BUSY_US: u64 = 10_000_000;
/// Time for which a node stops after each step of a commit, and the number of these stops.
const STOP: Duration = Duration::from_millis(40);
const STOPS: usize = 6;
/// Reads in a row of the client that only reads.
const READS: usize = 2;
/// Writes of unknown outcome, and events, after which the clients take new keys: the search stays short.
const UNKNOWN_MAX: usize = 2;
const EVENTS_MAX: usize = 100;
/// Writes of a group that are in flight or of unknown outcome, beyond which a client skips its round.
const OPEN_MAX: usize = 6;
/// Requests that must succeed at rest.
const AT_REST: usize = 4;

/// Keys, and all that happened to them.
struct Group {
    keys: Keys,
    events: Mutex<Vec<Event>>,
    /// Number of the writes in flight.
    writes: AtomicUsize,
}

impl Group {
    fn unknown(&self) -> usize {
        self.events.lock().iter().filter(|event| event.reply.is_none()).count()
    }
}

/// A connection, with its database and protocol.
struct Client {
    wire: Wire,
    setting: Setting,
}

/// A step that was sent whole.
struct Sent {
    request: Option<Request>,
    setting: Setting,
    commands: usize,
}

impl Client {
    /// Sends steps. `cut`: it closes its side after this share of their bytes.
    fn send(&mut self, steps: Vec<Step>, called: u64, cut: Option<f64>) -> Vec<Sent> {
        let (mut bytes, mut sent) = (Vec::new(), Vec::new());
        let watches = matches!(steps.first(), Some(Step::Watch(_)));
        for step in steps {
            let is_guarded = watches && matches!(step, Step::Watch(_) | Step::Ask(Request::Multi(_)));
            let (commands, request) = self.commands(step);
            bytes.extend(encoded(&commands));
            let setting = Setting { watch: is_guarded.then_some(called), ..self.setting };
            sent.push((bytes.len(), Sent { request, setting, commands: commands.len() }));
        }
        bytes.truncate((bytes.len() as f64 * cut.unwrap_or(1.0)) as usize);
        self.wire.send_bytes(&bytes);
        if cut.is_some() {
            self.wire.socket.half_close();
        }
        sent.into_iter().filter(|(end, _)| *end <= bytes.len()).map(|(_, sent)| sent).collect()
    }

    fn commands(&mut self, step: Step) -> (Vec<Words>, Option<Request>) {
        match step {
            Step::Ask(request) => (request.commands(), Some(request)),
            Step::Watch(key) => self.commands(Step::Ask(Request::Command(format!("WATCH {key}")))),
            Step::Select => {
                self.setting.database ^= 1;
                (vec![words(&format!("SELECT {}", self.setting.database))], None)
            }
            Step::Hello => {
                self.setting.is_resp3 ^= true;
                (vec![words(if self.setting.is_resp3 { "HELLO 3" } else { "HELLO 2" })], None)
            }
        }
    }
}

/// The clients, and their groups of keys.
pub(super) struct Transactions {
    site: Arc<Site>,
    /// The time that clients see at the begin of virtual time, in milliseconds.
    origin_ms: u64,
    groups: Mutex<Vec<Arc<Group>>>,
}

impl Transactions {
    pub(super) fn new(site: &Arc<Site>) -> Arc<Self> {
        let (at_us, cluster_ms) = site.world.lock().moments.last().copied().unwrap_or_default();
        let unix_ms = cluster_ms.saturating_add_signed(site.world.lock().log.state().correction_ms());
        Arc::new(Self { site: site.clone(), origin_ms: unix_ms - at_us / 1000, groups: Mutex::default() })
    }

    fn unix_ms(&self, at_us: u64) -> i64 {
        (self.origin_ms + at_us / 1000) as i64
    }

    fn draw<'a>(&'a self, rng: &'a mut StdRng, group: &'a Group) -> Draw<'a> {
        Draw { site: &self.site, rng, keys: &group.keys, now_ms: self.unix_ms(virtual_us()) }
    }

    /// Returns the group that the clients use now.
    fn group(&self, rng: &mut StdRng) -> Arc<Group> {
        let has_room =
            |group: &&Arc<Group>| group.unknown() < UNKNOWN_MAX && group.events.lock().len() < EVENTS_MAX;
        let mut groups = self.groups.lock();
        groups.last().filter(has_room).cloned().unwrap_or_else(|| {
            let keys = Keys::draw(&self.site, rng);
            self.site
                .world
                .lock()
                .collections
                .extend(keys.collections.iter().flatten().cloned().map(Bytes::from));
            let group = Arc::new(Group { keys, events: Mutex::default(), writes: AtomicUsize::new(0) });
            groups.push(group.clone());
            group
        })
    }

    async fn connect(&self, rng: &mut StdRng) -> Client {
        Client { wire: self.site.connect(rng).await, setting: Setting::default() }
    }

    /// Runs a client until the faults have ended.
    ///
    /// # Errors
    /// A reply is wrong in every order.
    pub(super) async fn work(self: Arc<Self>, mut rng: StdRng, only_reads: bool) -> Result<(), String> {
        let rng = &mut rng;
        let mut client = self.connect(rng).await;
        while !self.site.is_stopped() {
            let round_ms = if virtual_us() < BUSY_US { ROUND_MS } else { 3 * ROUND_MS };
            sleep(Duration::from_millis(round_ms - virtual_us() / 1000 % round_ms)).await;
            for _ in 0..if only_reads { READS } else { 1 } {
                dawdle(rng, SPREAD_MS).await;
                let group = self.group(rng);
                let read = Request::Command(format!("MGET {}", group.keys.strings.join(" ")));
                let steps =
                    if only_reads { vec![Step::Ask(read)] } else { self.draw(rng, &group).pipeline() };
                let writes = steps.iter().filter(|step| matches!(step, Step::Ask(it) if it.writes())).count();
                if group.unknown() + group.writes.load(Ordering::SeqCst) + writes > OPEN_MAX {
                    continue;
                }
                let cut = rng.random_ratio(1, 16).then(|| rng.random_range(0.0..1.5));
                let patience = if rng.random_ratio(1, 20) {
                    Duration::from_millis(any(rng, &[0, 10, 1_000]))
                } else {
                    PATIENCE
                };
                group.writes.fetch_add(writes, Ordering::SeqCst);
                let is_served = self.ask(&mut client, &group, steps, (cut, patience)).await?;
                group.writes.fetch_sub(writes, Ordering::SeqCst);
                if !is_served || cut.is_some() || patience < PATIENCE {
                    client = self.connect(rng).await;
                }
            }
        }
        Ok(())
    }

    /// Sends steps, and records them. Returns whether all were executed and answered.
    async fn ask(
        &self,
        client: &mut Client,
        group: &Group,
        steps: Vec<Step>,
        (cut, patience): (Option<f64>, Duration),
    ) -> Result<bool, String> {
        let (called, called_us, mut is_served) = (self.site.next_number(), virtual_us(), true);
        let mut is_open = true;
        for Sent { request, setting, commands } in client.send(steps, called, cut) {
            let mut reply = None;
            for _ in 0..commands {
                reply = if is_open { client.wire.read_within(patience).await } else { None };
                is_open = reply.is_some();
            }
            tracing::info!(
                "resp: node {} call {called} at {called_us} {request:?} -> {reply:?}",
                client.wire.node
            );
            let code = reply.as_ref().and_then(Reply::code);
            if request.is_none() && code.is_some()
                || code == Some("DAMAGED") && self.site.world.lock().flipping.is_none()
            {
                return Err(format!("{request:?} gets {reply:?}"));
            }
            let reply = reply.filter(|reply| reply.code() != Some("UNKNOWN"));
            is_served &= reply.as_ref().is_some_and(|reply| !reply.is_refusal());
            let Some(request) = request else { continue };
            // Cluster time also drifts from true time.
            let margin_ms = (2 * WRONG_MS + virtual_us() / 100_000) as i64;
            let latest_ms =
                if reply.is_some() { self.unix_ms(virtual_us()) + margin_ms } else { i64::MAX / 2 };
            let setting = Setting { now: (self.unix_ms(called_us) - margin_ms, latest_ms), ..setting };
            let event = Event { request, reply, setting, called, answered: self.site.next_number() };
            let events = key_by_key(&self.site, &event, called_us).unwrap_or_else(|| vec![event]);
            group.events.lock().extend(events.into_iter().filter(counts));
        }
        Ok(is_served)
    }

    /// Checks that requests succeed in the healed cluster, and reads every key. Returns the number of the
    /// events. `is_ordered`: the faults lose no write, so the replies must have an order.
    ///
    /// # Errors
    /// The violation.
    pub(super) async fn finish(&self, rng: &mut StdRng, is_ordered: bool) -> Result<u64, String> {
        self.race(rng).await?;
        for _ in 0..AT_REST {
            let group = self.group(rng);
            let request = self.draw(rng, &group).request();
            self.insist(rng, &group, request).await?;
        }
        let (groups, mut count) = (self.groups.lock().clone(), 0);
        for group in groups {
            self.insist(rng, &group, group.keys.read_all()).await?;
            let mut events = group.events.lock();
            count += events.len() as u64;
            if is_ordered {
                serial::check(&mut events, self.site.world.lock().settings.ordered_pipelines)?;
            }
        }
        Ok(count)
    }

    /// Commits a transaction in slow motion. Between its steps another client writes the key that it has only
    /// read, and reads the key that it writes.
    async fn race(&self, rng: &mut StdRng) -> Result<(), String> {
        let (group, mut slow, mut fast) = (self.group(rng), self.connect(rng).await, self.connect(rng).await);
        let ([.., read, written], machine) = (&group.keys.strings, slow.wire.machine.clone());
        let lines = [format!("GET {read}"), format!("INCRBY {written} 1")];
        let steps = vec![Step::Ask(Request::Multi(lines.map(Request::Command).into()))];
        let stutter = async {
            for _ in 0..STOPS {
                machine.pause();
                sleep(STOP).await;
                machine.resume();
                sleep(Duration::from_millis(1)).await;
            }
        };
        let chase = async {
            sleep(STOP + STOP / 2).await;
            for line in [format!("INCRBY {read} 1"), format!("GET {written}")] {
                self.ask(&mut fast, &group, vec![Step::Ask(Request::Command(line))], (None, PATIENCE))
                    .await?;
            }
            Ok(())
        };
        let (asked, chased, ()) =
            futures::future::join3(self.ask(&mut slow, &group, steps, (None, PATIENCE)), chase, stutter)
                .await;
        asked.and(chased)
    }

    async fn insist(&self, rng: &mut StdRng, group: &Group, request: Request) -> Result<(), String> {
        for _ in 0..TRIES {
            let mut client = self.connect(rng).await;
            if self.ask(&mut client, group, vec![Step::Ask(request.clone())], (None, PATIENCE)).await? {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
        Err(format!("{request:?} fails, though everything has healed"))
    }
}

/// Returns whether an event shows a state or may have changed one.
fn counts(event: &Event) -> bool {
    let watches = event.setting.watch.is_some();
    match &event.reply {
        None => event.request.writes() || watches,
        // WATCH may fail needlessly, for instance after a failover.
        Some(Reply::Nil | Reply::Null) => !watches,
        Some(reply) => !reply.is_refusal(),
    }
}

/// Returns the events of a command for each of its keys, if it need not be atomic.
fn key_by_key(site: &Site, event: &Event, called_us: u64) -> Option<Vec<Event>> {
    let Request::Command(line) = &event.request else { return None };
    let (name, rest) = line.split_once(' ').filter(|(name, _)| site.may_split(name, called_us))?;
    let part = |line, reply| Event { request: Request::Command(line), reply, ..event.clone() };
    let keys = rest.split(' ');
    Some(match (name, &event.reply) {
        ("MGET", Some(Reply::List(values))) => {
            keys.zip(values).map(|(key, value)| part(format!("GET {key}"), Some(value.clone()))).collect()
        }
        ("MSET", reply) => {
            let reply = reply.clone().filter(|reply| reply.code().is_none());
            Vec::from_iter(keys)
                .chunks(2)
                .map(|pair| part(format!("SET {}", pair.join(" ")), reply.clone()))
                .collect()
        }
        ("DEL" | "EXISTS", reply) => {
            let reply = matches!(reply, Some(Reply::Int(_))).then_some(Reply::Between(0, 1));
            keys.map(|key| part(format!("{name} {key}"), reply.clone())).collect()
        }
        _ => return None,
    })
}

//! The scripts that this node knows, and the interpreters that run them.
//!
//! A script first runs on its client's thread. If it takes [`SHORT_RUN`] there, or [`LOCKED_RUN`] in the
//! driver, the node runs it again on a thread of its own, because a script has no effect before it
//! has ended. After [`LONG_RUN`] a script waits until no other long script runs. So hostile scripts use one
//! processor at most, or two beside a script on large data, which may run for longer than others wait.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use caskade_base::host::{Host, Work, instant};
use caskade_base::pool::kept::{self, Holder, Kept};
use caskade_engine::slots::slot_of;
use caskade_kv::Reply;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError};

use super::REDIS_VERSION;
use crate::script::{Commands, Habit, Habits, Interpreter, Program, Registered, Script, Void, Watch};

/// Longest time of one run.
// docs/limits.md#lua: Time of one run of a script | error; nothing is changed
pub(super) const RUN_MAX: Duration = Duration::from_secs(5);
/// Longest time of a run on a client's thread.
pub(super) const SHORT_RUN: Duration = Duration::from_micros(250);
/// The same for a run in the driver: a change of threads would keep all scripts on its keys waiting.
const LOCKED_RUN: Duration = Duration::from_millis(2);
/// Longest time of a run while its locks are also those of other commands.
const SHARED_RUN: Duration = Duration::from_millis(100);
/// Time after which a run counts as long.
const LONG_RUN: Duration = Duration::from_millis(20);
/// Upper bound of the long runs that wait. The node ends further ones.
const LONG_MAX: usize = 64;
/// Pause between two checks whether another long run executes.
const TURN_PAUSE: Duration = Duration::from_millis(1);
/// Total size of the scripts that only EVAL has sent, in bytes. Beyond it the oldest are forgotten, as in
/// Redis 7.4, but never the newest. A node with little memory has a lower bound.
const KNOWN_BYTES_MAX: usize = 16 << 20;
/// Total size of the scripts of SCRIPT LOAD, in bytes. They stay until SCRIPT FLUSH; more are refused.
// docs/limits.md#lua: Size of all scripts of SCRIPT LOAD; less on a node with [little
// memory](failures.md#memory-runs-low) | further loads fail until SCRIPT FLUSH
const LOADED_BYTES_MAX: usize = 256 << 20;
/// Memory of a known script beside its source.
const ENTRY_BYTES: usize = 512;
/// Number of the turns of short scripts on the same keys.
const TURNS: usize = 256;
/// Processors of a simulated machine.
const SIMULATED_PROCESSORS: usize = 4;

/// Scripts by digest and by source, and the digests in the order of their arrival.
struct Known {
    scripts: HashMap<Arc<str>, Script>,
    /// Spares the computation of the digest for a script that clients send again.
    by_source: BTreeMap<Bytes, Script>,
    order: VecDeque<Arc<str>>,
    /// Memory of the scripts in `order` that are not loaded.
    sent_memory: Holder,
    /// Digests of the scripts that are never forgotten.
    loaded: HashSet<Arc<str>>,
    loaded_memory: Holder,
}

impl Known {
    fn new(kept: &Arc<Kept>) -> Self {
        Self {
            scripts: HashMap::new(),
            by_source: BTreeMap::new(),
            order: VecDeque::new(),
            sent_memory: kept.of_table(),
            loaded: HashSet::new(),
            loaded_memory: kept.of_table(),
        }
    }

    /// Returns whether the scripts that are not loaded exceed their memory. The newest has `newest` bytes.
    fn has_too_many(&self, newest: usize) -> bool {
        let bytes = self.sent_memory.bytes();
        bytes > KNOWN_BYTES_MAX.max(newest) || !self.sent_memory.may_have(bytes)
    }

    /// Stops counting a script as one that is not loaded.
    fn uncount(&mut self, source: &[u8]) {
        self.sent_memory.set(self.sent_memory.bytes() - source.len() - ENTRY_BYTES);
    }

    fn insert(&mut self, source: &[u8]) -> Script {
        // A copy, so that the script does not keep its client's whole read buffer in memory.
        let script = Script::new(Bytes::copy_from_slice(source));
        self.sent_memory.set(self.sent_memory.bytes() + source.len() + ENTRY_BYTES);
        self.order.push_back(Arc::clone(&script.sha));
        self.by_source.insert(script.source.clone(), script.clone());
        self.scripts.insert(Arc::clone(&script.sha), script.clone());
        script
    }
}

/// A program with its keys and arguments.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) program: Program,
    /// The stored keys that it declares.
    pub(super) keys: Vec<Bytes>,
    /// Its KEYS, unless they are the stored keys.
    pub(super) names: Option<Vec<Bytes>>,
    pub(super) arguments: Vec<Bytes>,
}

impl Call {
    /// Returns its KEYS.
    pub(super) fn names(&self) -> &[Bytes] {
        self.names.as_ref().unwrap_or(&self.keys)
    }

    /// Returns the habits of its script, or of the library of its function.
    pub(super) fn habits(&self) -> &Habits {
        &self.program.code().habits
    }
}

/// A run that has not ended, unless the watch is gone.
struct Running {
    watch: Weak<Watch>,
    call: Arc<Call>,
    since: Instant,
}

/// Runs that take longer than [`LONG_RUN`]. Only one of them executes at a time.
struct LongRuns {
    turn: Arc<Semaphore>,
    /// A second turn while a run has large data.
    beside: Arc<Semaphore>,
    waiting: AtomicUsize,
}

impl LongRuns {
    /// Waits until no other long run executes, and returns the permit to execute. Returns `None` if the run
    /// reaches its time limit or is killed before.
    ///
    /// # Errors
    /// More than [`LONG_MAX`] runs wait.
    fn wait(
        &self,
        watch: &Watch,
        running: &Mutex<Vec<Running>>,
    ) -> Result<Option<OwnedSemaphorePermit>, TryAcquireError> {
        let others = self.waiting.fetch_add(1, Ordering::Relaxed);
        let is_large = |run: &Running| run.watch.upgrade().is_some_and(|watch| !watch.earned().is_zero());
        let beside = |error| {
            if running.lock().iter().any(is_large) {
                Arc::clone(&self.beside).try_acquire_owned()
            } else {
                Err(error)
            }
        };
        let turn = loop {
            match Arc::clone(&self.turn).try_acquire_owned().or_else(beside) {
                Err(error) if others >= LONG_MAX => break Err(error),
                Err(_) if !watch.is_over() => std::thread::sleep(TURN_PAUSE),
                turn => break Ok(turn.ok()),
            }
        };
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        turn
    }
}

/// The scripts that this node knows, and the interpreters that run them.
pub(super) struct Scripts {
    host: Host,
    kept: Arc<Kept>,
    known: Mutex<Known>,
    running: Arc<Mutex<Vec<Running>>>,
    /// Permits to run: as many as the machine has processors.
    places: Arc<Semaphore>,
    long: Arc<LongRuns>,
    /// Short scripts on one slot run one after the other, so that they do not make each other repeat.
    turns: [Mutex<()>; TURNS],
}

impl Scripts {
    pub(super) fn new(host: &Host, kept: &Arc<Kept>) -> Self {
        let processors = match host.simulation() {
            None => std::thread::available_parallelism().map_or(1, usize::from),
            Some(_) => SIMULATED_PROCESSORS,
        };
        Self {
            host: host.clone(),
            kept: Arc::clone(kept),
            known: Mutex::new(Known::new(kept)),
            running: Arc::default(),
            places: Arc::new(Semaphore::new(processors)),
            long: Arc::new(LongRuns {
                turn: Arc::new(Semaphore::new(1)),
                beside: Arc::new(Semaphore::new(1)),
                waiting: AtomicUsize::new(0),
            }),
            turns: std::array::from_fn(|_| Mutex::default()),
        }
    }
}

thread_local! {
    /// The interpreter of this thread, between two runs. One that stays on its thread needs no locks.
    static INTERPRETER: Cell<Option<Box<Interpreter>>> = const { Cell::new(None) };
}

/// Calls `f` with the interpreter of this thread.
fn with_interpreter<T>(f: impl FnOnce(&mut Interpreter) -> T) -> Result<T, Void> {
    let mut interpreter = match INTERPRETER.take() {
        Some(interpreter) => interpreter,
        None => Box::new(Interpreter::new(REDIS_VERSION).map_err(cannot_run)?),
    };
    let result = f(&mut interpreter);
    INTERPRETER.set((!interpreter.is_large()).then_some(interpreter));
    Ok(result)
}

fn cannot_run(why: impl std::fmt::Display) -> Void {
    Void(format!("ERR cannot run scripts: {why}"))
}

impl Scripts {
    /// Adds a script, unless it is known or the node has no memory for it alone.
    pub(super) fn add(&self, source: &[u8]) -> Script {
        let mut known = self.known.lock();
        if let Some(script) = known.by_source.get(source) {
            return script.clone();
        }
        let bytes = source.len() + ENTRY_BYTES;
        if !known.sent_memory.may_have(bytes) {
            return Script::new(Bytes::copy_from_slice(source));
        }
        let script = known.insert(source);
        while known.has_too_many(bytes)
            && let Some(oldest) = known.order.pop_front()
        {
            if !known.loaded.contains(&oldest)
                && let Some(forgotten) = known.scripts.remove(&oldest)
            {
                known.by_source.remove(&forgotten.source);
                known.uncount(&forgotten.source);
            }
        }
        script
    }

    /// Adds a script that stays until all are forgotten.
    ///
    /// # Errors
    /// There is no room for it.
    pub(super) fn keep(&self, source: &[u8]) -> Result<(), String> {
        let mut known = self.known.lock();
        let sha = known.by_source.get(source).map(|script| Arc::clone(&script.sha));
        if sha.as_ref().is_some_and(|sha| known.loaded.contains(sha)) {
            return Ok(());
        }
        let loaded_bytes = known.loaded_memory.bytes() + source.len() + ENTRY_BYTES;
        if loaded_bytes > LOADED_BYTES_MAX {
            return Err(format!(
                "ERR the loaded scripts would exceed {} MiB; this one was not loaded; send SCRIPT FLUSH, or \
                 run it with EVAL",
                LOADED_BYTES_MAX >> 20
            ));
        }
        if !known.loaded_memory.try_set(loaded_bytes) {
            let remedy = "this one was not loaded; send SCRIPT FLUSH, run it with EVAL";
            return Err(kept::refusal("the loaded scripts", remedy));
        }
        let sha = sha.unwrap_or_else(|| known.insert(source).sha);
        known.loaded.insert(sha);
        known.uncount(source);
        Ok(())
    }

    /// Returns whether SCRIPT LOAD has accepted a script.
    pub(super) fn is_loaded(&self, source: &[u8]) -> bool {
        let known = self.known.lock();
        known.by_source.get(source).is_some_and(|script| known.loaded.contains(&script.sha))
    }

    /// Returns the script with this digest.
    pub(super) fn find(&self, sha: &[u8]) -> Option<Script> {
        let sha = std::str::from_utf8(sha).ok()?.to_ascii_lowercase();
        self.known.lock().scripts.get(sha.as_str()).cloned()
    }

    /// Returns the number of the known scripts.
    pub(super) fn count(&self) -> usize {
        self.known.lock().scripts.len()
    }

    /// Forgets all scripts.
    pub(super) fn forget(&self) {
        *self.known.lock() = Known::new(&self.kept);
    }

    /// Ends all running scripts; returns whether there were any.
    pub(super) fn stop(&self) -> bool {
        let running = self.running.lock();
        let running: Vec<Arc<Watch>> = running.iter().filter_map(|run| run.watch.upgrade()).collect();
        running.iter().for_each(|watch| watch.stop());
        !running.is_empty()
    }

    /// Returns the call of a function that has run for longest, and for how long it has.
    pub(super) fn running_function(&self) -> Option<(Arc<Call>, Duration)> {
        let running = self.running.lock();
        let is_function = |run: &&Running| matches!(run.call.program, Program::Function { .. });
        let oldest = running.iter().filter(is_function).find(|run| run.watch.strong_count() > 0)?;
        Some((Arc::clone(&oldest.call), instant() - oldest.since))
    }

    /// Returns the call of the oldest run, if it has taken at least this time.
    pub(super) fn running_for(&self, time: Duration) -> Option<Arc<Call>> {
        let running = self.running.lock();
        let oldest = running.iter().find(|run| run.watch.upgrade().is_some_and(|watch| !watch.is_over()))?;
        (instant() - oldest.since >= time).then(|| Arc::clone(&oldest.call))
    }

    /// Waits until no other thread runs a short script on the slot of this key.
    pub(super) fn turn(&self, key: &[u8]) -> MutexGuard<'_, ()> {
        self.turns[usize::from(slot_of(key)) % TURNS].lock()
    }

    /// Checks that a script is valid Lua.
    ///
    /// # Errors
    /// Redis's error for it.
    pub(super) async fn compile(&self, script: Script) -> Result<(), Void> {
        self.on_thread(move |interpreter, _place| interpreter.compile(&script).map(drop)).await?
    }

    /// Runs the code of a library. Returns the functions that it registers.
    ///
    /// # Errors
    /// The library is not valid, or took too long.
    pub(super) async fn load(&self, library: Script) -> Result<Vec<Registered>, Void> {
        self.on_thread(move |interpreter, _place| {
            interpreter.load(&library, &Arc::new(Watch::new(instant() + RUN_MAX)))
        })
        .await?
    }

    /// Runs a program on this thread. Returns `None` if it takes long enough for the habit `slow`; the caller
    /// then discards its commands.
    pub(super) fn run_here(
        &self,
        call: &Call,
        commands: Box<dyn Commands>,
        slow: Habit,
    ) -> Option<Result<Reply, Void>> {
        if call.habits().skips(slow) {
            return None;
        }
        let time: Duration = if slow == Habit::SlowAtOnce { SHORT_RUN } else { LOCKED_RUN };
        let watch = Arc::new(Watch::new(instant() + time).counting(self.step()));
        let texts = (call.names(), &call.arguments[..]);
        let result = with_interpreter(|lua| lua.run(&call.program, texts, commands, &watch)).flatten();
        // A run can also take long between two checks, without being ended.
        call.habits().note(slow, watch.is_over());
        watch.ended().is_none().then_some(result)
    }

    /// Runs a program on a thread of its own. `is_shared`: it gets only [`SHARED_RUN`], and the result is
    /// `None` if that is too little.
    ///
    /// # Errors
    /// The program is not valid, or was ended: its commands must have no effect.
    pub(super) async fn run(
        &self,
        call: Arc<Call>,
        commands: Box<dyn Commands>,
        is_shared: bool,
    ) -> Result<Option<Reply>, Void> {
        let (running, long, step) = (Arc::clone(&self.running), Arc::clone(&self.long), self.step());
        self.on_thread(move |interpreter, place| {
            // A long run releases its place before it waits, so that short scripts can run.
            let held = Arc::new(Mutex::new(Some(place)));
            let (holds, others) = (Arc::clone(&held), Arc::clone(&running));
            let on_long = move |watch: &Watch| {
                holds.lock().take();
                let turn = long.wait(watch, &others);
                let goes_on = turn.is_ok();
                *holds.lock() = turn.ok().flatten();
                goes_on
            };
            // The time counts from here: the script may have waited for a thread.
            let since = instant();
            let watch = Arc::new(match is_shared {
                true => Watch::new(since + SHARED_RUN).counting(step),
                false => Watch::new(since + RUN_MAX).counting(step).with(since + LONG_RUN, Box::new(on_long)),
            });
            {
                let mut running = running.lock();
                running.retain(|run| run.watch.strong_count() > 0);
                running.push(Running { watch: Arc::downgrade(&watch), call: Arc::clone(&call), since });
            }
            let reply = interpreter.run(&call.program, (call.names(), &call.arguments), commands, &watch);
            held.lock().take();
            let is_cut = is_shared && watch.ended().is_some() && !reply.as_ref().is_err_and(Void::is_killed);
            if is_cut { Ok(None) } else { reply.map(Some) }
        })
        .await?
    }

    /// Returns the time that a simulation counts for each step of the next run.
    fn step(&self) -> Option<Duration> {
        self.host.simulation().map(|machine| machine.time_of(Work::ScriptStep))
    }

    /// Calls `f` with an interpreter and a place on a thread for blocking work.
    async fn on_thread<T: Send + 'static>(
        &self,
        f: impl FnOnce(&mut Interpreter, OwnedSemaphorePermit) -> T + Send + 'static,
    ) -> Result<T, Void> {
        let place = Arc::clone(&self.places).acquire_owned().await.map_err(cannot_run)?;
        let task = self.host.compute(|| with_interpreter(|interpreter| f(interpreter, place)));
        task.await.map_err(cannot_run)?
    }
}

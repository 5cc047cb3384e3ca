//! The run of a script, as the functions that it calls see it: its commands, its end, its errors.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use caskade_base::host::instant;
use mlua::{Lua, Value};
use parking_lot::Mutex;

use super::json_settings::JsonSettings;
use super::{Commands, Reply};

/// Name of a script in the texts of errors.
pub(super) const SCRIPT: &str = "user_script";
/// Name of the code of a library in the texts of errors.
pub(super) const LIBRARY: &str = "user_function";
/// Calls between a function of the environment and the script that called it. Beyond it, an error names no
/// line.
const LEVELS_MAX: usize = 16;

/// Maximum memory of one interpreter, and of a value that a function in Rust builds for it, in bytes.
// docs/limits.md#lua: Memory of one script, of its reply, and of each text that a library builds | error;
// nothing is changed, unless the script catches it
pub(super) const MEMORY_BYTES_MAX: usize = 128 << 20;
/// Further memory, and further time, for each unit of [`Commands::size`].
const EARNED_BYTES: u64 = 4;
const EARNED_NS: u64 = 100;
/// Upper bound of that memory.
// docs/limits.md#lua: Memory that a script gains if its commands read or write much data | error; nothing is
// changed, unless the script catches it
const EARNED_BYTES_MAX: u64 = 2 << 30;
/// Upper bound of that time.
// docs/limits.md#lua: Time that a script gains if its commands read or write much data | error; nothing is
// changed
const EARNED_TIME_MAX: Duration = Duration::from_secs(120);
/// Size from which a run counts as one on large data.
const LARGE_SIZE: u64 = 1 << 20;
/// Size of a result up to which it is not compared with the memory that the run has been given.
const UNCHECKED_BYTES: usize = 64 << 10;
/// Steps of functions in Rust between two checks of the time.
const CHECK_STEPS: u32 = 64;

const CROWDED: &str = "ERR Error running script: too many long scripts run; nothing was changed; retry later";
/// Ends with the words that programs written for Redis look for.
pub(super) const KILLED: &str =
    "ERR Error running script: it was killed by SCRIPT KILL; nothing was changed (script killed by user)";
pub(super) const LACKS_MEMORY: &str = "ERR Error running script: it needs more memory; nothing was changed";
/// Lua's error for an allocation beyond its limit.
pub(super) const NOT_ENOUGH: &str = "not enough memory";
const LATE: &str = "ERR Error running script: it ran for longer than a script may; nothing was changed";

thread_local! {
    /// Calls of [`step`] in the present run. Most then need not find their [`Run`].
    static STEPS: Cell<u32> = const { Cell::new(0) };
}

/// Called once by a run that takes long, on its thread. May block; `false` ends the run.
type OnLong = Box<dyn FnOnce(&Watch) -> bool + Send>;

/// The end of a run: at its latest time, or when it is stopped.
pub(crate) struct Watch {
    until: Instant,
    /// The size of its data, if its time grows with that.
    size: Option<AtomicU64>,
    /// The error with which the run has to end.
    ended: OnceLock<&'static str>,
    /// Time from which the run counts as long, and what happens then.
    on_long: Mutex<Option<(Instant, OnLong)>>,
    /// In a simulation, whose time stands still during a run: the time that each check adds, and their sum.
    counted: Option<(Duration, Mutex<Duration>)>,
}

impl Watch {
    pub(crate) fn new(until: Instant) -> Self {
        Self { until, size: None, ended: OnceLock::new(), on_long: Mutex::new(None), counted: None }
    }

    /// Counts each check as this time, if there is one.
    pub(crate) fn counting(self, step: Option<Duration>) -> Self {
        Self { counted: step.map(|step| (step, Mutex::default())), ..self }
    }

    fn now(&self) -> Instant {
        self.counted.as_ref().map_or_else(instant, |(_, sum)| instant() + *sum.lock())
    }

    /// Calls `on_long` if the run has not ended at the time `from`. Its time then grows with its data.
    pub(crate) fn with(mut self, from: Instant, on_long: OnLong) -> Self {
        self.on_long = Mutex::new(Some((from, on_long)));
        self.size = Some(AtomicU64::new(0));
        self
    }

    /// Ends the run at its next check.
    pub(crate) fn stop(&self) {
        self.ended.get_or_init(|| KILLED);
    }

    /// Returns whether the run was stopped, or has reached its latest time.
    pub(crate) fn is_over(&self) -> bool {
        self.ended().is_some() || self.now() >= self.until + self.earned()
    }

    /// Returns the further time that the run has for its large data.
    pub(crate) fn earned(&self) -> Duration {
        let size = self.size.as_ref().map_or(0, |size| size.load(Ordering::Relaxed));
        Duration::from_nanos(size.saturating_mul(EARNED_NS)).min(EARNED_TIME_MAX)
    }

    /// Returns why the run has to end, if it has to. A run asks at intervals of its work.
    pub(super) fn check(&self) -> Option<&'static str> {
        if let Some((step, sum)) = &self.counted {
            *sum.lock() += *step;
        }
        let due = self.on_long.lock().take_if(|(from, _)| self.now() >= *from);
        if let Some((_, on_long)) = due
            && !on_long(self)
        {
            self.ended.get_or_init(|| CROWDED);
        }
        self.is_over().then(|| *self.ended.get_or_init(|| LATE))
    }

    /// Returns why the run was ended, if it was.
    pub(crate) fn ended(&self) -> Option<&'static str> {
        self.ended.get().copied()
    }
}

/// State of the run, which the Lua state holds meanwhile.
pub(super) struct Run {
    /// `None` while the code of a library is loaded.
    pub(super) commands: Option<Box<dyn Commands>>,
    watch: Arc<Watch>,
    /// Whether the script wants replies of RESP3.
    pub(super) resp3: bool,
    /// The settings of the library `cjson`, which no other run sees.
    pub(super) json: JsonSettings,
    /// State of `math.random`, once it is used.
    pub(super) random: Option<u64>,
    /// The reply to the last command, or its panic.
    pub(super) reply: Option<std::thread::Result<Reply>>,
    memory_max: usize,
    /// The memory that the node has given to the interpreter. Below `memory_max` no script may notice it.
    granted: usize,
}

impl Run {
    pub(super) fn new(commands: Option<Box<dyn Commands>>, watch: &Arc<Watch>, granted: usize) -> Self {
        STEPS.set(0);
        Self {
            granted,
            commands,
            watch: Arc::clone(watch),
            resp3: false,
            json: JsonSettings::default(),
            random: None,
            reply: None,
            memory_max: MEMORY_BYTES_MAX,
        }
    }

    /// Raises the limits for data of this size.
    pub(super) fn allow_for(&mut self, lua: &Lua, size: u64) {
        if let Some(known) = self.watch.size.as_ref().filter(|_| size >= LARGE_SIZE) {
            known.store(size, Ordering::Relaxed);
            self.memory_max =
                MEMORY_BYTES_MAX + size.saturating_mul(EARNED_BYTES).min(EARNED_BYTES_MAX) as usize;
            // This fails only for an interpreter without a limit.
            drop(lua.set_memory_limit(self.memory_max.min(self.granted)));
        }
    }
}

/// Notes an error of the script. If it is for memory that a further run can get, this run ends.
pub(super) fn note_error(lua: &Lua, text: &[u8]) {
    if let Some(run) = lua.app_data_ref::<Run>().filter(|run| run.granted < run.memory_max)
        && memchr::memmem::find(text, NOT_ENOUGH.as_bytes()).is_some()
    {
        run.watch.ended.get_or_init(|| LACKS_MEMORY);
    }
}

/// Returns why the run has to end, if it has to.
pub(super) fn ended(lua: &Lua) -> Option<&'static str> {
    lua.app_data_ref::<Run>().and_then(|run| run.watch.check())
}

/// Counts a step of a function in Rust whose result has `bytes` so far. Lua's limits do not cover such a
/// function, and its result can be far larger than its arguments: a table may contain another one many times.
///
/// # Errors
/// The result exceeds the memory of the run, or the run has to end.
pub(super) fn step(lua: &Lua, bytes: usize) -> Result<(), &'static str> {
    STEPS.set(STEPS.get().wrapping_add(1));
    let is_due = STEPS.get().is_multiple_of(CHECK_STEPS);
    if bytes <= UNCHECKED_BYTES && !is_due {
        return Ok(());
    }
    if bytes > MEMORY_BYTES_MAX && lua.app_data_ref::<Run>().is_none_or(|run| bytes > run.memory_max) {
        return Err(NOT_ENOUGH);
    }
    let Some(run) = lua.app_data_ref::<Run>() else { return Ok(()) };
    // A buffer that grows exists twice, and its text is copied into the interpreter.
    if bytes > UNCHECKED_BYTES && 3 * bytes + lua.used_memory() > run.granted {
        return Err(run.watch.ended.get_or_init(|| LACKS_MEMORY));
    }
    if is_due { run.watch.check().map_or(Ok(()), Err) } else { Ok(()) }
}

/// Error of a function that a script called.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct Raised {
    text: String,
    /// Whether the text begins with the code of an error reply.
    is_reply: bool,
}

/// Returns an error with its place in its text, as Lua's own functions raise it.
pub(super) fn raise(lua: &Lua, text: impl AsRef<str>) -> mlua::Error {
    let place = place(lua).map(|place| place + ": ").unwrap_or_default();
    mlua::Error::external(Raised { text: place + text.as_ref(), is_reply: false })
}

/// Returns an error reply as an error.
pub(super) fn raise_reply(text: impl Into<String>) -> mlua::Error {
    mlua::Error::external(Raised { text: text.into(), is_reply: true })
}

/// Returns the text of an error that a function in Rust raised, and whether it begins with the code of an
/// error reply.
pub(super) fn describe(error: &Value) -> (String, bool) {
    let Value::Error(error) = error else { return ("an error without a text".to_owned(), false) };
    let mut cause = &**error;
    while let mlua::Error::CallbackError { cause: inner, .. } = cause {
        cause = inner;
    }
    match cause {
        mlua::Error::ExternalError(error) => match error.downcast_ref::<Raised>() {
            Some(raised) => (raised.text.clone(), raised.is_reply),
            None => (error.to_string(), false),
        },
        mlua::Error::BadArgument { pos, cause, .. } => {
            (format!("bad argument #{pos} ({})", expected(cause)), false)
        }
        other => (expected(other), false),
    }
}

/// Returns what is wrong with the type of a value, in Lua's words; other errors as they are.
fn expected(error: &mlua::Error) -> String {
    let mlua::Error::FromLuaConversionError { from, to, .. } = error else { return error.to_string() };
    let wanted = if to.eq_ignore_ascii_case("string") { "string" } else { "number" };
    format!("{wanted} expected, got {from}")
}

/// Returns the place in the client's code that is being executed, as `user_script:3`.
pub(super) fn place(lua: &Lua) -> Option<String> {
    (0..LEVELS_MAX).find_map(|level| {
        lua.inspect_stack(level, |debug| {
            let source = debug.source();
            let name = source.short_src.as_deref().filter(|name| [SCRIPT, LIBRARY].contains(name))?;
            Some(format!("{name}:{}", debug.current_line()?))
        })?
    })
}

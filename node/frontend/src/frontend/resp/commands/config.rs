//! `CONFIG`: the node's settings, the changes that are possible while it runs, and the Redis parameters that
//! tools read.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use caskade_api::{read_size, show_size};
use caskade_engine::history::HistoryLimits;

use super::context::{Context, Handled, Reply};
use super::errors::syntax_error;
use crate::config::{HISTORY_BYTES_MAX, HISTORY_KEEP_S_MAX};
use crate::frontend::resp::parser::Args;
use crate::frontend::resp::reply::Refusal;
use crate::frontend::resp::state::ServerState;
use crate::frontend::slowlog::ENTRIES_MAX;
use crate::glob;
use crate::kv::{EventClasses, parse_integer};
use crate::machine::OpenFiles;

/// A parameter that CONFIG SET can change.
pub(super) struct Tunable {
    pub(super) name: &'static str,
    /// Name of the node's setting with the initial value, if there is one.
    pub(super) setting: Option<&'static str>,
    pub(super) form: Form,
    pub(super) get: fn(&ServerState) -> i64,
    pub(super) set: fn(&ServerState, i64),
}

impl Tunable {
    /// Returns the parameter of this name, or of the setting with this name.
    pub(super) fn named(name: &str) -> Option<&'static Self> {
        TUNABLES.iter().find(|tunable| tunable.name == name || tunable.setting == Some(name))
    }

    /// Returns the present value as text.
    fn show(&self, server: &ServerState) -> String {
        self.form.show((self.get)(server))
    }
}

/// The values of a parameter, and their form as text.
pub(super) enum Form {
    /// Whole numbers between two bounds, inclusive.
    Number(i64, i64),
    /// Bytes up to this number, also with a unit, as in settings.
    Size(i64),
    /// The letters of [`EventClasses`]; the value has their bits.
    Events,
}

impl Form {
    /// Parses a value.
    ///
    /// # Errors
    /// Redis's reason why the text is not allowed.
    pub(super) fn read(&self, text: &[u8]) -> Result<i64, String> {
        match self {
            Self::Number(least, most) => {
                let value = parse_integer(text).ok_or("argument couldn't be parsed into an integer")?;
                let is_allowed = (least..=most).contains(&&value);
                let why = || format!("argument must be between {least} and {most} inclusive");
                is_allowed.then_some(value).ok_or_else(why)
            }
            Self::Size(most) => {
                let bytes = std::str::from_utf8(text).ok().and_then(read_size);
                let bytes = bytes.and_then(|bytes| i64::try_from(bytes).ok()).filter(|bytes| bytes <= most);
                bytes.ok_or_else(|| {
                    format!("argument must be a size up to {}", show_size(most.unsigned_abs()))
                })
            }
            Self::Events => {
                let why = || format!("Invalid event class character. Use '{}'.", EventClasses::ALLOWED);
                EventClasses::parse(text).map(|classes| classes.bits().into()).ok_or_else(why)
            }
        }
    }

    /// Returns whether a value that another node chose is possible here.
    pub(super) fn allows(&self, value: i64) -> bool {
        match self {
            Self::Number(least, most) => (least..=most).contains(&&value),
            Self::Size(most) => (0..=*most).contains(&value),
            Self::Events => i64::from(classes(value).bits()) == value,
        }
    }

    pub(super) fn show(&self, value: i64) -> String {
        match self {
            Self::Number(..) => value.to_string(),
            Self::Size(_) => show_size(value.unsigned_abs()),
            Self::Events => classes(value).to_string(),
        }
    }
}

fn classes(bits: i64) -> EventClasses {
    EventClasses::from_bits(u16::try_from(bits).unwrap_or(0))
}

/// All parameters that CONFIG SET can change. `set` gets only allowed values.
pub(super) static TUNABLES: &[Tunable] = &[
    Tunable {
        name: "history_bytes",
        setting: Some("history_bytes"),
        form: Form::Size(HISTORY_BYTES_MAX as i64),
        get: |server| number(history(server).bytes_max),
        set: |server, value| set_history(server, |history| history.bytes_max = value.unsigned_abs()),
    },
    Tunable {
        name: "history_keep_s",
        setting: Some("history_keep_s"),
        form: Form::Number(0, HISTORY_KEEP_S_MAX as i64),
        get: |server| number(history(server).keep_ms / 1000),
        set: |server, value| set_history(server, |history| history.keep_ms = value.unsigned_abs() * 1000),
    },
    Tunable {
        name: "latency-monitor-threshold",
        setting: None,
        form: Form::Number(0, i64::MAX),
        get: |server| number(server.slowlog.latency_threshold_ms.load(Ordering::Relaxed)),
        set: |server, value| {
            server.slowlog.latency_threshold_ms.store(value.unsigned_abs(), Ordering::Relaxed)
        },
    },
    Tunable {
        name: "maxclients",
        setting: Some("max_clients"),
        form: Form::Number(1, 1_000_000),
        get: |server| number(server.front_end.limits.connections_max.load(Ordering::Relaxed)),
        set: |server, value| {
            server.front_end.limits.connections_max.store(value.unsigned_abs(), Ordering::Relaxed)
        },
    },
    Tunable {
        name: "notify-keyspace-events",
        setting: Some("notify_keyspace_events"),
        form: Form::Events,
        get: |server| server.keyspace.notifications().classes().bits().into(),
        set: |server, value| server.keyspace.notifications().select(classes(value)),
    },
    Tunable {
        name: "timeout",
        setting: Some("client_idle_s"),
        form: Form::Number(0, i32::MAX as i64),
        get: |server| number(server.front_end.limits.idle_s.load(Ordering::Relaxed)),
        set: |server, value| server.front_end.limits.idle_s.store(value.unsigned_abs(), Ordering::Relaxed),
    },
    Tunable {
        name: "slowlog-log-slower-than",
        setting: None,
        form: Form::Number(-1, i64::MAX),
        get: |server| server.slowlog.slower_than_us.load(Ordering::Relaxed),
        set: |server, value| server.slowlog.slower_than_us.store(value, Ordering::Relaxed),
    },
    Tunable {
        name: "slowlog-max-len",
        setting: None,
        form: Form::Number(0, ENTRIES_MAX as i64),
        get: |server| number(server.slowlog.len_max.load(Ordering::Relaxed)),
        set: |server, value| server.slowlog.len_max.store(value.unsigned_abs(), Ordering::Relaxed),
    },
];

/// Returns the limits of the history.
fn history(server: &ServerState) -> HistoryLimits {
    server.keyspace.look_back().map(|look_back| look_back.limits()).unwrap_or_default()
}

fn set_history(server: &ServerState, change: impl FnOnce(&mut HistoryLimits)) {
    if let Some(look_back) = server.keyspace.look_back() {
        let mut limits = look_back.limits();
        change(&mut limits);
        look_back.set_limits(limits);
    }
}

fn number(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Returns the parameter of CONFIG SET that changes a setting while the node runs.
#[cfg(feature = "internals")]
pub fn parameter_of(setting: &str) -> Option<&'static str> {
    TUNABLES.iter().find(|tunable| tunable.setting == Some(setting)).map(|tunable| tunable.name)
}

/// Redis parameters with fixed values, which state the behaviour of Caskade.
const FIXED: [(&str, &str); 8] = [
    ("appendonly", "yes"),
    ("cluster-enabled", "yes"),
    ("cluster-require-full-coverage", "no"),
    ("databases", "1"),
    ("io-threads", "1"),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("save", ""),
];

/// Returns host and port at which the node listens for Redis clients.
pub(super) fn listens_on(settings: &[(String, String)]) -> Option<(&str, &str)> {
    settings.iter().find(|(name, _)| name == "listen")?.1.rsplit_once(':')
}

/// Returns every parameter and setting with its value.
pub(super) fn all(server: &ServerState) -> Vec<(String, String)> {
    let mut all: Vec<(String, String)> =
        FIXED.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    all.extend(TUNABLES.iter().map(|tunable| (tunable.name.to_owned(), tunable.show(server))));
    all.push(("proto-max-bulk-len".to_owned(), server.front_end.limits.value_bytes_max.to_string()));
    let mut settings = server.keyspace.settings();
    for (name, value) in &mut settings {
        // The present value, not the one at the start of the node.
        if let Some(tunable) = TUNABLES.iter().find(|tunable| tunable.setting == Some(name.as_str())) {
            *value = tunable.show(server);
        }
    }
    if let Some((host, port)) = listens_on(&settings) {
        all.extend([("bind".to_owned(), host.to_owned()), ("port".to_owned(), port.to_owned())]);
    }
    all.extend(settings);
    all
}

pub(super) fn get(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let mut settings = all(context.server);
    settings.retain(|(name, _)| args.from(2).any(|pattern| glob::matches(pattern, name.as_bytes(), true)));
    context.to.map(settings.len());
    for (name, value) in settings {
        context.to.name(&name);
        context.to.name(&value);
    }
    Ok(Reply::Written)
}

/// `CONFIG SET`: sets all pairs, or none if one is wrong. The values hold until the node stops.
pub(super) fn set(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let changes = read_changes(context.server, args)?;
    let mut tuned = context.server.tuned.lock();
    for (tunable, value) in changes {
        tuned.note(tunable.name, value);
        (tunable.set)(context.server, value);
    }
    drop(tuned);
    context.ok()
}

/// Reads the pairs of name and value after a subcommand.
///
/// # Errors
/// One of them is wrong.
pub(super) fn read_changes(
    server: &ServerState,
    args: Args<'_>,
) -> Result<Vec<(&'static Tunable, i64)>, Refusal> {
    if !args.len().is_multiple_of(2) {
        return Err(syntax_error());
    }
    let (mut seen, mut changes) = (HashSet::new(), Vec::new());
    let known = all(server);
    for index in (2..args.len()).step_by(2) {
        let name = String::from_utf8_lossy(args.get(index)).to_ascii_lowercase();
        let Some(tunable) = Tunable::named(&name) else {
            return Err(refuse_name(args.get(index), known.iter().any(|(known, _)| *known == name)));
        };
        if !seen.insert(tunable.name) {
            return Err(failed(tunable.name, "duplicate parameter"));
        }
        let value = tunable.form.read(args.get(index + 1)).map_err(|why| failed(tunable.name, &why))?;
        if tunable.name == "maxclients" {
            check_open_files(server, value.unsigned_abs())?;
        }
        changes.push((tunable, value));
    }
    Ok(changes)
}

/// Checks, as Redis does, that the system allows enough open files for `clients` connections.
fn check_open_files(server: &ServerState, clients: u64) -> Result<(), Refusal> {
    let possible = OpenFiles::ask(clients, server.front_end.limits.data_files).clients;
    if clients <= possible {
        return Ok(());
    }
    let why = format!(
        "The operating system is not able to handle the specified number of clients, try with {possible}"
    );
    Err(failed("maxclients", &why))
}

fn refuse_name(given: &[u8], known: bool) -> Refusal {
    let given = String::from_utf8_lossy(given);
    match known {
        true => failed(&given, "can't set immutable config"),
        false => format!("ERR Unknown option or number of arguments for CONFIG SET - '{given}'").into(),
    }
}

pub(super) fn failed(name: &str, why: &str) -> Refusal {
    format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}").into()
}

pub(super) fn reset_stat(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.server.front_end.stats.reset(context.server.keyspace.expired_keys());
    context.ok()
}

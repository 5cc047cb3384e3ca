//! The parameters of CONFIG SET: the settings that their table calls live, the limits of the slow log, and
//! the thresholds of Redis.
//!
//! Invariant: a value is a text that the table of settings accepts, in the form in which that table shows it.

use std::sync::atomic::Ordering;

use caskade_api::{read_size, show_size};
use caskade_base::documents::{MIN_REPLICAS, SharedSettings};
use caskade_config::{Changes, HISTORY_BYTES_MAX, HISTORY_KEEP_S_MAX, SETTINGS, Setting, Settings, pairs};
use caskade_kv::{EventClasses, parse_integer};

use crate::resp::thresholds::{Threshold, Thresholds};
use crate::stats::slowlog::{ENTRIES_MAX, SlowLog};

/// Longest value of a parameter, in bytes.
// docs/limits.md#administration-and-monitoring: Value of CONFIG SET | error
const PARAMETER_BYTES_MAX: usize = 1024;
/// The value of a number that the cluster chooses.
pub(super) const AUTO: &str = "auto";

/// Key, name and form of the settings that nodes share as numbers, as release 8164da6 does. Four have the
/// names and errors of Redis.
static NUMBERED: [(&str, &str, Form); 6] = [
    ("client_idle_s", "timeout", Form::Number(0, i32::MAX as i64)),
    ("history_bytes", "history_bytes", Form::Size(HISTORY_BYTES_MAX as i64)),
    ("history_keep_s", "history_keep_s", Form::Number(0, HISTORY_KEEP_S_MAX as i64)),
    ("max_clients", "maxclients", Form::Number(1, 1_000_000)),
    ("min_replicas_to_write", MIN_REPLICAS, Form::NumberOrAuto(4)),
    ("notify_keyspace_events", "notify-keyspace-events", Form::Events),
];

/// A limit of the slow log: a parameter of Redis that is no setting.
pub(super) struct Limit {
    name: &'static str,
    form: Form,
    pub(super) get: fn(&SlowLog) -> i64,
    /// Gets only allowed values.
    pub(super) set: fn(&SlowLog, i64),
}

static LIMITS: [Limit; 3] = [
    Limit {
        name: "latency-monitor-threshold",
        form: Form::Number(0, i64::MAX),
        get: |log| log.latency_threshold_ms.load(Ordering::Relaxed).cast_signed(),
        set: |log, value| log.latency_threshold_ms.store(value.unsigned_abs(), Ordering::Relaxed),
    },
    Limit {
        name: "slowlog-log-slower-than",
        form: Form::Number(-1, i64::MAX),
        get: |log| log.slower_than_us.load(Ordering::Relaxed),
        set: |log, value| log.slower_than_us.store(value, Ordering::Relaxed),
    },
    Limit {
        name: "slowlog-max-len",
        form: Form::Number(0, ENTRIES_MAX as i64),
        get: |log| log.len_max.load(Ordering::Relaxed).cast_signed(),
        set: |log, value| log.len_max.store(value.unsigned_abs(), Ordering::Relaxed),
    },
];

/// The thing that a parameter changes.
#[derive(Clone, Copy)]
pub(super) enum Target {
    Setting(&'static Setting),
    Limit(&'static Limit),
    Threshold(Threshold),
}

/// A parameter that CONFIG SET can change.
#[derive(Clone, Copy)]
pub(super) struct Parameter {
    /// Name in Redis, or else the key of the setting.
    pub(super) name: &'static str,
    pub(super) target: Target,
    /// `None`: nodes share the value as a text.
    form: Option<&'static Form>,
}

impl Parameter {
    /// Returns all parameters.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let settings = SETTINGS.iter().filter(|setting| setting.changes() == Changes::Live).map(|setting| {
            let numbered = NUMBERED.iter().find(|(key, ..)| *key == setting.key);
            Self {
                name: numbered.map_or(setting.key, |(_, name, _)| name),
                target: Target::Setting(setting),
                form: numbered.map(|(.., form)| form),
            }
        });
        let of_limit = |limit: &'static Limit| Self {
            name: limit.name,
            target: Target::Limit(limit),
            form: Some(&limit.form),
        };
        settings.chain(LIMITS.iter().map(of_limit)).chain(Threshold::all().map(Self::of_threshold))
    }

    fn of_threshold(threshold: Threshold) -> Self {
        Self { name: threshold.name(), target: Target::Threshold(threshold), form: None }
    }

    /// Returns the parameter of this name, or of the setting with this key.
    pub(super) fn named(name: &str) -> Option<Self> {
        let threshold = Threshold::named(name.as_bytes()).map(Self::of_threshold);
        threshold.or_else(|| Self::all().find(|it| it.name == name || it.key() == Some(name)))
    }

    /// Returns the key of its setting.
    pub(super) fn key(self) -> Option<&'static str> {
        match self.target {
            Target::Setting(setting) => Some(setting.key),
            Target::Limit(_) | Target::Threshold(_) => None,
        }
    }

    /// Returns its value in these settings, this slow log, or these thresholds.
    pub(super) fn value_in(self, settings: &Settings, log: &SlowLog, thresholds: &Thresholds) -> String {
        match self.target {
            Target::Setting(setting) => text_of(setting, settings),
            Target::Limit(limit) => (limit.get)(log).to_string(),
            Target::Threshold(threshold) => thresholds.get(threshold).to_string(),
        }
    }

    /// Parses a value.
    ///
    /// # Errors
    /// The reason why the text is not allowed.
    pub(super) fn read(self, text: &[u8]) -> Result<String, String> {
        if text.len() > PARAMETER_BYTES_MAX {
            return Err(format!("argument must have at most {PARAMETER_BYTES_MAX} bytes"));
        }
        let text = match (self.form, self.target) {
            (Some(form), _) => form.show(form.read(text)?),
            (None, Target::Threshold(threshold)) => threshold.read(text)?.to_string(),
            (None, _) => String::from_utf8_lossy(text).into_owned(),
        };
        let Target::Setting(setting) = self.target else { return Ok(text) };
        let mut settings = Settings::default();
        settings.set(setting, &text).map_err(|why| format!("argument {why}"))?;
        Ok(text_of(setting, &settings))
    }

    /// Returns the value that all nodes share, if there is one that this version allows.
    pub(super) fn shared(self, shared: &SharedSettings) -> Option<String> {
        let text = match self.form {
            Some(form) => form.show(shared.number(self.name).filter(|number| form.allows(*number))?),
            None => shared.text(self.name)?.to_owned(),
        };
        self.read(text.as_bytes()).ok()
    }

    /// Sets the value that all nodes share to a result of [`Parameter::read`].
    pub(super) fn share(self, shared: &mut SharedSettings, value: &str) {
        match self.form.and_then(|form| form.read(value.as_bytes()).ok()) {
            Some(number) => shared.set_number(self.name, number),
            None => shared.set_text(self.name, value),
        }
    }
}

fn text_of(setting: &Setting, settings: &Settings) -> String {
    pairs(settings).into_iter().find(|(key, _)| key == setting.key).map(|(_, text)| text).unwrap_or_default()
}

/// Returns the parameter of CONFIG SET that changes a setting while the node runs.
#[cfg(feature = "internals")]
pub fn parameter_of(setting: &str) -> Option<&'static str> {
    Parameter::named(setting).map(|parameter| parameter.name)
}

/// The values of a parameter that nodes share as a number, and their form as text.
enum Form {
    /// Whole numbers between two bounds, inclusive.
    Number(i64, i64),
    /// Whole numbers from 0 to this one, or [`AUTO`], which is shared as -1.
    NumberOrAuto(i64),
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
    fn read(&self, text: &[u8]) -> Result<i64, String> {
        match self {
            Self::Number(least, most) => {
                let value = parse_integer(text).ok_or("argument couldn't be parsed into an integer")?;
                let is_allowed = (least..=most).contains(&&value);
                let why = || format!("argument must be between {least} and {most} inclusive");
                is_allowed.then_some(value).ok_or_else(why)
            }
            Self::NumberOrAuto(_) if text.eq_ignore_ascii_case(AUTO.as_bytes()) => Ok(-1),
            Self::NumberOrAuto(most) => Self::Number(0, *most).read(text),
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
    fn allows(&self, value: i64) -> bool {
        match self {
            Self::Number(least, most) => (least..=most).contains(&&value),
            Self::NumberOrAuto(most) => (-1..=*most).contains(&value),
            Self::Size(most) => (0..=*most).contains(&value),
            Self::Events => i64::from(classes(value).bits()) == value,
        }
    }

    fn show(&self, value: i64) -> String {
        match self {
            Self::NumberOrAuto(_) if value < 0 => AUTO.to_owned(),
            Self::Number(..) | Self::NumberOrAuto(_) => value.to_string(),
            Self::Size(_) => show_size(value.unsigned_abs()),
            Self::Events => classes(value).to_string(),
        }
    }
}

fn classes(bits: i64) -> EventClasses {
    EventClasses::from_bits(u16::try_from(bits).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_is_shared_and_read_back_unchanged() {
        let (settings, log) = (Settings::default(), SlowLog::default());
        let mut shared = SharedSettings::default();
        for parameter in Parameter::all() {
            let value = parameter.value_in(&settings, &log, &Thresholds::default());
            assert_eq!(parameter.shared(&shared), None);
            parameter.share(&mut shared, &value);
            assert_eq!(parameter.shared(&shared), Some(value), "{}", parameter.name);
        }
        assert_eq!(shared.number("history_bytes"), Some(10 << 30), "the form that release 8164da6 reads");
    }
}

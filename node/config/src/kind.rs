//! The kinds of setting values: parsing from text, allowed values, display.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use caskade_api::databases::DATABASES_MAX;
use caskade_api::{read_size, show_size};
use caskade_base::disk::Mark;
use caskade_engine::SyncPolicy;
use caskade_engine::options::{Compression, Index, MergeWindow};
use caskade_kv::EventClasses;
use toml::Value;

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Plain text for people.
    Human,
    /// One JSON object a line.
    Json,
}

/// Policy by which one node of a pair takes over from the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PairTakeover {
    /// Only `caskctl cluster takeover` starts a takeover.
    Manual,
    /// The node without a vote takes over once the other has been silent for the time that the setting's help
    /// names.
    Auto,
}

/// Kind of server that Redis clients see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redirect {
    /// A single server. The node forwards a command to the primary of its key, and returns the reply.
    Standalone,
    /// The node forwards too, but describes a cluster.
    Proxy,
    /// Redis Cluster's MOVED, with the address of the primary. The node shows only the keys that it is
    /// primary of.
    Cluster,
}

/// Policy for client certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// The node requests no certificate.
    No,
    /// A certificate, if the client sends one, must be signed by the CA.
    Optional,
    /// The client must send a certificate signed by the CA.
    Yes,
}

/// A secret text: `caskd config`, CONFIG GET and logs never show it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Hidden(String);

impl From<String> for Hidden {
    fn from(secret: String) -> Self {
        Self(secret)
    }
}

impl Hidden {
    /// Returns the secret text.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Hidden {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_empty() { "Hidden(empty)" } else { "Hidden(..)" })
    }
}

/// Number of texts that a flag takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// Exactly one.
    One,
    /// Any number: the flag is repeated, or commas separate the texts.
    List,
    /// Zero or one: the flag alone means `true`.
    Switch,
}

/// The description of a kind, independent of its value type.
pub(super) trait Describe: Sync {
    /// Returns the placeholder for a value in the help.
    fn value_name(&self) -> &'static str;
    /// Returns the allowed values, as a phrase that follows "must be".
    fn allowed(&self) -> String;
    /// Returns how many texts a flag takes.
    fn shape(&self) -> Shape {
        Shape::One
    }
}

/// Parsing and display of values of one type.
pub(super) trait Kind<T>: Describe {
    /// Parses the value; `None` if the text is not an allowed value.
    fn read(&self, text: &str) -> Option<T>;
    /// Returns the value in the form of a settings file; `None` for a value that is not set.
    fn show(&self, value: &T) -> Option<Value>;

    /// Returns the value if it is a secret that is set.
    fn secret<'v>(&self, _value: &'v T) -> Option<&'v Hidden> {
        None
    }

    /// Parses a value given as several texts: the last one, unless the kind is a list.
    fn read_all(&self, texts: &[String]) -> Option<T> {
        self.read(texts.last()?)
    }
}

/// A whole number: its bounds and its unit.
pub(super) struct Int(pub(super) RangeInclusive<u64>, pub(super) &'static str);

impl Describe for Int {
    fn value_name(&self) -> &'static str {
        "N"
    }

    fn allowed(&self) -> String {
        format!("{} to {} ({})", self.0.start(), self.0.end(), self.1)
    }
}

impl<T: TryFrom<u64> + Copy + TryInto<i64>> Kind<T> for Int {
    fn read(&self, text: &str) -> Option<T> {
        let number = text.trim().parse().ok().filter(|number| self.0.contains(number))?;
        T::try_from(number).ok()
    }

    fn show(&self, value: &T) -> Option<Value> {
        (*value).try_into().ok().map(Value::Integer)
    }
}

/// A whole number, or `auto`, which is `None`.
pub(super) struct IntOrAuto(pub(super) Int);

impl Describe for IntOrAuto {
    fn value_name(&self) -> &'static str {
        self.0.value_name()
    }

    fn allowed(&self) -> String {
        format!("auto or {}", self.0.allowed())
    }
}

impl Kind<Option<u32>> for IntOrAuto {
    fn read(&self, text: &str) -> Option<Option<u32>> {
        if word(text) == "auto" { Some(None) } else { self.0.read(text).map(Some) }
    }

    fn show(&self, value: &Option<u32>) -> Option<Value> {
        Some(value.map_or_else(|| Value::String("auto".to_owned()), |number| Value::Integer(number.into())))
    }
}

/// A number of bytes, with K, M or G for powers of 1024: its bounds and its unit.
pub(super) struct Size(pub(super) RangeInclusive<u64>, pub(super) &'static str);

impl Describe for Size {
    fn value_name(&self) -> &'static str {
        "SIZE"
    }

    fn allowed(&self) -> String {
        format!(
            "{} to {} ({}; K, M, G are powers of 1024)",
            show_size(*self.0.start()),
            show_size(*self.0.end()),
            self.1
        )
    }
}

impl Kind<u64> for Size {
    fn read(&self, text: &str) -> Option<u64> {
        read_size(text).filter(|bytes| self.0.contains(bytes))
    }

    fn show(&self, value: &u64) -> Option<Value> {
        Some(Value::String(show_size(*value)))
    }
}

/// A threshold of free space: a size, or `auto`, computed from the size of the file system.
pub(super) struct FreeSpace;

impl Describe for FreeSpace {
    fn value_name(&self) -> &'static str {
        "SIZE"
    }

    fn allowed(&self) -> String {
        "auto or a size in bytes (0: off; K, M, G are powers of 1024)".into()
    }
}

impl Kind<Mark> for FreeSpace {
    fn read(&self, text: &str) -> Option<Mark> {
        match word(text).as_str() {
            "auto" => Some(Mark::Auto),
            text => read_size(text).map(Mark::Bytes),
        }
    }

    fn show(&self, value: &Mark) -> Option<Value> {
        Some(Value::String(match value {
            Mark::Auto => "auto".to_owned(),
            Mark::Bytes(bytes) => show_size(*bytes),
        }))
    }
}

/// Path of a folder; not empty.
pub(super) struct Folder;

impl Describe for Folder {
    fn value_name(&self) -> &'static str {
        "DIR"
    }

    fn allowed(&self) -> String {
        "the path of a folder".into()
    }
}

impl Kind<PathBuf> for Folder {
    fn read(&self, text: &str) -> Option<PathBuf> {
        (!text.is_empty()).then(|| text.into())
    }

    fn show(&self, value: &PathBuf) -> Option<Value> {
        Some(Value::String(value.display().to_string()))
    }
}

/// Path of a file. An empty text: not set.
pub(super) struct OptionalFile;

impl Describe for OptionalFile {
    fn value_name(&self) -> &'static str {
        "FILE"
    }

    fn allowed(&self) -> String {
        "the path of a file".into()
    }
}

impl Kind<Option<PathBuf>> for OptionalFile {
    fn read(&self, text: &str) -> Option<Option<PathBuf>> {
        Some((!text.is_empty()).then(|| text.into()))
    }

    fn show(&self, value: &Option<PathBuf>) -> Option<Value> {
        value.as_ref().map(|path| Value::String(path.display().to_string()))
    }
}

/// A name of at most 64 characters; may be empty.
pub(super) struct Name;

impl Describe for Name {
    fn value_name(&self) -> &'static str {
        "NAME"
    }

    fn allowed(&self) -> String {
        "at most 64 letters, digits, '-', '_' or '.'".into()
    }
}

impl Kind<String> for Name {
    fn read(&self, text: &str) -> Option<String> {
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        (text.len() <= 64 && text.chars().all(allowed)).then(|| text.to_owned())
    }

    fn show(&self, value: &String) -> Option<Value> {
        Some(Value::String(value.clone()))
    }
}

/// A boolean.
pub(super) struct Switch;

impl Describe for Switch {
    fn value_name(&self) -> &'static str {
        "BOOL"
    }

    fn allowed(&self) -> String {
        "true or false".into()
    }

    fn shape(&self) -> Shape {
        Shape::Switch
    }
}

impl Kind<bool> for Switch {
    fn read(&self, text: &str) -> Option<bool> {
        match word(text).as_str() {
            "true" | "1" | "yes" => Some(true),
            "false" | "0" | "no" => Some(false),
            _ => None,
        }
    }

    fn show(&self, value: &bool) -> Option<Value> {
        Some(Value::Boolean(*value))
    }
}

/// A [`SyncPolicy`].
pub(super) struct Durability;

impl Describe for Durability {
    fn value_name(&self) -> &'static str {
        "POLICY"
    }

    fn allowed(&self) -> String {
        "always, interval:MS (MS from 1 to 60000) or never".into()
    }
}

impl Kind<SyncPolicy> for Durability {
    fn read(&self, text: &str) -> Option<SyncPolicy> {
        let allowed = |policy: &SyncPolicy| match policy {
            SyncPolicy::Interval(ms) => (1..=60_000).contains(ms),
            SyncPolicy::Always | SyncPolicy::Never => true,
        };
        translated(text, &[("everysec", "interval:1000"), ("no", "never")]).parse().ok().filter(allowed)
    }

    fn show(&self, value: &SyncPolicy) -> Option<Value> {
        Some(Value::String(value.to_string()))
    }
}

/// A [`MergeWindow`].
pub(super) struct Window;

impl Describe for Window {
    fn value_name(&self) -> &'static str {
        "WINDOW"
    }

    fn allowed(&self) -> String {
        "always, never, or two times of the day in UTC such as 01:30-05:00".into()
    }
}

impl Kind<MergeWindow> for Window {
    fn read(&self, text: &str) -> Option<MergeWindow> {
        // The engine rejects an empty window.
        let allowed = |window: &MergeWindow| !matches!(window, MergeWindow::Daily(from, to) if from == to);
        word(text).parse().ok().filter(allowed)
    }

    fn show(&self, value: &MergeWindow) -> Option<Value> {
        Some(Value::String(value.to_string()))
    }
}

/// A [`Compression`].
pub(super) struct Compressing;

impl Describe for Compressing {
    fn value_name(&self) -> &'static str {
        "WHEN"
    }

    fn allowed(&self) -> String {
        "auto, on or off".into()
    }
}

impl Kind<Compression> for Compressing {
    fn read(&self, text: &str) -> Option<Compression> {
        word(text).parse().ok()
    }

    fn show(&self, value: &Compression) -> Option<Value> {
        Some(Value::String(value.to_string()))
    }
}

/// An [`Index`].
pub(super) struct Keys;

impl Describe for Keys {
    fn value_name(&self) -> &'static str {
        "INDEX"
    }

    fn allowed(&self) -> String {
        "hash or ordered".into()
    }
}

impl Kind<Index> for Keys {
    fn read(&self, text: &str) -> Option<Index> {
        word(text).parse().ok()
    }

    fn show(&self, value: &Index) -> Option<Value> {
        Some(Value::String(value.to_string()))
    }
}

/// A [`LogFormat`].
pub(super) struct Format;

impl Describe for Format {
    fn value_name(&self) -> &'static str {
        "FORMAT"
    }

    fn allowed(&self) -> String {
        "human or json".into()
    }
}

impl Kind<LogFormat> for Format {
    fn read(&self, text: &str) -> Option<LogFormat> {
        match word(text).as_str() {
            "human" => Some(LogFormat::Human),
            "json" => Some(LogFormat::Json),
            _ => None,
        }
    }

    fn show(&self, value: &LogFormat) -> Option<Value> {
        let name = match value {
            LogFormat::Human => "human",
            LogFormat::Json => "json",
        };
        Some(Value::String(name.into()))
    }
}

/// A [`PairTakeover`].
pub(super) struct ByItself;

impl Describe for ByItself {
    fn value_name(&self) -> &'static str {
        "MODE"
    }

    fn allowed(&self) -> String {
        "manual or auto".into()
    }
}

impl Kind<PairTakeover> for ByItself {
    fn read(&self, text: &str) -> Option<PairTakeover> {
        match word(text).as_str() {
            "manual" => Some(PairTakeover::Manual),
            "auto" => Some(PairTakeover::Auto),
            _ => None,
        }
    }

    fn show(&self, value: &PairTakeover) -> Option<Value> {
        let name = match value {
            PairTakeover::Manual => "manual",
            PairTakeover::Auto => "auto",
        };
        Some(Value::String(name.into()))
    }
}

/// A [`Redirect`].
pub(super) struct Elsewhere;

impl Describe for Elsewhere {
    fn value_name(&self) -> &'static str {
        "MODE"
    }

    fn allowed(&self) -> String {
        "standalone, proxy or cluster".into()
    }
}

impl Kind<Redirect> for Elsewhere {
    fn read(&self, text: &str) -> Option<Redirect> {
        match word(text).as_str() {
            "standalone" => Some(Redirect::Standalone),
            "proxy" => Some(Redirect::Proxy),
            "cluster" => Some(Redirect::Cluster),
            _ => None,
        }
    }

    fn show(&self, value: &Redirect) -> Option<Value> {
        let name = match value {
            Redirect::Standalone => "standalone",
            Redirect::Proxy => "proxy",
            Redirect::Cluster => "cluster",
        };
        Some(Value::String(name.into()))
    }
}

/// A [`Hidden`] text.
pub(super) struct Password;

impl Describe for Password {
    fn value_name(&self) -> &'static str {
        "PASSWORD"
    }

    fn allowed(&self) -> String {
        "a password of at most 512 bytes (empty: no password)".into()
    }
}

impl Kind<Hidden> for Password {
    fn read(&self, text: &str) -> Option<Hidden> {
        (text.len() <= 512).then(|| Hidden(text.to_owned()))
    }

    fn show(&self, _value: &Hidden) -> Option<Value> {
        None
    }

    fn secret<'v>(&self, value: &'v Hidden) -> Option<&'v Hidden> {
        Some(value).filter(|secret| !secret.0.is_empty())
    }
}

/// A [`ClientCertificates`].
pub(super) struct Certificates;

impl Describe for Certificates {
    fn value_name(&self) -> &'static str {
        "MODE"
    }

    fn allowed(&self) -> String {
        "no, optional or yes".into()
    }
}

impl Kind<ClientCertificates> for Certificates {
    fn read(&self, text: &str) -> Option<ClientCertificates> {
        match word(text).as_str() {
            "no" => Some(ClientCertificates::No),
            "optional" => Some(ClientCertificates::Optional),
            "yes" => Some(ClientCertificates::Yes),
            _ => None,
        }
    }

    fn show(&self, value: &ClientCertificates) -> Option<Value> {
        let name = match value {
            ClientCertificates::No => "no",
            ClientCertificates::Optional => "optional",
            ClientCertificates::Yes => "yes",
        };
        Some(Value::String(name.into()))
    }
}

/// The letters of [`EventClasses`].
pub(super) struct Events;

impl Describe for Events {
    fn value_name(&self) -> &'static str {
        "LETTERS"
    }

    fn allowed(&self) -> String {
        format!("letters of {}, or empty", EventClasses::ALLOWED)
    }
}

impl Kind<EventClasses> for Events {
    fn read(&self, text: &str) -> Option<EventClasses> {
        EventClasses::parse(text.as_bytes())
    }

    fn show(&self, value: &EventClasses) -> Option<Value> {
        Some(Value::String(value.to_string()))
    }
}

/// The log levels of redis.conf, and their counterparts.
const REDIS_LEVELS: [(&str, &str); 4] =
    [("nothing", "off"), ("warning", "warn"), ("notice", "info"), ("verbose", "debug")];

/// A level, or a filter of `tracing`.
pub(super) struct Filter;

impl Describe for Filter {
    fn value_name(&self) -> &'static str {
        "FILTER"
    }

    fn allowed(&self) -> String {
        "error, warn, info, debug, trace or off, or a filter such as info,caskade_cluster::net=debug".into()
    }
}

impl Kind<String> for Filter {
    fn read(&self, text: &str) -> Option<String> {
        // `tracing` takes a single unknown word as the name of a module, and would silence all other modules.
        let level = translated(text, &REDIS_LEVELS);
        let known = ["error", "warn", "info", "debug", "trace", "off"].contains(&level.as_str());
        let filter = text.contains(['=', ':']) && tracing_subscriber::EnvFilter::try_new(text).is_ok();
        known.then_some(level).or_else(|| filter.then(|| text.trim().to_owned()))
    }

    fn show(&self, value: &String) -> Option<Value> {
        Some(Value::String(value.clone()))
    }
}

/// Numbers of databases.
pub(super) struct DatabaseNumbers;

impl Describe for DatabaseNumbers {
    fn value_name(&self) -> &'static str {
        "DATABASE"
    }

    fn allowed(&self) -> String {
        format!("numbers from 0 to {}, several separated by commas", DATABASES_MAX - 1)
    }

    fn shape(&self) -> Shape {
        Shape::List
    }
}

impl Kind<Vec<u16>> for DatabaseNumbers {
    fn read(&self, text: &str) -> Option<Vec<u16>> {
        let numbers = text.split(',').map(str::trim).filter(|number| !number.is_empty());
        numbers.map(|number| number.parse().ok().filter(|number| *number < DATABASES_MAX)).collect()
    }

    fn show(&self, value: &Vec<u16>) -> Option<Value> {
        Some(Value::Array(value.iter().map(|number| Value::Integer((*number).into())).collect()))
    }

    fn read_all(&self, texts: &[String]) -> Option<Vec<u16>> {
        self.read(&texts.join(","))
    }
}

/// Returns a keyword in the spelling that the settings compare.
pub(super) fn word(text: &str) -> String {
    text.trim().to_ascii_lowercase()
}

/// Returns a keyword like [`word`], or its counterpart if it is one of these words of redis.conf.
fn translated(text: &str, of_redis: &[(&str, &str)]) -> String {
    let word = word(text);
    of_redis.iter().find(|(theirs, _)| *theirs == word).map_or(word, |(_, ours)| (*ours).to_owned())
}

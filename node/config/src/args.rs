//! The flags of `caskd`, made from the table of settings.

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::LazyLock;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::kind::Shape;
use super::table::{SETTINGS, Setting, Settings};

/// Flags as they were given, not yet checked. Flatten it into a `clap` parser.
///
/// Values stay text, so that [`super::load`] reports the problems of all sources together.
#[derive(Clone, Debug, Default)]
pub struct ServerArgs {
    /// The settings file (`--config`).
    pub config: Option<PathBuf>,
    texts: HashMap<&'static str, Vec<String>>,
}

impl ServerArgs {
    /// Joins each switch of a command line with a `true` or `false` behind it. Any other word there is a
    /// subcommand, so `clap` takes the value of a switch only after `=`.
    pub fn join_switches(line: Vec<OsString>) -> Vec<OsString> {
        let is_switch = |word: &OsString| {
            let name = word.to_str().and_then(|word| word.strip_prefix("--"));
            let mut flags = SETTINGS.iter().zip(NAMES.iter());
            flags.any(|(setting, known)| name == Some(known) && matches!(setting.shape(), Shape::Switch))
        };
        let mut joined: Vec<OsString> = Vec::new();
        for word in line {
            match joined.last_mut() {
                Some(last) if (word == "true" || word == "false") && is_switch(last) => {
                    last.push("=");
                    last.push(word);
                }
                _ => joined.push(word),
            }
        }
        joined
    }

    /// Returns the texts given for a setting; `None` if its flag was not given.
    pub(super) fn texts(&self, key: &str) -> Option<&[String]> {
        self.texts.get(key).map(Vec::as_slice)
    }
}

/// Names of the flags without dashes, in the order of the table. Static, because `clap` borrows them.
static NAMES: LazyLock<Vec<String>> =
    LazyLock::new(|| SETTINGS.iter().map(|setting| setting.key.replace('_', "-")).collect());

/// Heading of the settings that most users need. They stand first, and `-h` shows only them.
const COMMON: &str = "Common settings";

/// The settings under a heading of the help.
enum Rows {
    /// The settings with these keys.
    Named(&'static [&'static str]),
    /// The rows of the table from this key to that of the next topic, except the named ones.
    From(&'static str),
}

/// Headings of the help, in their order.
const HEADINGS: [(&str, Rows); 11] = [
    (
        COMMON,
        Rows::Named(&[
            "data_dir",
            "listen",
            "peer_listen",
            "http_listen",
            "bootstrap",
            "cluster_secret_file",
            "sync",
            "replicas",
            "requirepass",
            "history_keep_s",
            "redirect",
            "together",
            "log_file",
        ]),
    ),
    ("Node and addresses", Rows::From("data_dir")),
    ("Security", Rows::From("insecure")),
    ("Failover and membership", Rows::From("lease_ms")),
    ("Background work", Rows::From("background_bytes_per_s")),
    ("Storage", Rows::From("disk_low")),
    ("Clients", Rows::From("max_clients")),
    ("Process and log", Rows::From("worker_threads")),
    ("Clusters of two nodes", Rows::Named(&["serve_alone", "pair_takeover", "pair_stale_reads"])),
    (
        "Rarely needed",
        Rows::Named(&[
            "migration_bytes_per_s",
            "scrub_bytes_per_s",
            "merge_bytes_per_s",
            "merge_trigger_bytes",
            "merge_small_file",
            "max_open_files",
            "map_files",
            "page_bytes",
            "listen_backlog",
            "max_pipeline",
            "debug_commands",
        ]),
    ),
    (
        "Weaker guarantees",
        Rows::Named(&["atomic_keys", "ordered_pipelines", "repeat_writes", "return_elements"]),
    ),
];

/// Returns the place in [`HEADINGS`] of each setting's heading, in the order of the table.
fn heading_places() -> impl Iterator<Item = usize> {
    fn place(fits: impl Fn(&Rows) -> bool) -> Option<usize> {
        HEADINGS.iter().position(|(_, rows)| fits(rows))
    }
    SETTINGS.iter().scan(0, |topic: &mut usize, Setting { key, .. }| {
        *topic = place(|rows| matches!(rows, Rows::From(first) if first == key)).unwrap_or(*topic);
        Some(place(|rows| matches!(rows, Rows::Named(keys) if keys.contains(key))).unwrap_or(*topic))
    })
}

fn flag(setting: &'static Setting, name: &'static str, default: Option<toml::Value>) -> Arg {
    let default = default.map_or_else(|| "not set".to_owned(), |value| value.to_string());
    let changes = match setting.is_changeable() {
        true => format!(" [{}]", setting.how_to_change()),
        false => String::new(),
    };
    let long_help = format!(
        "{}\n\n[default: {default}] [allowed: {}] [variable: {}]{changes}",
        setting.help(),
        setting.allowed(),
        setting.variable()
    );
    let mut help = setting.help().split(". ").next().unwrap_or_default().trim_end_matches('.').to_owned();
    if setting.value_name() == "MODE" {
        help.push_str(&format!(" [{}]", setting.allowed()));
    }
    let arg = Arg::new(setting.key)
        .long(name)
        .value_name(setting.value_name())
        .help(help)
        .long_help(long_help)
        .global(true);
    match setting.shape() {
        Shape::One => arg.action(ArgAction::Set),
        Shape::List => arg.action(ArgAction::Append),
        Shape::Switch => {
            arg.action(ArgAction::Set).num_args(0..=1).require_equals(true).default_missing_value("true")
        }
    }
}

impl clap::Args for ServerArgs {
    fn augment_args(command: Command) -> Command {
        let config = Arg::new("config")
            .long("config")
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .help("Settings file (TOML) [variable: CASKADE_CONFIG]")
            .global(true);
        let defaults = Settings::default().shown();
        let flags = SETTINGS
            .iter()
            .zip(NAMES.iter())
            .zip(defaults)
            .map(|((setting, name), default)| flag(setting, name, default));
        let mut flags: Vec<(usize, Arg)> = heading_places().zip(flags).collect();
        flags.sort_by_key(|(place, _)| *place);
        command.arg(config).args(flags.into_iter().map(|(place, flag)| {
            let heading: &str = HEADINGS[place].0;
            flag.help_heading(heading).hide_short_help(heading != COMMON)
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for ServerArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut args = Self::default();
        args.update_from_arg_matches(matches)?;
        Ok(args)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        if let Some(path) = matches.get_one::<PathBuf>("config") {
            self.config = Some(path.clone());
        }
        for setting in SETTINGS {
            if let Some(texts) = matches.get_many::<String>(setting.key) {
                self.texts.insert(setting.key, texts.cloned().collect());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Args as _;

    use super::*;

    #[test]
    fn each_password_is_hidden_from_the_list_of_processes() {
        for setting in SETTINGS.iter().filter(|setting| setting.is_secret()) {
            assert!(caskade_api::arguments::PASSWORD_FLAGS.contains(&&*setting.flag()), "{}", setting.key);
        }
    }

    #[test]
    fn help_has_each_setting_under_a_heading() {
        let command = ServerArgs::augment_args(Command::default());
        let mut headings = Vec::from_iter(command.get_arguments().skip(1).map(Arg::get_help_heading));
        headings.dedup();
        assert_eq!(headings, HEADINGS.map(|(heading, _)| Some(heading)));
    }

    #[test]
    fn headings_name_only_settings() {
        for (_, rows) in &HEADINGS {
            let keys = match rows {
                Rows::Named(keys) => *keys,
                Rows::From(first) => std::slice::from_ref(first),
            };
            assert!(keys.iter().all(|key| Setting::named(key).is_some()), "{keys:?}");
        }
    }

    #[test]
    fn rare_settings_stand_last_and_only_in_the_long_help() {
        let mut command = ServerArgs::augment_args(Command::default());
        let (short, long) = (command.render_help().to_string(), command.render_long_help().to_string());
        let flags = ["--redirect", "--log-level", "--pair-takeover", "--map-files", "--atomic-keys"];
        assert!(flags.map(|flag| long.find(flag).unwrap()).is_sorted(), "{long}");
        assert_eq!(flags.map(|flag| short.contains(flag)), [true, false, false, false, false]);
    }
}

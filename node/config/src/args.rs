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

/// Headings of the help, each with the first setting of its rows in the table.
const HEADINGS: [(&str, &str); 8] = [
    ("data_dir", "Node and addresses"),
    ("sync", "Durability"),
    ("insecure", "Security"),
    ("lease_ms", "Failover and membership"),
    ("background_bytes_per_s", "Background work"),
    ("disk_low", "Storage"),
    ("max_clients", "Clients"),
    ("debug_commands", "Process and log"),
];

/// The settings that `-h` shows.
const USUAL: [&str; 11] = [
    "data_dir",
    "listen",
    "peer_listen",
    "http_listen",
    "bootstrap",
    "cluster_secret_file",
    "replicas",
    "requirepass",
    "redirect",
    "together",
    "log_file",
];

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
        .hide_short_help(!USUAL.contains(&setting.key))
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
        let mut heading = None;
        command.arg(config).args(flags.map(|flag| {
            heading = HEADINGS.iter().find(|(first, _)| flag.get_id() == first).map(|it| it.1).or(heading);
            flag.help_heading(heading)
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
        assert_eq!(headings, HEADINGS.map(|(_, heading)| Some(heading)));
    }
}

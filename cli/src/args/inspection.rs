//! Arguments of the commands that look into nodes: `config`, `call`, `events`, `debug`.

use std::ffi::OsString;
use std::path::PathBuf;

use caskade_transfer::examples;
use clap::{Args as ClapArgs, Subcommand, ValueEnum};

use super::moment::{Moment, parse_since};

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print settings of a node, with the source of each value.
    #[command(after_help = examples!("config get 'max*'", "--addr db1:7900 config get '*' --json"))]
    Get {
        /// Names to print: *, ? and [a-z] match as in CONFIG GET.
        #[arg(default_value = "*")]
        pattern: String,
    },
    /// Change a setting of running nodes.
    ///
    /// Without --all or --save, the value holds on one node until that node stops. `caskd --help` marks the
    /// settings that can change.
    #[command(after_help = examples!("config set log_level debug", "config set merge_window never --all"))]
    Set {
        /// Name of the setting, as `config get` prints it.
        name: String,
        /// The new value.
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Change it for the whole cluster: on all nodes, also those that are down or join later, and after
        /// restarts. A node whose own file, variables or flags name the setting keeps its own value.
        #[arg(long)]
        all: bool,
        /// Keep it on this node over restarts, in its data directory. It then wins over the node's file,
        /// variables and flags, and over --all.
        #[arg(long, conflicts_with = "all")]
        save: bool,
    },
    /// Take back the value that `config set --all` gave a setting. Nodes return to their own or the default.
    #[command(after_help = examples!("config reset maxclients", "config reset log_level --saved"))]
    Reset {
        /// Names of the settings.
        #[arg(required = true)]
        names: Vec<String>,
        /// Take back what `config set` gave this node instead, with or without --save.
        #[arg(long)]
        saved: bool,
    },
    /// Print the settings that are not the same on all nodes.
    #[command(after_help = examples!("config diff", "config diff 'disk*' --json"))]
    Diff {
        /// Names to compare.
        #[arg(default_value = "*")]
        pattern: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum DebugCommand {
    /// Write state, events, settings, statistics, logs and clients of all nodes into a file of JSON. It has
    /// no keys, values or passwords. `caskctl --from FILE status` and `casktop --from FILE` open it again.
    #[command(after_help = examples!("debug collect facts.json", "debug collect facts.json --redact"))]
    Collect {
        /// The file; it must not exist.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Replace addresses and names of users by numbers, and leave out the arguments of administrators'
        /// commands. Ids of nodes, zones and paths stay.
        #[arg(long)]
        redact: bool,
    },
}

#[derive(Debug, ClapArgs)]
pub(crate) struct CallArgs {
    /// Ask every node that is up. Exit code 1: a node returned an error.
    #[arg(long)]
    pub(crate) all: bool,
    /// Print the exact bytes of each text, and a line end. Without this, control characters are escaped.
    #[arg(long)]
    pub(crate) raw: bool,
    /// The command and its arguments.
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "WORD")]
    pub(crate) words: Vec<OsString>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct SlowlogArgs {
    /// Print those of all nodes that are up. Exit code 1: a node did not answer.
    #[arg(long)]
    pub(crate) all: bool,
    /// Print at most this number of commands.
    #[arg(
        long, short = 'n', default_value_t = 20,
        value_parser = clap::value_parser!(u32).range(1..=10_000)
    )]
    pub(crate) max: u32,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct EventsArgs {
    /// Continue to print events as they happen.
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// Print only the events that the asked node observed, not those of all nodes.
    #[arg(long)]
    pub(crate) here: bool,
    /// Print at most this number of events, the newest ones.
    #[arg(
        long, short = 'n', default_value_t = 100,
        value_parser = clap::value_parser!(u32).range(1..=10_000)
    )]
    pub(crate) max: u32,
    /// Print only events of the last TIME, such as 30 (seconds), 5m, 2h; or since
    /// '2026-01-31 23:59:00' (UTC) or '2026-01-31 23:59:00+09:00'.
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    pub(crate) since: Option<Moment>,
    /// Print only events of this kind: member, plan, migration, failover, coordinator and others.
    #[arg(long)]
    pub(crate) kind: Option<String>,
    /// Print only events that are at least so severe.
    #[arg(long, default_value = "info")]
    pub(crate) severity: Severity,
}

/// Severity of an event, the lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Severity {
    /// An expected change.
    Info,
    /// A condition to watch.
    Warning,
    /// A fault.
    Error,
}

//! The command line of `caskctl`: the list of its commands. Each module has the arguments of one family.

mod bench;
mod cluster;
mod database;
mod health;
mod inspection;
mod keys;
mod local;
mod node;
mod plan;
mod redis_names;
mod spelling;

use std::ffi::OsString;
use std::path::PathBuf;

use caskade_api::manual::Shell;
use caskade_client::redis_flags::with_redis_flags;
use caskade_client::target::{CONNECTION, TargetArgs, exit_with};
pub(crate) use caskade_transfer::args::*;
use caskade_transfer::examples;
use clap::{CommandFactory as _, Parser, Subcommand};

pub(crate) use self::bench::{BenchArgs, Distribution, Load};
pub(crate) use self::cluster::{ClusterCommand, OrderArgs, PartitionCommand, WholeCommand};
pub(crate) use self::database::{DatabaseCommand, PlacementArgs};
pub(crate) use self::health::{Awaited, DoctorArgs, UpgradeCommand, WaitCommand};
pub(crate) use self::inspection::{CallArgs, ConfigCommand, DebugCommand, EventsArgs, Severity, SlowlogArgs};
pub(crate) use self::keys::{KeyCommand, KeysCommand, OutlierArgs, ScanArgs, SetArgs};
pub(crate) use self::local::{CertCommand, PlaygroundArgs};
pub(crate) use self::node::{LogsArgs, NodeCommand, WorkArgs};
pub(crate) use self::plan::{PlanArgs, PlanCommand};
pub(crate) use self::spelling::{SHARED_NAMES, ShellArgs};
use self::values::{WatchOption, parse_ttl};
use crate::output::note;

/// Command line client of a Caskade cluster.
///
/// A Redis command that is not listed here, such as hset KEY FIELD VALUE, is sent to a node.
///
/// Exit codes: 0 done, 1 the answer is no (absent key, condition not met, damaged store), 2 failed.
#[derive(Debug, Parser)]
#[command(name = "caskctl", version)]
#[command(after_help = examples!("--addr db1:7900,db2:7900 status", "--profile prod set greeting hello"))]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Ask a file of `debug collect` instead of a running cluster.
    #[arg(long = "from", global = true, value_name = "FILE", conflicts_with_all = ["addr", "profile"])]
    #[arg(help_heading = CONNECTION, hide_short_help = true)]
    pub(crate) collected: Option<PathBuf>,
    /// Print JSON; commands about the cluster print the node's answer unchanged.
    #[arg(long, global = true, display_order = 900)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Width of the list of commands, which `clap` does not wrap.
const HELP_COLUMNS: usize = 80;

/// The commands by their purpose, in the order of the help.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Look", &["health", "status", "nodes", "ring", "tasks", "events", "top"]),
    (
        "Find trouble",
        &["doctor", "logs", "slowlog", "hotkeys", "bigkeys", "verify", "call", "debug", "bench"],
    ),
    ("Operate", &["plan", "node", "wait", "config", "database", "upgrade", "cluster", "partition"]),
    (
        "Keys",
        &[
            "get", "set", "del", "exists", "incr", "ttl", "expire", "mget", "mset", "scan", "key", "restore",
            "watch", "ping", "shell",
        ],
    ),
    ("Copy data", &["backup", "export", "import"]),
    ("Set up", &["playground", "cert", "hash-password", "completions", "man", "help"]),
    ("Files of one node", &["snapshot", "store"]),
];

/// The commands that most users need.
const COMMON: [&str; 19] = [
    "health",
    "status",
    "nodes",
    "events",
    "top",
    "doctor",
    "plan",
    "wait",
    "config",
    "get",
    "set",
    "del",
    "scan",
    "restore",
    "shell",
    "backup",
    "export",
    "import",
    "playground",
];

/// Parses the command line; ends the program after a help text or an error.
pub(crate) fn parse(version: &'static str) -> Args {
    let line = caskade_api::arguments::take();
    let program = with_groups(Args::command().long_version(version));
    let args = spelling::parse(&program, &line).map_err(|error| with_redis_flags(error, &program, &line));
    let args = args.unwrap_or_else(|error| exit_with(error));
    if let Some(flag) = ignored_flag(&args.command, &line) {
        note(&format!("{flag} is ignored: the playground starts its own nodes; --ip sets their address"));
    }
    args
}

/// Returns the flag by which the command line names a cluster for the playground, which asks none.
fn ignored_flag(command: &Command, line: &[OsString]) -> Option<&'static str> {
    let is_given =
        |flag: &&str| line.iter().any(|word| word.to_string_lossy().split('=').next() == Some(flag));
    let is_playground = matches!(command, Command::Local(LocalCommand::Playground(_)));
    ["--addr", "--profile"].into_iter().find(is_given).filter(|_| is_playground)
}

/// Lists the commands in the help by their groups: the common ones for `-h`, and all for `--help`.
fn with_groups(mut program: clap::Command) -> clap::Command {
    program.build();
    let common: String = list_commands(&program, |name| COMMON.contains(&name));
    let all: String = list_commands(&program, |_| true);
    program
        .before_help(format!("{common}\n\n`caskctl --help` lists all commands and flags."))
        .before_long_help(all)
        .help_template(
            "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}Options:\n{options}{after-help}",
        )
}

/// Formats the groups that have a listed command, with an empty line between them.
fn list_commands(program: &clap::Command, is_listed: fn(&str) -> bool) -> String {
    let mut groups: Vec<String> = Vec::new();
    for (group, names) in GROUPS {
        let entries: Vec<String> = names
            .iter()
            .filter(|name| is_listed(name))
            .filter_map(|name| program.find_subcommand(name).map(entry))
            .collect();
        if !entries.is_empty() {
            groups.push(format!("{group}:\n{}", entries.join("\n")));
        }
    }
    groups.join("\n\n")
}

/// Formats the name of a command and its summary, within [`HELP_COLUMNS`].
fn entry(command: &clap::Command) -> String {
    let about: String = command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut full_lines: String = String::new();
    let mut line: String = format!("  {:<13}", command.get_name());
    for word in about.split(' ') {
        if line.len() + 1 + word.len() > HELP_COLUMNS {
            full_lines.push_str(&format!("{line}\n"));
            line = " ".repeat(15);
        }
        line.push_str(&format!(" {word}"));
    }
    full_lines + &line
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Asking(AskingCommand),
    #[command(flatten)]
    Local(LocalCommand),
}

/// Commands that ask nodes.
#[derive(Debug, Subcommand)]
pub(crate) enum AskingCommand {
    #[command(flatten)]
    Keys(KeysCommand),
    /// Print the condition of the cluster in one sentence.
    ///
    /// The remedy follows; into a pipe, on standard error.
    ///
    /// Exit codes: 0 healthy, 1 degraded (every key is served, but an operator should look), 3 unavailable
    /// (some requests fail), 69 the node does not answer.
    #[command(after_help = examples!("health", "health --watch=5"))]
    Health(WatchOption),
    /// Ask all nodes, and print each cause of trouble with its likely remedy.
    ///
    /// docs/checks.md explains each check.
    ///
    /// Exit codes: 0 nothing found, or only advice; 1 warnings; 3 errors.
    #[command(after_help = examples!("doctor --all-remedies", "doctor --local"))]
    Doctor(DoctorArgs),
    /// Prepare an upgrade to the version of this program.
    #[command(after_help = examples!("upgrade check", "--addr db1:7900 upgrade check --json"))]
    Upgrade {
        #[command(subcommand)]
        command: UpgradeCommand,
    },
    /// Wait for a condition of the cluster; print each change until then.
    ///
    /// Exit codes: 0 the condition holds, 1 it does not.
    #[command(after_help = examples!("wait healthy", "wait node db2 up --timeout 2m"))]
    Wait {
        #[command(subcommand)]
        command: WaitCommand,
        /// Time limit, such as 30 (seconds), 5m, 2h. Without it: 10m, and the wait ends early if only an
        /// operator can end it.
        #[arg(long = "timeout", global = true, value_name = "TIME", value_parser = parse_ttl)]
        timeout_ms: Option<u64>,
    },
    #[command(flatten)]
    Cluster(ClusterCommand),
    /// Operate on one node.
    #[command(after_help = examples!("node drain db2", "node merge db2 --now"))]
    Node {
        #[command(subcommand)]
        command: NodeCommand,
    },
    /// Print the newest log lines of a node, which it keeps in memory.
    #[command(after_help = examples!("logs db2", "logs db2 -n 1000"))]
    Logs(LogsArgs),
    /// Preview a change of the nodes that hold the data; --commit executes it.
    #[command(after_help = examples!("plan leave db2", "plan leave db2 --commit"))]
    Plan(PlanArgs),
    /// Accept the data loss of partitions whose last complete copy is lost or damaged: prints the loss, and
    /// executes with --confirm.
    #[command(after_help = examples!(
        "partition give-up all",
        "partition give-up 17 --confirm 'lose partition 17'"
    ))]
    Partition {
        #[command(subcommand)]
        command: PartitionCommand,
    },
    /// Find a key, or look at its former values.
    #[command(after_help = examples!("key where greeting", "key where greeting --json"))]
    Key {
        #[command(subcommand)]
        command: KeyCommand,
    },
    /// Print the keys with the most operations in the last seconds, by a sample that all nodes keep.
    #[command(after_help = examples!("hotkeys -n 5 --json", "hotkeys --watch"))]
    Hotkeys {
        #[command(flatten)]
        args: OutlierArgs,
        #[command(flatten)]
        watch: WatchOption,
    },
    /// Print the keys of one database with the largest values. Examines every key: this takes a while.
    #[command(after_help = examples!("bigkeys", "bigkeys -n 100 --json"))]
    Bigkeys(OutlierArgs),
    /// Set keys back to an earlier time, also after deletions and FLUSHALL. Prints a plan; --yes executes it.
    #[command(after_help = examples!("restore --prefix cart: --at 10m", "restore --prefix '' --at 2h --yes"))]
    Restore(UndoArgs),
    /// Compare all copies of the data.
    ///
    /// Exit codes: 0 all are equal, 1 some differ, or could not be compared because a node is down or a copy
    /// is syncing.
    #[command(after_help = examples!("verify", "--addr db1:7900 verify --json"))]
    Verify,
    /// Read and change the settings of running nodes.
    #[command(after_help = examples!("config get 'max*'", "config diff"))]
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// List the numbered databases, limit the size of one, or keep it on one primary.
    #[command(after_help = examples!("database list", "database limit 1 20G --policy allkeys-lru"))]
    Database {
        #[command(subcommand)]
        command: DatabaseCommand,
    },
    /// Send any command to a node, or to all nodes, and print the replies.
    #[command(after_help = examples!("call CLIENT LIST", "call --all SLOWLOG GET 5"))]
    Call(CallArgs),
    /// Print slow commands, the newest first. `caskctl config set slowlog-log-slower-than` sets the limit.
    #[command(after_help = examples!("slowlog --all", "slowlog --all -n 100 --json"))]
    Slowlog(SlowlogArgs),
    /// Print all keys, one per line, in the order the nodes return them.
    #[command(after_help = examples!("scan --match 'user:*'", "scan --limit 100 --json"))]
    Scan(ScanArgs),
    /// Print the events of the cluster, oldest first.
    #[command(after_help = examples!("events --since 2h --severity warning", "events --follow --json"))]
    Events(EventsArgs),
    /// Make a snapshot of a running node's store with hard links: the records this node holds at this
    /// instant.
    #[command(after_help = examples!("snapshot ../snapshots/monday", "--addr db1:7900 snapshot /backup/db1"))]
    Snapshot(SnapshotArgs),
    /// Measure throughput and latency, and check every value that is read.
    ///
    /// It overwrites keys named bench:SEED:NUMBER, and leaves them in the database; --clean deletes them.
    #[command(after_help = examples!(
        "bench -t RW -s 1K -n 100000 -c 50 -P 16",
        "bench -t SW -n 10000 --json"
    ))]
    Bench(BenchArgs),
    /// Print the changes of keys as they happen, a line of JSON each.
    #[command(after_help = examples!("watch --prefix order:", "watch --all --state orders.state"))]
    Watch(WatchArgs),
    /// Collect what helps to explain an incident.
    #[command(after_help = examples!("debug collect facts.json", "--addr db1:7900 debug collect f.json"))]
    Debug {
        #[command(subcommand)]
        command: DebugCommand,
    },
    /// Open the dashboard.
    #[command(after_help = examples!("top", "--addr db1:7900 top"))]
    Top,
}

/// Commands that connect to no running node, or only for a part of their work.
#[derive(Debug, Subcommand)]
pub(crate) enum LocalCommand {
    /// Back up a running cluster into a directory, and restore backups.
    #[command(after_help = examples!("backup create /backup/shop", "backup restore /backup/shop"))]
    Backup {
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Write all keys into a file for other programs: JSON lines, CSV, Redis commands, or a Redis file (RDB).
    /// With --follow, keep a Redis server or a second cluster equal to this one.
    #[command(after_help = examples!(
        "export --format rdb --output dump.rdb",
        "export --follow /var/lib/standby --to redis://standby1:7900"
    ))]
    Export(ExportArgs),
    /// Write the keys of a Redis server or cluster, of a memcached server, or of a file into the cluster.
    #[command(after_help = examples!(
        "import redis://old-redis:6379 --follow /var/tmp/move",
        "import dump.rdb --verify"
    ))]
    Import(ImportArgs),
    /// Inspect, dump or restore a store that no process has open, or a snapshot. Connects to no node.
    #[command(after_help = examples!(
        "store inspect /var/lib/caskade --verify",
        "store restore /backup/db1 /var/lib/restored"
    ))]
    Store {
        #[command(subcommand)]
        command: StoreCommand,
    },
    /// Create a CA and certificates for nodes and clients, for first steps with TLS. Connects to no node.
    #[command(after_help = examples!("cert ca --dir certs", "cert node --dir certs --name db1.example"))]
    Cert {
        #[command(subcommand)]
        command: CertCommand,
    },
    /// Print the Argon2 hash of a password as a rule for ACL SETUSER and ACL files. Reads the password from
    /// --askpass or CASKADE_PASSWORD. Connects to no node.
    #[command(after_help = examples!("hash-password --askpass", "hash-password --askpass --json"))]
    HashPassword,
    /// Start a local cluster of caskd processes. Leaving the dashboard or Ctrl-C stops it.
    #[command(after_help = examples!("playground", "playground --nodes 5 --keep ./play --no-dashboard"))]
    Playground(PlaygroundArgs),
    /// Type commands at a prompt with history and completion, or read them from a pipe.
    ///
    /// Takes the commands of a node, quoted as in redis-cli, and those of caskctl. Where both have a name,
    /// such as get, config or wait, the node's command runs; `caskctl wait healthy` runs the other.
    ///
    /// Exit codes with a pipe: 0 all done, 1 WATCH ended a transaction or a command of caskctl answered no,
    /// 2 a command failed.
    #[command(after_help = examples!("shell", "--addr db1:7900,db2:7900 shell --no-raw"))]
    Shell(ShellArgs),
    /// Print the completions for a shell.
    #[command(after_help = examples!("completions bash", "completions zsh"))]
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Write the manual pages into a directory.
    #[command(after_help = examples!("man ./man1", "man /usr/local/share/man/man1"))]
    Man {
        /// The directory; it must exist.
        directory: PathBuf,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn playground_reports_the_flags_of_another_cluster() {
        for (line, flag) in [
            ("caskctl playground --addr db1:1", Some("--addr")),
            ("caskctl --profile=prod playground", Some("--profile")),
            ("caskctl playground", None),
            ("caskctl status --addr db1:1", None),
        ] {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(ignored_flag(&Args::parse_from(&words).command, &words), flag, "{line}");
        }
    }

    /// Checks the help of a command and of its subcommands.
    fn check_examples(command: &clap::Command) {
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let examples: Vec<&str> = help.lines().filter_map(|line| line.strip_prefix("  ")).collect();
        assert!(examples.len() >= 2, "the help of {} has less than two examples", command.get_name());
        for example in examples {
            // Quoted parts are the odd ones.
            let words = example.split('\'').enumerate().flat_map(|(at, part)| match at % 2 {
                0 => part.split_whitespace().collect(),
                _ => vec![part],
            });
            assert!(Args::try_parse_from(words).is_ok(), "not a command: {example}");
        }
        command.get_subcommands().for_each(check_examples);
    }

    #[test]
    fn every_command_is_in_one_group_of_the_help() {
        let mut program = Args::command();
        program.build();
        let mut commands: Vec<&str> = program.get_subcommands().map(clap::Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
        let help = with_groups(Args::command()).render_help().to_string();
        let plan = help.lines().skip_while(|line| *line != "Operate:").nth(1);
        assert!(plan.is_some_and(|line| line.trim_start().starts_with("plan ")), "{help}");
    }

    #[test]
    fn short_help_lists_the_common_commands_and_long_help_lists_all() {
        let mut program = with_groups(Args::command());
        let (short, long) = (program.render_help().to_string(), program.render_long_help().to_string());
        let lists = |help: &str, name: &str| help.contains(&format!("\n  {name} "));
        assert!(COMMON.iter().all(|name| lists(&short, name)), "{short}");
        for name in program.get_subcommands().map(clap::Command::get_name) {
            assert!(lists(&long, name) && lists(&short, name) == COMMON.contains(&name), "{name}");
        }
        assert!(short.contains("`caskctl --help`") && !short.contains("Files of one node"), "{short}");
    }

    /// Checks that the flags of the connection end the help of each subcommand, under their heading.
    fn check_order_of_flags(command: &mut clap::Command) {
        for command in command.get_subcommands_mut().filter(|command| command.get_name() != "help") {
            let help = command.render_help().to_string();
            let (own, rest) = help.split_once("\nConnection:\n").unwrap_or_else(|| panic!("{help}"));
            let flags = |text: &str| -> Vec<String> {
                let first_words = text.lines().filter_map(|line| line.split_whitespace().next());
                first_words.filter(|word| word.starts_with("--")).map(str::to_owned).collect()
            };
            assert_eq!(flags(rest).join(" "), "--addr --profile --user --askpass --tls --db", "{help}");
            let long = command.render_long_help().to_string();
            let (_, rest) = long.split_once("\nConnection:\n").unwrap_or_else(|| panic!("{long}"));
            let all = "--addr --profile --user --pass --askpass --tls --cacert --cert --key --db --from";
            let heads = rest.lines().filter(|line| line.len() - line.trim_start().len() < 10);
            assert_eq!(flags(&Vec::from_iter(heads).join("\n")).join(" "), all, "{long}");
            assert_eq!(flags(own).last().map(String::as_str), Some("--json"), "{help}");
            check_order_of_flags(command);
        }
    }

    #[test]
    fn help_of_a_command_has_its_own_flags_first() {
        check_order_of_flags(&mut with_groups(Args::command()));
    }

    #[test]
    fn help_of_every_command_has_two_examples_that_parse() {
        check_examples(&Args::command());
    }
}

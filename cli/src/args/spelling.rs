//! Command lines in the spelling of Redis: `caskctl GET k`, `caskctl SET k v EX 10`, `caskctl hset h a 1`.
//!
//! The names of caskctl's commands are case-insensitive. Any other command is sent to the node if Redis has
//! it, or if its name has a capital letter. Other words stay errors, so that a typo gets its suggestion.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use caskade_api::{advice, escape};
use caskade_client::target::TargetArgs;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args as ClapArgs, FromArgMatches as _, Parser};

use super::{Args, Command, LocalCommand, redis_names};

/// The commands of caskctl whose names are also those of commands of a node.
pub(crate) const SHARED_NAMES: [&str; 18] = [
    "cluster", "config", "debug", "del", "exists", "expire", "get", "incr", "mget", "mset", "ping",
    "restore", "scan", "set", "slowlog", "ttl", "wait", "watch",
];

/// Arguments of `shell`.
#[derive(Debug, Default, ClapArgs)]
pub(crate) struct ShellArgs {
    /// Print replies as their exact bytes, without types and quotes.
    #[arg(long, conflicts_with = "no_raw")]
    pub(crate) raw: bool,
    /// Print replies with types and quotes, as on a terminal, also into a pipe.
    #[arg(long)]
    pub(crate) no_raw: bool,
    /// Take the lines of a pipe as typed by a person: the playground's prompt.
    #[arg(long, hide = true)]
    pub(crate) relayed: bool,
    /// The only command to send; empty: commands are read from standard input.
    #[arg(skip)]
    pub(crate) only: Vec<OsString>,
}

/// A command of the node, between flags of the connection.
#[derive(Parser)]
#[command(name = "caskctl", disable_help_flag = true)]
struct ForNode {
    #[command(flatten)]
    target: TargetArgs,
    #[arg(long)]
    json: bool,
    #[arg(required = true, allow_negative_numbers = true)]
    words: Vec<OsString>,
}

impl ForNode {
    /// Parses a line in which words such as `-inf` are arguments, and no groups of short flags.
    fn of(line: &[OsString]) -> Result<Self, clap::Error> {
        // No argument of a process contains this byte.
        const MASK: u8 = 0;
        let masked = |word: &OsString| match word.as_encoded_bytes() {
            bytes @ [b'-', second, _, ..] if !b"-n".contains(second) => {
                OsString::from_vec([&[MASK], bytes].concat())
            }
            _ => word.clone(),
        };
        let mut parsed = Self::try_parse_from(line.iter().map(masked))?;
        for word in &mut parsed.words {
            if let [MASK, bytes @ ..] = word.as_encoded_bytes() {
                *word = OsString::from_vec(bytes.to_vec());
            }
        }
        Ok(parsed)
    }
}

/// Parses a command line.
pub(super) fn parse(program: &clap::Command, line: &[OsString]) -> Result<Args, clap::Error> {
    let mut error = match parse_in_any_case(program, line.to_vec()) {
        Err(error) if error.use_stderr() => error,
        parsed => return parsed,
    };
    let ForNode { target, json, words } = match ForNode::of(line) {
        Ok(parsed) => parsed,
        Err(of_flags) => return Err(if is_for_node(program, line, &error) { of_flags } else { error }),
    };
    let name = words.first().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
    let lower = name.to_ascii_lowercase();
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let is_own = program.find_subcommand(&lower).is_some();
    if let Some(tip) = other_way(program, &lower, words.get(1..).unwrap_or_default()) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        return Err(error);
    }
    if !is_name || name.starts_with('-') || (is_own && !SHARED_NAMES.contains(&lower.as_str())) {
        return Err(error);
    }
    if name != lower || (!is_own && redis_names::is_command(&name)) {
        let shell = ShellArgs { only: words, ..ShellArgs::default() };
        return Ok(Args {
            target,
            collected: None,
            json,
            command: Command::Local(LocalCommand::Shell(shell)),
        });
    }
    if is_own && matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument) {
        let upper = name.to_ascii_uppercase();
        let tip = format!("to send the words to a node as in Redis, use capitals: 'caskctl {upper} ...'");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    Err(error)
}

/// Returns whether an error rejects a Redis command that stands in the place of a command of caskctl.
fn is_for_node(program: &clap::Command, line: &[OsString], error: &clap::Error) -> bool {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return false };
    let mut before = line.iter().skip(1).take_while(|other| *other != word.as_str());
    redis_names::is_command(word) && !before.any(|other| program.find_subcommand(other).is_some())
}

/// Returns the tip for a word that names a task which another command does.
fn other_way(program: &clap::Command, name: &str, arguments: &[OsString]) -> Option<String> {
    let shown =
        |word: &OsString| advice::quoted(&escape::line(&escape::without_logins(&word.to_string_lossy())));
    match (name, arguments) {
        ("join", _) => {
            let peer = arguments.first().map_or_else(|| "HOST:PEER_PORT".to_owned(), shown);
            Some(format!(
                "a node joins when it starts with the peer address of a member, which `caskctl status` \
                 shows: `caskd --bootstrap {peer}`"
            ))
        }
        // The RESTORE of Redis has three arguments or more.
        ("restore", [place]) => {
            Some(format!("to restore a backup, run `caskctl backup restore {}`", shown(place)))
        }
        ("node", [verb, rest @ ..])
            if ["leave", "remove", "replace"].iter().any(|of_plan| verb == of_plan) =>
        {
            other_way(program, &verb.to_string_lossy(), rest)
        }
        _ if redis_names::is_command(name) || program.find_subcommand(name).is_some() => None,
        _ => {
            let has_it = |family: &&str| {
                program.find_subcommand(family).is_some_and(|it| it.find_subcommand(name).is_some())
            };
            let family = ["plan", "node", "cluster"].into_iter().find(has_it)?;
            let words: String = arguments.iter().flat_map(|word| [" ".to_owned(), shown(word)]).collect();
            Some(format!("run `caskctl {family} {name}{words}`"))
        }
    }
}

/// Parses a command line, with those words in lower case that stand in the place of a command.
fn parse_in_any_case(program: &clap::Command, mut line: Vec<OsString>) -> Result<Args, clap::Error> {
    let parse = |line: &[OsString]| Args::from_arg_matches(&program.clone().try_get_matches_from(line)?);
    let unknown = |parsed: &Result<Args, clap::Error>| match parsed
        .as_ref()
        .err()?
        .get(ContextKind::InvalidSubcommand)?
    {
        ContextValue::String(word) => Some(word.clone()),
        _ => None,
    };
    loop {
        let parsed = parse(&line);
        let Some(word) = unknown(&parsed).filter(|word| *word != word.to_ascii_lowercase()) else {
            return parsed;
        };
        let lowered = |place: usize| {
            let mut line = line.clone();
            line[place].make_ascii_lowercase();
            line
        };
        // The value of a flag before the command may be the same word.
        let mut lines = (1..line.len()).filter(|place| line[*place] == *word).map(lowered);
        match lines.find(|line| unknown(&parse(line)).as_ref() != Some(&word)) {
            Some(lowered) => line = lowered,
            None => return parsed,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    fn parsed(line: &str) -> Result<Args, clap::Error> {
        let line: Vec<OsString> = format!("caskctl {line}").split(' ').map(OsString::from).collect();
        parse(&Args::command(), &line)
    }

    #[test]
    fn names_of_commands_count_in_any_case_and_arguments_keep_theirs() {
        for (typed, meant) in [
            ("GET GET", "get GET"),
            ("--profile GET GET K --json", "--profile GET get K --json"),
            ("Set K V --ex 5", "set K V --ex 5"),
            ("PLAN Status", "plan status"),
        ] {
            assert_eq!(format!("{:?}", parsed(typed).unwrap()), format!("{:?}", parsed(meant).unwrap()));
        }
    }

    #[test]
    fn other_commands_of_redis_go_to_the_node_without_the_flags_of_the_connection() {
        for (typed, sent) in [
            ("SET k v EX 10", "SET k v EX 10"),
            ("UNLINK k --addr db1:1", "UNLINK k"),
            ("--json GetRange k 0 -1", "GetRange k 0 -1"),
            ("CLUSTER INFO", "CLUSTER INFO"),
            ("hset h a 1", "hset h a 1"),
            ("-n 2 keys *", "keys *"),
            ("zrangebyscore z -inf +inf --json", "zrangebyscore z -inf +inf"),
            ("cask.status", "cask.status"),
            ("APPEND k -- --addr", "APPEND k --addr"),
        ] {
            let Command::Local(LocalCommand::Shell(shell)) = parsed(typed).unwrap().command else {
                panic!("{typed} does not go to the node");
            };
            assert_eq!(shell.only, sent.split(' ').collect::<Vec<_>>());
        }
    }

    #[test]
    fn mistakes_reach_no_node() {
        let error = |line: &str| parsed(line).unwrap_err().to_string();
        assert!(error("hset h a 1 --adr db1:1").contains("'--addr'"));
        assert!(error("plan move").contains("'remove'"));
        assert!(error("set k v EX 10").contains("'caskctl SET ...'"));
        assert!(error("statsu").contains("'status'") && !error("statsu").contains("capitals"));
        for line in ["PLAN nonsense", "UNLINK k --adr db1:1", "Redis://a:b@db1 status", "-xy k"] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }

    #[test]
    fn task_of_another_command_is_answered_with_that_command() {
        for (line, command) in [
            ("join 127.0.0.1:7901", "`caskd --bootstrap 127.0.0.1:7901`"),
            ("JOIN db1:7901", "`caskd --bootstrap db1:7901`"),
            ("restore /backup/shop", "`caskctl backup restore /backup/shop`"),
            ("replace db3 db5", "`caskctl plan replace db3 db5`"),
            ("node remove db3", "`caskctl plan remove db3`"),
            ("drain db2", "`caskctl node drain db2`"),
        ] {
            let error = parsed(line).unwrap_err();
            let text = error.to_string();
            assert!(
                text.contains(command) && !text.contains("capitals") && !text.contains("similar"),
                "{text}"
            );
            assert_eq!(error.exit_code(), 2);
        }
    }
}

//! Command lines in the spelling of Redis: `caskctl GET k`, `caskctl SET k v EX 10`, `caskctl STRLEN k`.
//!
//! The names of caskctl's commands are case-insensitive. Any other command is sent to the node if its name
//! has a capital letter. In lower case it stays an error, so that a typo reaches no node.

use std::ffi::OsString;

use caskade_client::target::TargetArgs;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args as ClapArgs, FromArgMatches as _, Parser};

use super::{Args, Command, LocalCommand};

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

/// Parses a command line.
pub(super) fn parse(program: &clap::Command, line: &[OsString]) -> Result<Args, clap::Error> {
    let mut error = match parse_in_any_case(program, line.to_vec()) {
        Err(error) if error.use_stderr() => error,
        parsed => return parsed,
    };
    let Ok(ForNode { target, json, words }) = ForNode::try_parse_from(line) else { return Err(error) };
    let name = words.first().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
    let lower = name.to_ascii_lowercase();
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let is_own = program.find_subcommand(&lower).is_some();
    if !is_name || (is_own && !SHARED_NAMES.contains(&lower.as_str())) {
        return Err(error);
    }
    if name != lower {
        let shell = ShellArgs { only: words, ..ShellArgs::default() };
        return Ok(Args {
            target,
            collected: None,
            json,
            command: Command::Local(LocalCommand::Shell(shell)),
        });
    }
    let is_typo = error.get(ContextKind::SuggestedSubcommand).is_some()
        && program.get_subcommands().any(|own| strsim::damerau_levenshtein(own.get_name(), &name) == 1);
    if !is_typo && matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument) {
        let upper = name.to_ascii_uppercase();
        let tip = format!("to send the words to a node as in Redis, use capitals: 'caskctl {upper} ...'");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    Err(error)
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
    fn other_lines_in_capitals_go_to_the_node_without_the_flags_of_the_connection() {
        for (typed, sent) in [
            ("SET k v EX 10", "SET k v EX 10"),
            ("UNLINK k --addr db1:1", "UNLINK k"),
            ("--json GetRange k 0 -1", "GetRange k 0 -1"),
            ("CLUSTER INFO", "CLUSTER INFO"),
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
        assert!(error("strlen k").contains("'caskctl STRLEN ...'"));
        assert!(error("set k v EX 10").contains("'caskctl SET ...'"));
        assert!(error("statsu").contains("'status'") && !error("statsu").contains("capitals"));
        for line in ["PLAN nonsense", "UNLINK k --adr db1:1", "Redis://a:b@db1 status"] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}

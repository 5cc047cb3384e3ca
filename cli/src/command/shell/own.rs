//! The commands of caskctl in the shell. Each runs as a process of its own, so that Ctrl-C ends only it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use clap::{CommandFactory as _, Parser as _};

use super::words::Words;
use crate::args::{Args, SHARED_NAMES};
use crate::client::Addr;
use crate::exit::Exit;

/// The word before a command that makes it one of caskctl.
pub(super) const PREFIX: &str = "caskctl";

/// The commands of caskctl, and the flags that each of them gets.
pub(super) struct Own {
    pub(super) program: clap::Command,
    flags: Vec<OsString>,
}

impl Own {
    pub(super) fn new(flags: Vec<OsString>) -> Self {
        Self { program: Args::command(), flags }
    }

    /// Returns the arguments for caskctl if the line is one of its commands. A node's command of the same
    /// name wins, unless [`PREFIX`] stands before it.
    pub(super) fn arguments(&self, words: &Words) -> Option<Vec<OsString>> {
        let name = words.name(0);
        let is_own = self.program.find_subcommand(&name).is_some() && !SHARED_NAMES.contains(&name.as_str());
        (is_own || name == PREFIX).then(|| os_strings(words).skip(usize::from(!is_own)).collect())
    }

    /// Runs caskctl at the nodes and with the login of the shell. `has_input`: it may read standard input.
    pub(super) async fn run(&self, line: &[OsString], addr: &Addr, has_input: bool) -> anyhow::Result<Exit> {
        let is_flag = |word: &OsString, flag: &str| word.to_string_lossy().split('=').next() == Some(flag);
        ensure!(
            !line.iter().any(|word| is_flag(word, "--addr") || is_flag(word, "--profile")),
            "not run: the shell's login is for its own cluster; start another caskctl for other addresses"
        );
        ensure!(
            has_input || !line.iter().any(|word| word == "-"),
            "not run: standard input has the shell's commands; name a file instead of -"
        );
        let program = std::env::current_exe().context("cannot find caskctl; the command was not run")?;
        let mut command = tokio::process::Command::new(program);
        let addresses: Vec<String> = addr.addresses().iter().map(ToString::to_string).collect();
        let names_database =
            line.iter().any(|word| is_flag(word, "--db")) || line.first() == Some(&"-n".into());
        let database = addr.database().filter(|number| *number != 0 && !names_database);
        command.args(database.map(|number| format!("--db={number}")));
        // Remembered addresses would count as named ones, which get the password without a check.
        command.envs(addr.login().cluster().is_none().then(|| ("CASKADE_ADDR", addresses.join(","))));
        // Other users can read a command line, but not the variables.
        command
            .env("CASKADE_USER", addr.login().user().unwrap_or_default())
            .env("CASKADE_PASSWORD", addr.login().password().unwrap_or_default())
            .env_remove("CASKADE_PROFILE")
            .args(self.flags.iter().filter(|flag| *flag != "--json" || !line.contains(flag)))
            .args(line)
            .stdin(if has_input { Stdio::inherit() } else { Stdio::null() });
        let status = command.status().await.context("cannot start caskctl; the command was not run")?;
        Ok(match status.code() {
            Some(0) => Exit::Done,
            Some(1) => Exit::No,
            _ => Exit::Failed,
        })
    }
}

/// Returns whether a line that went to the node was probably meant for caskctl's command of the same name.
pub(super) fn was_meant(words: &Words, is_rejected: bool) -> bool {
    let name = words.name(0);
    let has_flag = words.0.iter().any(|word| word.starts_with(b"--"));
    let has_other_words = ["cluster", "config", "debug", "scan", "slowlog", "wait"].contains(&name.as_str());
    let line = [PREFIX.into(), name.clone().into()].into_iter().chain(os_strings(words).skip(1));
    SHARED_NAMES.contains(&name.as_str())
        && (has_flag || (is_rejected && has_other_words))
        && Args::try_parse_from(line).is_ok()
}

fn os_strings(words: &Words) -> impl Iterator<Item = OsString> {
    words.0.iter().cloned().map(OsString::from_vec)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Words {
        Words::of(line.as_bytes()).unwrap()
    }

    #[test]
    fn node_wins_a_shared_name_unless_caskctl_is_named() {
        let own = Own::new(Vec::new());
        let arguments = |line: &str| own.arguments(&words(line)).map(|line| line.join(" ".as_ref()));
        for line in ["get k", "CONFIG GET a", "scan 0", "watch k", "restore k 0 v", "wait 1 0", "strlen k"] {
            assert_eq!(arguments(line), None, "{line}");
        }
        assert_eq!(arguments("STATUS").unwrap(), "STATUS");
        assert_eq!(arguments("caskctl wait healthy").unwrap(), "wait healthy");
    }

    #[test]
    fn form_of_caskctl_is_recognised_under_a_shared_name() {
        assert!(was_meant(&words("wait healthy"), true) && was_meant(&words("watch --prefix a"), false));
        assert!(!was_meant(&words("incr k"), true) && !was_meant(&words("config get a"), false));
    }
}

//! The prompt on a terminal: editing, completion, hints and history.
//!
//! Invariant: only its owner can read the history, and no line that may have a password enters it.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use caskade_api::escape;
use rustyline::completion::{Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hint, Hinter};
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Helper};

use super::own::PREFIX;
use super::specs::Specs;
use super::words::Words;
use crate::args::SHARED_NAMES;
use crate::output::note;

/// Number of lines that the history keeps.
const HISTORY_MAX: usize = 1000;
/// Length of a line beyond which it is not kept in the history and gets no hints.
const LINE_BYTES_MAX: usize = 16 << 10;

/// The editor of lines.
pub(super) struct Prompt {
    editor: Editor<Assistant, FileHistory>,
    /// The file of the history; `None`: there is no place for it.
    file: Option<PathBuf>,
}

impl Prompt {
    /// Opens the terminal and reads the history. `program` has the commands of caskctl.
    pub(super) fn open(program: clap::Command, has_colours: bool) -> anyhow::Result<Self> {
        let config = Config::builder().max_history_size(HISTORY_MAX)?.history_ignore_space(true);
        let mut editor = Editor::with_config(config.completion_type(CompletionType::List).build())
            .context("cannot use the terminal; pipe the commands into the shell instead")?;
        editor.set_helper(Some(Assistant { specs: Specs::default(), program, has_colours }));
        let file = caskade_client::private::state_file("history");
        if let Some(file) = file.as_ref().filter(|file| file.exists())
            && let Err(error) = editor.load_history(file)
        {
            note(&format!("cannot read the history {}: {error}", file.display()));
        }
        Ok(Self { editor, file })
    }

    pub(super) fn set_specs(&mut self, specs: &Specs) {
        if let Some(assistant) = self.editor.helper_mut() {
            assistant.specs.clone_from(specs);
        }
    }

    /// Returns the next input, which has several lines if it was pasted; `None` after Ctrl-D. Blocks.
    pub(super) fn read(&mut self, prompt: &str) -> anyhow::Result<Option<String>> {
        let input = match self.editor.readline(&*escape::line(prompt)) {
            Ok(input) => input,
            Err(ReadlineError::Interrupted) => String::new(),
            Err(ReadlineError::Eof) => return Ok(None),
            Err(error) => return Err(error).context("cannot read the terminal"),
        };
        for line in input.lines().filter(|line| line.len() <= LINE_BYTES_MAX && !may_have_password(line)) {
            // An unknown command may be a mistyped AUTH, or the password itself.
            if self.editor.helper().is_some_and(|assistant| assistant.knows_command(line)) {
                self.editor.add_history_entry(line)?;
            }
        }
        if let Some(file) = self.file.take() {
            match self.save(&file) {
                Ok(()) => self.file = Some(file),
                Err(error) => note(&format!("cannot keep the history in {}: {error}", file.display())),
            }
        }
        Ok(Some(input))
    }

    fn save(&mut self, file: &Path) -> anyhow::Result<()> {
        if let Some(folder) = file.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        }
        // The library gives the file mode 0600.
        Ok(self.editor.append_history(file)?)
    }
}

/// Returns whether a line may have a password, also if it is wrongly quoted or follows `caskctl call`.
fn may_have_password(line: &str) -> bool {
    let unquoted = Words::of(line.as_bytes()).unwrap_or_default().0.join(&b' ');
    let text = format!("{line} {}", String::from_utf8_lossy(&unquoted)).to_ascii_lowercase();
    let words: Vec<&str> = text.split([' ', '\t', '"', '\'', '=']).filter(|word| !word.is_empty()).collect();
    let has = |names: &[&str]| words.iter().any(|word| names.contains(word));
    let greets = words.windows(2).any(|pair| pair[0] == "hello" && ["2", "3"].contains(&pair[1]));
    has(&["auth", "auth2", "setuser", "migrate", "--pass", "requirepass"])
        || (has(&["config", "cask.config"]) && has(&["set"]))
        || (greets && line.split_whitespace().count() > 2)
        || escape::without_logins(line) != line
}

/// The source of completions and hints.
struct Assistant {
    specs: Specs,
    program: clap::Command,
    has_colours: bool,
}

impl Assistant {
    /// Returns whether a line begins with a command of the node, of caskctl or of the shell.
    fn knows_command(&self, line: &str) -> bool {
        let mut words = line.split_whitespace().map(str::to_ascii_lowercase);
        let is_own = |name: &str| name == "help" || self.program.find_subcommand(name).is_some();
        match words.next().as_deref() {
            None => false,
            Some(PREFIX) => words.find(|word| !word.starts_with('-')).is_some_and(|name| is_own(&name)),
            Some(name) => ["?", "exit", "quit"].contains(&name) || is_own(name) || self.specs.has(name),
        }
    }

    /// Returns the words that can follow these.
    fn next_words(&self, words: &[String]) -> BTreeSet<String> {
        let name = words.first().map(|name| name.to_ascii_lowercase());
        match (name.as_deref(), words.get(1..).unwrap_or_default()) {
            (None, _) => {
                let own = self.own_words(&[]).into_iter().chain([PREFIX, "help", "exit"].map(str::to_owned));
                own.chain(self.specs.next_words(&[])).collect()
            }
            (Some("help"), []) => self.next_words(&[]).into_iter().chain(self.specs.groups()).collect(),
            (Some("help"), topic) => self.specs.next_words(topic),
            (Some(PREFIX), rest) => self.own_words(rest),
            (Some(name), _)
                if self.program.find_subcommand(name).is_some() && !SHARED_NAMES.contains(&name) =>
            {
                self.own_words(words)
            }
            _ => self.specs.next_words(words),
        }
    }

    /// Returns the subcommands and flags of the command of caskctl that the words name.
    fn own_words(&self, words: &[String]) -> BTreeSet<String> {
        let command = words.iter().fold(&self.program, |command, word| {
            command.find_subcommand(word.to_ascii_lowercase()).unwrap_or(command)
        });
        let flags = command.get_arguments().filter(|_| !words.is_empty()).filter_map(clap::Arg::get_long);
        let names = command.get_subcommands().map(|command| command.get_name().to_owned());
        names.chain(flags.map(|flag| format!("--{flag}"))).collect()
    }
}

fn texts(line: &str) -> Option<Vec<String>> {
    let words = (line.len() <= LINE_BYTES_MAX).then(|| Words::of(line.as_bytes()))?.ok()?;
    Some((0..words.0.len()).map(|place| words.text(place)).collect())
}

impl Completer for Assistant {
    type Candidate = Pair;

    fn complete(&self, line: &str, pos: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let start = line[..pos].rfind(' ').map_or(0, |blank| blank + 1);
        let (before, typed) = (&line[..start], &line[start..pos]);
        let next = texts(before).map(|words| self.next_words(&words)).unwrap_or_default();
        // A completion continues in the letter case of what is typed.
        let is_upper = if typed.is_empty() { before } else { typed }.starts_with(char::is_uppercase);
        let in_case = |word: &String| match is_upper && !word.starts_with(['-', '@']) {
            true => word.to_ascii_uppercase(),
            false => word.to_ascii_lowercase(),
        };
        let fits = |word: &&String| word.to_ascii_lowercase().starts_with(&typed.to_ascii_lowercase());
        let fitting: BTreeSet<String> = next.iter().filter(fits).map(in_case).collect();
        let pair = |word: String| {
            let display = escape::line(&word).into_owned();
            Pair { replacement: format!("{display} "), display }
        };
        Ok((start, fitting.into_iter().map(pair).collect()))
    }
}

/// The rest of a command's syntax. Unlike a plain text, the right arrow does not insert it.
struct Syntax(String);

impl Hint for Syntax {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Hinter for Assistant {
    type Hint = Syntax;

    fn hint(&self, line: &str, pos: usize, _: &Context<'_>) -> Option<Syntax> {
        let words = texts(line).filter(|_| pos == line.len())?;
        let gap = if line.ends_with(' ') { "" } else { " " };
        Some(Syntax(format!("{gap}{}", escape::line(&self.specs.hint(&words)?))))
    }
}

impl Highlighter for Assistant {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        if self.has_colours { format!("\x1b[2m{hint}\x1b[0m").into() } else { hint.into() }
    }
}

impl Validator for Assistant {}

impl Helper for Assistant {}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;
    use redis::Value;

    use super::*;

    #[test]
    fn unknown_commands_stay_out_of_the_history() {
        let docs = Value::Map(vec![(Value::BulkString("STRLEN".into()), Value::Map(Vec::new()))]);
        let program = crate::args::Args::command();
        let assistant = Assistant { specs: Specs::of(&docs), program, has_colours: false };
        for line in ["aut Leak1", "Leak1", "caskctl aut Leak1", "strle k", ""] {
            assert!(!assistant.knows_command(line), "{line}");
        }
        for line in ["StrLen \"k", "nodes", "caskctl --json wait healthy", "help set", "exit"] {
            assert!(assistant.knows_command(line), "{line}");
        }
    }

    #[test]
    fn lines_with_passwords_stay_out_of_the_history() {
        for line in [
            "auth secret",
            "\"\\x41UTH\" app secret",
            "AUTH \"secret",
            "HELLO 3 AUTH app secret",
            "HELLO 3 AUHT app secret",
            "acl SetUser app >secret",
            "CONFIG SET masterauth secret",
            "caskctl config set cluster_secret secret --all",
            "CASK.CONFIG SET a secret",
            "MIGRATE db1 1 k 0 5 AUTH2 app secret",
            "call --all AUTH secret",
            "status --pass=secret",
            "import redis://:secret@old:6379",
        ] {
            assert!(may_have_password(line), "{line}");
        }
        for line in ["SET author hello", "HELLO 3", "CONFIG GET *", "ACL LIST", "import redis://old:6379"] {
            assert!(!may_have_password(line), "{line}");
        }
    }
}

//! A command line of `caskd` as text that a user can paste into a shell.
//!
//! Invariants: it has the variables of the settings too, because they may have been set for one command only.
//! It never has a secret: a variable stands for it, and the shell fails if that variable is not set.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt as _;

use caskade_api::escape::is_unprintable;

use super::args::ServerArgs;
use super::given::CONFIG_VARIABLE;
use super::kind::Shape;
use super::table::{SETTINGS, Setting};

/// The program, and the values that its flags and variables give.
#[derive(Clone)]
pub struct CommandLine {
    /// The program and `--config`, quoted.
    start: String,
    /// The value of each setting that has one, by key.
    texts: HashMap<&'static str, String>,
}

impl CommandLine {
    /// Creates the command line that gives `program` the same settings as `args` and `env` do.
    pub fn new(program: &OsStr, args: &ServerArgs, env: impl Iterator<Item = (String, String)>) -> Self {
        let mut env: HashMap<String, String> = env.collect();
        let mut start = quoted(program.as_bytes());
        let named = env.remove(CONFIG_VARIABLE).filter(|path| !path.is_empty());
        if let Some(path) = args.config.clone().or(named.map(Into::into)) {
            start += &flag("--config", path.as_os_str().as_bytes(), Shape::One);
        }
        let given = |setting: &Setting| {
            let of_flag = args.texts(setting.key).map(|texts| texts.join(","));
            Some((setting.key, of_flag.or_else(|| env.remove(&setting.variable()))?))
        };
        Self { start, texts: SETTINGS.iter().filter_map(given).collect() }
    }

    /// Gives a setting another value, by its flag.
    pub fn set(&mut self, key: &'static str, text: String) {
        self.texts.insert(key, text);
    }

    /// Returns the variables that must hold the secrets before the command line runs.
    pub fn secret_variables(&self) -> Vec<String> {
        SETTINGS.iter().filter(|setting| self.hides(setting)).map(Setting::variable).collect()
    }

    fn hides(&self, setting: &Setting) -> bool {
        setting.is_secret() && self.texts.get(setting.key).is_some_and(|text| !text.is_empty())
    }
}

impl fmt::Display for CommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for variable in self.secret_variables() {
            write!(f, "{variable}=\"${{{variable}:?}}\" ")?;
        }
        f.write_str(&self.start)?;
        for setting in SETTINGS.iter().filter(|setting| !self.hides(setting)) {
            if let Some(text) = self.texts.get(setting.key) {
                f.write_str(&flag(&setting.flag(), text.as_bytes(), setting.shape()))?;
            }
        }
        Ok(())
    }
}

/// Returns a blank, the flag and its value.
fn flag(name: &str, value: &[u8], shape: Shape) -> String {
    match shape {
        Shape::Switch if value == b"true" => format!(" {name}"),
        // The parser would not take the next word for the value.
        _ if shape == Shape::Switch || value.starts_with(b"-") => format!(" {name}={}", quoted(value)),
        _ => format!(" {name} {}", quoted(value)),
    }
}

/// Returns the bytes as one word of a shell, without a character that controls a terminal.
fn quoted(word: &[u8]) -> String {
    match std::str::from_utf8(word) {
        Ok(text) if !text.contains(is_unprintable) => caskade_api::advice::quoted(text),
        _ => format!("$'{}'", word.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_where_a_shell_would_change_them() {
        for (word, shown) in [
            (&b"127.0.0.1:7901"[..], "127.0.0.1:7901"),
            (b"", "''"),
            (b"[::1]:7901", "'[::1]:7901'"),
            (b"Ann's $HOME", r#""Ann's "'$HOME'"#),
            (b"a'\n\x1b\xff", r"$'a\'\n\x1b\xff'"),
        ] {
            assert_eq!(quoted(word), shown);
        }
    }
}

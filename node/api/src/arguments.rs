//! The command line of a program, with its passwords hidden from the list of processes.
//!
//! Every user of the machine can read the arguments of a process, but only its owner can read its variables.
//! So the program replaces itself with a copy that has each password in a variable. The process id stays.

use std::env;
use std::ffi::OsString;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use crate::escape;

/// The flags of all programs whose value is a password.
pub const PASSWORD_FLAGS: [&str; 3] = ["--pass", "--requirepass", "--http-token"];
const HIDDEN: &str = "***";

/// Returns the command line as it was given, and hides its passwords. Call it first, because the program may
/// begin again.
pub fn take() -> Vec<OsString> {
    // With the id, because child processes inherit the variables.
    let variable = |at: usize| format!("_CASKADE_ARGUMENT_{}_{at}", std::process::id());
    let line = Vec::from_iter(env::args_os());
    let shown = without_passwords(&line);
    if let Some((name, arguments)) = shown.split_first().filter(|_| shown != line) {
        let hidden = line.iter().enumerate().filter(|(at, word)| shown.get(*at) != Some(word));
        let variables = hidden.map(|(at, word)| (variable(at), word));
        let again = |program| Command::new(program).arg0(name).args(arguments).envs(variables).exec();
        let error = env::current_exe().map_or_else(|error| error, again);
        let _ = writeln!(
            std::io::stderr(),
            "warning: cannot hide the command line ({error}), so other users of this machine can read its \
             password; give the password in a variable"
        );
        return line;
    }
    line.into_iter().enumerate().map(|(at, word)| env::var_os(variable(at)).unwrap_or(word)).collect()
}

/// Returns the words with `***` for each password. A second call changes nothing more.
fn without_passwords(line: &[OsString]) -> Vec<OsString> {
    let mut is_password = false;
    let shown = |word: &OsString| {
        let text = word.to_string_lossy();
        let flag = text.split_once('=').map_or(&*text, |(flag, _)| flag);
        let is_flag = PASSWORD_FLAGS.contains(&flag);
        if std::mem::take(&mut is_password) {
            return HIDDEN.into();
        }
        is_password = is_flag && flag == text;
        if is_flag && flag != text {
            return format!("{flag}={HIDDEN}").into();
        }
        // A blank would end the URL within its password.
        let url = text.replace(char::is_whitespace, "+");
        let without_login = escape::without_logins(&url);
        if without_login == url { word.clone() } else { without_login.into() }
    };
    line.iter().map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_of_flags_and_urls_are_hidden_once() {
        let words = |line: &str| Vec::from_iter(line.split('|').map(OsString::from));
        for (line, shown) in [
            ("caskd|--requirepass|a b|--http-token=c=d", "caskd|--requirepass|***|--http-token=***"),
            ("caskctl|--pass|--pass|get|a b", "caskctl|--pass|***|get|a b"),
            ("caskctl|--addr=redis://u:a b@db1|--pass", "caskctl|--addr=redis://***@db1|--pass"),
            ("caskctl|r://:a@h/n?sentinel_password=b", "caskctl|r://***@h/n?sentinel_password=***"),
            ("caskctl|set|a b|s3://bucket/a@b", "caskctl|set|a b|s3://bucket/a@b"),
        ] {
            assert_eq!(without_passwords(&words(line)), words(shown));
            assert_eq!(without_passwords(&words(shown)), words(shown));
        }
    }
}

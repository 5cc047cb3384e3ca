//! Commands of administrators as events: the user, the address, and the arguments without secrets.
//!
//! Only commands that change something become events: dashboards ask questions every second. The event
//! precedes the command, which may be rejected. So in commands that can have a password, only arguments that
//! are known to be something else are shown.

use caskade_api::escape;
use caskade_config::SETTINGS;

use super::command::{Command, Kind};
use super::context::{Context, Handled};
use super::databases::with_stored_keys;
use super::parameter::Parameter;
use crate::access::{Access, are_rules};
use crate::resp::parser::{Args, OwnedArgs};

/// Arguments of an administrator's command that its event shows.
const ARGS_SHOWN_MAX: usize = 12;
/// Longest argument that an event shows. Of a longer one it shows the length.
const ARG_BYTES_SHOWN_MAX: usize = 64;
/// Stands for an argument that may be a secret.
const HIDDEN: &str = "***";

/// Commands that change the node or the cluster. With words: only if one of these is the first or second
/// argument.
const CHANGES: &[(&str, &[&str])] = &[
    ("acl", &["setuser", "deluser", "load", "save"]),
    ("cask.backup", &[]),
    ("cask.commit", &[]),
    ("cask.config", &["set", "reset", "save", "unsave"]),
    ("cask.databases", &["together", "spread", "limit", "move"]),
    ("cask.drain", &[]),
    ("cask.giveup", &["confirm"]),
    ("cask.plan", &["pause", "resume", "abort", "throttle", "auto", "stage", "unstage"]),
    ("cask.rebuild", &[]),
    ("cask.snapshot", &[]),
    ("cask.takeover", &["yes"]),
    ("cask.task", &["pause", "resume", "cancel"]),
    ("cask.undrain", &[]),
    ("cask.work", &["now"]),
    ("client", &["kill", "pause", "unpause"]),
    ("config", &["set", "rewrite", "resetstat"]),
    ("flushall", &[]),
    ("flushdb", &[]),
    ("function", &["load", "delete", "flush", "restore", "kill"]),
    ("script", &["flush", "kill"]),
    ("swapdb", &[]),
];

/// Runs an admitted command on the stored keys of its database. Reports it as an event, if it is an
/// administrator's and changes something.
pub(super) fn run(command: &Command, context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if command.kind == Kind::Barrier && is_change(command.name, args) {
        note(context, command.name, args);
    }
    if context.client.database.is_plain() {
        return command.run(context, args);
    }
    let stored = with_stored_keys(&context.client.database, command, args).map_err(|it| context.abort(it))?;
    command.run(context, stored.as_ref().map_or(args, OwnedArgs::as_args))
}

/// Reports a command as an event.
pub(super) fn note(context: &Context<'_>, command: &str, args: Args<'_>) {
    let user = context.client.session.user();
    let name = escape::line(&user.name);
    let shown = shown(command, args, context.server.access());
    context.server.node.note_admin(format!("user {name} at {} sent {shown}", context.client.peer));
}

fn is_change(name: &str, args: Args<'_>) -> bool {
    let Ok(row) = CHANGES.binary_search_by_key(&name, |(name, _)| name) else { return false };
    let words = CHANGES.get(row).map_or(&[][..], |(_, words)| words);
    let given = |word: &&str| args.from(1).take(2).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
    match name {
        "cask.backup" => args.len() > 1,
        _ => words.is_empty() || words.iter().any(given),
    }
}

/// Returns whether argument number `at` of ACL is known to be no password.
fn is_public_of_acl(args: Args<'_>, at: usize, access: &Access) -> bool {
    let sets_user = args.get(1).eq_ignore_ascii_case(b"setuser");
    let is_name = at == 2 || !sets_user;
    (is_name && access.user(args.get(at)).is_some())
        || (sets_user && are_rules(args.from(3).take(ARGS_SHOWN_MAX)))
}

/// Returns whether argument number `at` of CONFIG is the name of a setting, or a valid value of one that is
/// no secret.
fn is_public_of_config(args: Args<'_>, at: usize) -> bool {
    let name = |at| String::from_utf8_lossy(args.get(at)).to_ascii_lowercase();
    Parameter::named(&name(at)).is_some()
        || SETTINGS.iter().any(|setting| setting.key == name(at))
        || Parameter::named(&name(at - 1)).is_some_and(|parameter| parameter.read(args.get(at)).is_ok())
}

/// Returns a command as text: without passwords, and without the code of functions.
fn shown(name: &str, args: Args<'_>, access: &Access) -> String {
    let is_public = |at: usize| match name {
        "acl" => at == 1 || is_public_of_acl(args, at, access),
        "config" | "cask.config" => at == 1 || is_public_of_config(args, at),
        _ => {
            let before = String::from_utf8_lossy(args.get(at - 1)).to_ascii_lowercase();
            !["pass", "token", "auth"].iter().any(|word| before.contains(word))
        }
    };
    let arg = |at: usize| match args.get(at) {
        [mark @ (b'>' | b'<' | b'#' | b'!'), ..] if name == "acl" => format!("{}{HIDDEN}", char::from(*mark)),
        _ if !is_public(at) => HIDDEN.to_owned(),
        long if long.len() > ARG_BYTES_SHOWN_MAX || long.starts_with(b"#!") => {
            format!("({} bytes)", long.len())
        }
        short => short.escape_ascii().to_string(),
    };
    let mut text = name.to_ascii_uppercase();
    for at in (1..args.len()).take(ARGS_SHOWN_MAX) {
        text.push(' ');
        text.push_str(&arg(at));
    }
    if args.len() > ARGS_SHOWN_MAX + 1 {
        text.push_str(" ...");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(command: &str) -> OwnedArgs {
        OwnedArgs::of(command.split(' ').map(str::as_bytes))
    }

    #[test]
    fn only_changes_are_events_and_the_table_is_sorted() {
        assert!(CHANGES.is_sorted_by_key(|(name, _)| name));
        let changes = |command: &str| {
            let name = command.split(' ').next().unwrap().to_ascii_lowercase();
            is_change(&name, args(command).as_args())
        };
        for change in
            ["CONFIG SET a 1", "cask.work merge NOW", "FLUSHALL", "CASK.BACKUP 1", "cask.plan pause"]
        {
            assert!(changes(change), "{change}");
        }
        for question in ["CONFIG GET a", "cask.work merge", "CASK.BACKUP", "CASK.PLAN leave x", "GET a"] {
            assert!(!changes(question), "{question}");
        }
    }

    #[test]
    fn passwords_and_code_are_left_out() {
        let access = Access::open();
        let text = |command: &str| {
            let name = command.split(' ').next().unwrap().to_ascii_lowercase();
            shown(&name, args(command).as_args(), &access)
        };
        for (command, expected) in [
            ("ACL SETUSER bob on >secret <old (~a +set) +get", "ACL SETUSER bob on >*** <*** (~a +set) +get"),
            ("ACL SETUSER default on secret #ab12", "ACL SETUSER default *** *** #***"),
            ("ACL SETUSER secret bob", "ACL SETUSER *** ***"),
            ("ACL DELUSER default secret", "ACL DELUSER default ***"),
            ("CONFIG SET requirepass x y", "CONFIG SET requirepass *** ***"),
            ("CONFIG SET masterauth x maxclients 5 timeout x", "CONFIG SET *** *** maxclients 5 timeout ***"),
        ] {
            assert_eq!(text(command), expected);
        }
        assert_eq!(text(&format!("FUNCTION LOAD {}", "x".repeat(100))), "FUNCTION LOAD (100 bytes)");
        assert!(text(&format!("CLIENT{}", " x".repeat(20))).ends_with(" x ..."));
    }
}

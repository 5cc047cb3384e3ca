//! `COMMAND`: descriptions of the commands, from their rows.

use caskade_api::glob;
use caskade_commands::Scope;
use caskade_commands::spec::keys::{KeyPlace, KeySpec, Keys};

use super::command::{Command, CommandTable, run_subcommand};
use super::context::{Context, Handled, Reply};
use super::errors::syntax_error;
use crate::access::catalogue;
use crate::access::categories::Categories;
use crate::resp::encoder::Encoder;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;

/// Returns a command, or a subcommand (`command|subcommand`).
fn named(table: &'static CommandTable, name: &[u8]) -> Option<&'static Command> {
    let (first, second) = match name.iter().position(|byte| *byte == b'|') {
        Some(at) => (name.get(..at)?, name.get(at + 1..)),
        None => (name, None),
    };
    match second {
        Some(second) => table.subcommand(first, second),
        None => table.by_name(first),
    }
}

/// `COMMAND`, with or without a subcommand.
pub(super) fn command(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if args.len() > 1 {
        return run_subcommand(context, args);
    }
    write_all(context, context.table.commands.iter().map(Some));
    Ok(Reply::Written)
}

pub(super) fn count(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.to.integer(context.table.commands.len() as i64);
    Ok(Reply::Written)
}

pub(super) fn info(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if args.len() == 2 {
        write_all(context, context.table.commands.iter().map(Some));
    } else {
        let table = context.table;
        write_all(context, args.from(2).map(|name| named(table, name)));
    }
    Ok(Reply::Written)
}

pub(super) fn docs(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let asked: Vec<&Command> = match args.len() {
        2 => context.table.commands.iter().collect(),
        _ => args.from(2).filter_map(|name| named(context.table, name)).collect(),
    };
    context.to.map(asked.len());
    asked.into_iter().for_each(|command| write_docs(&mut context.to, context.table, command));
    Ok(Reply::Written)
}

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`
pub(super) fn list(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let table = context.table;
    let subcommands = table.subcommands.iter().map(|sub| sub.name);
    let all = table.commands.iter().map(|command| command.name).chain(subcommands);
    let mut names: Vec<&str> = all.collect();
    if args.len() == 5 && args.get(2).eq_ignore_ascii_case(b"filterby") {
        let value = args.get(4);
        match args.get(3).to_ascii_lowercase().as_slice() {
            b"module" => names.clear(),
            b"pattern" => names.retain(|name| glob::matches(value, name.as_bytes(), true)),
            b"aclcat" => names.retain(|name| has_category(name, value)),
            _ => return Err(syntax_error()),
        }
    } else if args.len() != 2 {
        return Err(syntax_error());
    }
    context.to.array(names.len());
    names.iter().for_each(|name| context.to.bulk(name.as_bytes()));
    Ok(Reply::Written)
}

/// Returns whether a command or subcommand belongs to an ACL category.
fn has_category(name: &str, category: &[u8]) -> bool {
    let category = std::str::from_utf8(category).ok().and_then(Categories::named);
    let entry = catalogue::find(name);
    entry.zip(category).is_some_and(|(entry, category)| entry.categories.meets(category))
}

fn write_all(context: &mut Context<'_>, asked: impl Iterator<Item = Option<&'static Command>>) {
    let asked: Vec<_> = asked.collect();
    let (to, table) = (&mut context.to, context.table);
    to.array(asked.len());
    for one in asked {
        match one {
            Some(command) => write_entry(to, table, command),
            None => to.null(),
        }
    }
}

/// Writes one element of the reply to COMMAND INFO, in the format of Redis 7.
fn write_entry(to: &mut Encoder<'_>, table: &'static CommandTable, command: &Command) {
    let subs: Vec<_> = table.subcommands_of(command.name).collect();
    // COMMAND also runs without a subcommand, but has no keys either way.
    let keys = if subs.is_empty() { command.keys } else { Keys::NONE };
    to.array(10);
    to.name(command.name);
    to.integer(command.arity.into());
    write_statuses(to, &command.flag_names());
    to.integer(keys.first.into());
    to.integer(keys.last.into());
    to.integer(keys.step.into());
    write_categories(to, command.name);
    to.set(command.tips.len());
    command.tips.iter().for_each(|tip| to.name(tip));
    to.set(command.key_specs.len());
    command.key_specs.iter().for_each(|keys| write_key_spec(to, keys));
    // Like Redis: an empty set without subcommands, an array with some.
    if subs.is_empty() {
        to.set(0)
    } else {
        to.array(subs.len())
    }
    subs.iter().for_each(|sub| write_entry(to, table, sub));
}

fn write_statuses(to: &mut Encoder<'_>, texts: &[&str]) {
    to.set(texts.len());
    texts.iter().for_each(|text| to.status(text));
}

fn write_key_spec(to: &mut Encoder<'_>, keys: &KeySpec) {
    to.map(3 + usize::from(keys.note.is_some()));
    if let Some(note) = keys.note {
        to.name("notes");
        to.name(note);
    }
    to.name("flags");
    write_statuses(to, &keys.flags());
    match keys.place {
        KeyPlace::Range { begin, last, step } => {
            write_spec_part(to, "begin_search", "index", &[("index", begin)]);
            let find = [("lastkey", last), ("keystep", step), ("limit", 0)];
            write_spec_part(to, "find_keys", "range", &find);
        }
        KeyPlace::Counted { begin, step } => {
            write_spec_part(to, "begin_search", "index", &[("index", begin)]);
            let find = [("keynumidx", 0), ("firstkey", 1), ("keystep", step)];
            write_spec_part(to, "find_keys", "keynum", &find);
        }
        KeyPlace::Listed => write_keyword_spec(to, ("KEYS", -2), -1, 0),
        KeyPlace::Streams { start_from } => write_keyword_spec(to, ("STREAMS", start_from), -1, 2),
        KeyPlace::Stored { keyword, start_from } => write_keyword_spec(to, (keyword, start_from), 0, 0),
        KeyPlace::Sorted | KeyPlace::Unknown => {
            write_spec_part(to, "begin_search", "unknown", &[]);
            write_spec_part(to, "find_keys", "unknown", &[]);
        }
    }
}

fn write_keyword_spec(to: &mut Encoder<'_>, (keyword, start_from): (&str, i32), last: i32, limit: i32) {
    begin_spec_part(to, "begin_search", "keyword", 2);
    ["keyword", keyword, "startfrom"].into_iter().for_each(|word| to.name(word));
    to.integer(start_from.into());
    write_spec_part(to, "find_keys", "range", &[("lastkey", last), ("keystep", 1), ("limit", limit)]);
}

fn begin_spec_part(to: &mut Encoder<'_>, name: &str, kind: &str, fields: usize) {
    to.name(name);
    to.map(2);
    to.name("type");
    to.name(kind);
    to.name("spec");
    to.map(fields);
}

fn write_spec_part(to: &mut Encoder<'_>, name: &str, kind: &str, spec: &[(&str, i32)]) {
    begin_spec_part(to, name, kind, spec.len());
    for (name, value) in spec {
        to.name(name);
        to.integer((*value).into());
    }
}

fn write_categories(to: &mut Encoder<'_>, name: &str) {
    let names: Vec<_> =
        catalogue::find(name).into_iter().flat_map(|entry| entry.categories.names()).collect();
    to.set(names.len());
    names.iter().for_each(|name| to.status(&format!("@{name}")));
}

/// Writes one pair of the reply to COMMAND DOCS. Where Redis has a tree of `arguments`, a node has `syntax`
/// and `scope`.
fn write_docs(to: &mut Encoder<'_>, table: &'static CommandTable, command: &Command) {
    let subs: Vec<_> = table.subcommands_of(command.name).collect();
    let scope = match command.scope {
        Some(Scope::Connection) => "connection",
        Some(Scope::Node) => "node",
        Some(Scope::Cluster) => "cluster",
        None => "",
    };
    let texts = [
        ("summary", command.summary),
        ("since", command.since),
        ("group", command.group),
        ("syntax", command.syntax),
        ("scope", scope),
    ];
    let texts = texts.into_iter().filter(|(_, text)| !text.is_empty());
    to.name(command.name);
    to.map(texts.clone().count() + usize::from(!subs.is_empty()));
    texts.flat_map(|(name, text)| [name, text]).for_each(|text| to.name(text));
    if !subs.is_empty() {
        to.name("subcommands");
        to.map(subs.len());
        subs.into_iter().for_each(|sub| write_docs(to, table, sub));
    }
}

/// Returns the command in the arguments from the third on, and the positions of its keys.
///
/// # Errors
/// Redis's error for a command that is unknown, has no keys, or has wrong arguments.
fn keys_of(table: &'static CommandTable, args: Args<'_>) -> Result<(&'static Command, Vec<usize>), Refusal> {
    let asked = args.skip(2);
    let command = table.by_name(asked.get(0)).ok_or("ERR Invalid command specified")?;
    let has_subcommands = table.subcommands_of(command.name).next().is_some();
    if has_subcommands && asked.len() > 1 && table.subcommand(asked.get(0), asked.get(1)).is_none() {
        return Err("ERR Invalid command specified".into());
    }
    let keys: Vec<usize> = command.keys.of(asked).collect();
    if !command.keys.are_any() {
        return Err("ERR The command has no key arguments".into());
    }
    if !command.arity_fits(asked) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    match keys.is_empty() {
        true => Err("ERR Invalid arguments specified for command".into()),
        false => Ok((command, keys)),
    }
}

pub(super) fn get_keys(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let (_, keys) = keys_of(context.table, args)?;
    context.to.array(keys.len());
    keys.into_iter().for_each(|index| context.to.bulk(args.get(2 + index)));
    Ok(Reply::Written)
}

pub(super) fn get_keys_and_flags(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let (command, keys) = keys_of(context.table, args)?;
    let asked = args.skip(2);
    let command = context.table.subcommand(asked.get(0), asked.get(1)).unwrap_or(command);
    let (narrowed, specs) = (command.narrowed_key(asked), command.key_specs);
    context.to.array(keys.len());
    for (number, index) in keys.into_iter().enumerate() {
        let spec = narrowed.as_ref().or(if number == 0 { specs.first() } else { specs.last() });
        let mut flags = spec.map(KeySpec::flags).unwrap_or_default();
        // These two describe the search for the keys, not the access to them.
        flags.retain(|flag| !["incomplete", "variable_flags"].contains(flag));
        context.to.array(2);
        context.to.bulk(asked.get(index));
        write_statuses(&mut context.to, &flags);
    }
    Ok(Reply::Written)
}

/// The subcommand HELP of every command that has subcommands.
pub(super) fn help(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let name = String::from_utf8_lossy(args.get(0)).to_ascii_lowercase();
    // As in Redis, HELP is the last entry.
    let (last, others): (Vec<_>, Vec<_>) =
        context.table.subcommands_of(&name).partition(|sub| sub.own_name() == "help");
    context.to.array(1 + 2 * (others.len() + last.len()));
    let first =
        format!("{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", name.to_ascii_uppercase());
    context.to.status(&first);
    for sub in others.iter().chain(&last) {
        let line = format!("{} {}", sub.own_name().to_ascii_uppercase(), sub.syntax);
        context.to.status(line.trim_end());
        context.to.status(&format!("    {}", sub.summary));
    }
    Ok(Reply::Written)
}

//! Renders `docs/commands.md`: the commands by group, and their differences from Redis. Asks a running node,
//! so that a new command needs no line here.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use anyhow::{Context, Result, bail};

use super::catalog::{GROUPS, NEWER, apart};
use super::differences::{Difference, EDGE_CASES, NOTABLE};
use super::forms::{self, Rule};
use super::options::LACKING;
use super::reply::Reply;
use super::suites::SUITES;
use super::wire::Wire;

const HEAD: &str = "\
<!-- Rendered by a test: CASKADE_BLESS=1 cargo test --workspace --test clusters the_page_of_commands -->
# Commands

A node serves these commands of Redis. For their syntax, type `help SET` or `help @string` in `caskctl shell`,
or ask COMMAND DOCS. Commands with subcommands also have HELP.

";

const UNSUPPORTED: &str = "
A node rejects other commands as unknown. For administrative commands such as REPLICAOF, the error names the
command to use instead. These commands of Redis are unsupported:

";

const DIFFERENCES: &str = "
## Differences from Redis

Check these differences before you move an application. The [limits](limits.md) also differ.
CLIENT NO-EVICT and MEMORY PURGE do nothing, OBJECT FREQ fails, and LASTSAVE returns the present time.
";

const EDGE_CASES_HEAD: &str = "
### Edge cases

These differences concern error texts, invalid arguments and rare forms.
";

const SCOPES: &str = "
## Commands behind a load balancer

Most commands without keys concern the whole cluster, so any node can answer them. With `redirect = cluster`,
[fewer commands do](clients.md#cluster-clients). These commands always have a smaller scope:

";

const OWN: &str = "
## Commands of Caskade

";

const COMPARISON: &str = "
## How compatibility is tested

The tests send 200,000 random commands to a node and to Debian's `redis-server` 7.0. These are valid and
invalid, alone and within transactions, in RESP2 and RESP3. Collections, databases and newer commands are
compared with Redis 8.8, also in scripts, and so is each option in its COMMAND DOCS. To run more commands or
others, set `CASKADE_CONFORMANCE_COMMANDS=N` or `CASKADE_CONFORMANCE_SEED=N`. Commands that cannot be sent at
random, such as MIGRATE and QUIT, have their own tests.

Replies must be equal byte for byte, except:

| commands | compared |
|---|---|
";

const FOR_TOOLS: &str = "
## Commands for tools

`caskctl`, `casktop` and readers of the [change feed](change-feed.md) send these commands. Applications do not
need them. `help @caskade` describes them.

";

/// The group of the commands that Redis lacks.
const OWN_GROUP: &str = "caskade";
/// The commands of that group that applications use.
const FOR_APPLICATIONS: [&str; 5] = ["CASK.GETV", "CASK.CAS", "CASK.PREFIX", "CASK.RANGE", "CASK.ORDER"];

/// The texts of COMMAND DOCS about a command, by field.
type Docs = BTreeMap<String, String>;

/// Returns the commands of a node, by upper-case name with `|` before a subcommand.
pub fn commands_of(wire: &mut Wire) -> Result<BTreeSet<String>> {
    let list = wire.ask(&["COMMAND", "LIST"])?;
    let names = list.elements().with_context(|| format!("COMMAND LIST: {list:?}"))?;
    Ok(names
        .iter()
        .filter_map(|name| match name {
            Reply::Bulk(name) | Reply::Status(name) => {
                Some(String::from_utf8_lossy(name).to_ascii_uppercase())
            }
            _ => None,
        })
        .collect())
}

/// Adds the commands and subcommands of a reply to COMMAND DOCS, by their names in upper case.
fn add_docs(reply: &Reply, all: &mut BTreeMap<String, Docs>) {
    fn pairs(reply: &Reply) -> impl Iterator<Item = (String, &Reply)> {
        let (pairs, _) = reply.elements().unwrap_or_default().as_chunks();
        pairs.iter().map(|[name, value]| (text(name), value))
    }
    fn text(reply: &Reply) -> String {
        if let Reply::Bulk(text) = reply { String::from_utf8_lossy(text).into_owned() } else { String::new() }
    }
    for (name, fields) in pairs(reply) {
        pairs(fields).filter(|(field, _)| field == "subcommands").for_each(|(_, subs)| add_docs(subs, all));
        all.insert(
            name.to_ascii_uppercase(),
            pairs(fields).map(|(field, value)| (field, text(value))).collect(),
        );
    }
}

/// Returns the scope of each command that has one, by its name in upper case.
pub fn scopes_of(wire: &mut Wire) -> Result<BTreeMap<String, String>> {
    let mut all = BTreeMap::new();
    add_docs(&wire.ask(&["COMMAND", "DOCS"])?, &mut all);
    Ok(all.into_iter().filter_map(|(name, mut docs)| Some((name, docs.remove("scope")?))).collect())
}

fn field<'a>(docs: &'a Docs, name: &str) -> &'a str {
    docs.get(name).map_or("", String::as_str)
}

/// Renders the page about the node at the other end of `wire`.
///
/// # Errors
/// The node cannot be reached, or it has a command of Redis 7.2 that is neither compared nor in the catalog.
pub fn render(wire: &mut Wire) -> Result<String> {
    let mut has = BTreeMap::new();
    add_docs(&wire.ask(&["COMMAND", "DOCS"])?, &mut has);
    let mut page: String = HEAD.to_owned();
    let groups: BTreeSet<&str> = has.values().map(|docs| field(docs, "group")).collect();
    for group in groups.into_iter().filter(|group| *group != OWN_GROUP) {
        writeln!(page, "- **{group}**: {}", listed(&names_with(&has, "group", group)))?;
    }
    let of_redis = GROUPS.iter().flat_map(|(_, names)| names.iter().copied());
    let missing: Vec<&str> = of_redis.filter(|name| !has.contains_key(*name)).collect();
    writeln!(page, "{UNSUPPORTED}{}.", rejected(wire, &missing)?)?;

    write!(page, "{DIFFERENCES}{}", table_of(NOTABLE))?;
    for (command, options, why) in LACKING {
        writeln!(page, "| {} | it lacks {} | {why} |", listed(&[*command]), listed(options))?;
    }
    write!(page, "{EDGE_CASES_HEAD}{}{SCOPES}", table_of(EDGE_CASES))?;
    for (scope, meaning) in [("node", "Only the node that answers"), ("connection", "Only their connection")]
    {
        writeln!(page, "- {meaning}: {}.", listed(&names_with(&has, "scope", scope)))?;
    }

    page.push_str(OWN);
    for name in FOR_APPLICATIONS {
        let docs: &Docs = has.get(name).with_context(|| format!("the node lacks {name}"))?;
        writeln!(page, "- `{name} {}`: {}", field(docs, "syntax"), field(docs, "summary"))?;
    }
    write!(page, "{COMPARISON}{}{SUITES}", inexact_comparisons(&has)?)?;
    let mut for_tools: Vec<&str> = names_with(&has, "group", OWN_GROUP);
    for_tools.retain(|name| !FOR_APPLICATIONS.contains(name));
    writeln!(page, "{FOR_TOOLS}{}.", listed(&for_tools))?;
    Ok(page)
}

/// Returns the commands in whose documentation a field has this value.
fn names_with<'a>(all: &'a BTreeMap<String, Docs>, name: &str, value: &str) -> Vec<&'a str> {
    let fitting = shown_commands(all).filter(|(_, docs)| field(docs, name) == value);
    fitting.map(|(command, _)| command.as_str()).collect()
}

fn table_of(differences: &[Difference]) -> String {
    let row = |it: &Difference| format!("| {} | {} | {} |\n", listed(it.commands), it.what, it.why);
    let rows: String = differences.iter().map(row).collect();
    format!("\n| commands | difference | why |\n|---|---|---|\n{rows}")
}

/// Returns a row for each way of comparing replies other than byte for byte, with its commands.
fn inexact_comparisons(all: &BTreeMap<String, Docs>) -> Result<String> {
    let mut by_rule: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, docs) in shown_commands(all) {
        if let Some(rule) = exception(name, docs)? {
            by_rule.entry(rule).or_default().push(name);
        }
    }
    Ok(by_rule.iter().map(|(rule, names)| format!("| {} | {rule} |\n", listed(names))).collect())
}

/// Returns the commands without HELP, and without those that only have subcommands.
fn shown_commands(all: &BTreeMap<String, Docs>) -> impl Iterator<Item = (&String, &Docs)> {
    all.iter().filter(|(name, docs)| !name.ends_with("|HELP") && field(docs, "syntax") != "subcommand")
}

/// Returns how a command is compared with Redis; `None`: byte for byte, or the catalog has the reason.
fn exception(name: &str, docs: &Docs) -> Result<Option<String>> {
    Ok(match (forms::all().find(|form| form.name == name), field(docs, "since")) {
        (Some(_), "") if NEWER.contains(&name) => Some("only with Redis 7.2 or newer".to_owned()),
        (Some(form), _) => rule(form.rule).map(str::to_owned),
        (None, "") if apart(name).is_some() => None,
        (None, "") => bail!(
            "the node has {name}, which is not compared: add a form (tests/src/conformance/forms.rs) or a \
             reason (catalog.rs)"
        ),
        (None, since) => Some(format!("no: new in Redis {since}")),
    })
}

fn rule(rule: Rule) -> Option<&'static str> {
    Some(match rule {
        Rule::Exact => return None,
        Rule::Near => "times may differ by up to 20 s",
        Rule::Unordered | Rule::Entries => "in any order",
        Rule::Walk => "complete scans, in any order; scores as numbers",
        Rule::Sample => "the number of elements, and that the key has them",
        Rule::Described => "except times, `radix-tree-*` and the fields of Redis 8",
        Rule::Presence => "whether it is null",
        Rule::Type => "the type of the reply, and errors",
        Rule::Names => "names, and all values except version, id, mode and modules",
    })
}

/// Lists commands that the node does not have, and checks that it rejects them.
fn rejected(wire: &mut Wire, names: &[&str]) -> Result<String> {
    for name in names {
        let reply = wire.ask(&name.split('|').collect::<Vec<_>>())?;
        if !reply.is_error("ERR unknown") {
            bail!("COMMAND DOCS does not contain {name}, but it is answered {reply:?}");
        }
    }
    Ok(listed(names))
}

/// Lists names in backticks. Adjacent subcommands of one command stand in brackets behind it.
fn listed(names: &[&str]) -> String {
    fn split(name: &str) -> (&str, &str) {
        name.split_once('|').unwrap_or((name, ""))
    }
    let shown = |family: &[&str]| match family {
        ["*"] => "all".to_owned(),
        [name] => format!("`{}`", name.replace('|', " ")),
        _ => {
            let subcommands = family.iter().map(|name| split(name).1).filter(|name| !name.is_empty());
            format!("`{}` ({})", split(family[0]).0, Vec::from_iter(subcommands).join(", "))
        }
    };
    Vec::from_iter(names.chunk_by(|a, b| split(a).0 == split(b).0).map(shown)).join(", ")
}

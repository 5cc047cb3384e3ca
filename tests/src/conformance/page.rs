//! Renders `docs/commands.md`: every command with its syntax, its summary and its comparison with Redis. Asks
//! a running node, so that a new command needs no line here.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use anyhow::{Context, Result, bail};

use super::catalog::{GROUPS, NEWER, apart};
use super::differences::DIFFERENCES;
use super::forms::{self, Rule};
use super::options::LACKING;
use super::reply::Reply;
use super::suites::SUITES;
use super::wire::Wire;

const HEAD: &str = "\
# Commands

The commands of the RESP port, as COMMAND DOCS describes them. Those with subcommands also have HELP. An
unsupported command is rejected as unknown. For administrative commands such as REPLICAOF, the error names
the command to use instead.

A command without keys has a *scope*, which matters behind a load balancer. It shows or changes the state of
its own `connection`, of the `node` that receives it, or of the whole `cluster`. With
`redirect = cluster`, [fewer commands](clients.md#cluster-clients) concern the whole cluster.

`CASKADE_BLESS=1 cargo test --workspace --test clusters the_page_of_commands` rewrites this page.
";

const COMPARISON: &str = "
## Comparison with Redis

Every run of the gate sends 200,000 random commands, valid and invalid, alone and within transactions, in
RESP2 and RESP3, to a node and to Debian's `redis-server` 7.0. Collections, databases and newer commands are
compared with Redis 8.8, also in scripts. The gate also tries each option that COMMAND DOCS of Redis 8.8
names. `CASKADE_CONFORMANCE_COMMANDS=N` and
`CASKADE_CONFORMANCE_SEED=N` run more and others. Replies must be equal **byte for byte**, except:

| commands | compared |
|---|---|
";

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
    let mut page = HEAD.to_owned();
    page.push_str("\n## Known differences\n\n| commands | what differs from Redis | why |\n|---|---|---|\n");
    for difference in DIFFERENCES {
        writeln!(page, "| {} | {} | {} |", listed(difference.commands), difference.what, difference.why)?;
    }
    for (command, options, why) in LACKING {
        writeln!(page, "| {} | it lacks {} | {why} |", shown(command), listed(options))?;
    }
    let of_node: BTreeSet<&str> = has.values().map(|docs| field(docs, "group")).collect();
    let further = of_node.iter().filter(|group| GROUPS.iter().all(|(known, _)| known != *group));
    for (group, of_redis) in GROUPS.iter().copied().chain(further.map(|group| (*group, &[][..]))) {
        writeln!(page, "\n## Group {group}\n")?;
        for (name, docs) in shown_commands(&has).filter(|(_, docs)| field(docs, "group") == group) {
            let syntax = format!("{} {}", name.replace('|', " "), field(docs, "syntax"));
            let scope = docs.get("scope").map(|scope| format!(" ({scope})")).unwrap_or_default();
            let summary = field(docs, "summary").replace(['<', '>'], "");
            writeln!(page, "- `{}`{scope}: {summary}", syntax.trim_end())?;
        }
        let missing: Vec<&str> = of_redis.iter().copied().filter(|name| !has.contains_key(*name)).collect();
        if !missing.is_empty() {
            writeln!(page, "\nUnsupported: {}.", rejected(wire, &missing)?)?;
        }
    }
    page.push_str(COMPARISON);
    let mut by_rule: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, docs) in shown_commands(&has) {
        if let Some(rule) = exception(name, docs)? {
            by_rule.entry(rule).or_default().push(name);
        }
    }
    for (rule, names) in by_rule {
        writeln!(page, "| {} | {rule} |", listed(&names))?;
    }
    page.push_str(
        "\nCommands that cannot be sent at random, such as MIGRATE and QUIT, have their own tests.\n",
    );
    page.push_str(SUITES);
    Ok(page)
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

fn listed(names: &[&str]) -> String {
    names.iter().map(|name| shown(name)).collect::<Vec<_>>().join(", ")
}

fn shown(name: &str) -> String {
    match name {
        "*" => "all".to_owned(),
        name => format!("`{}`", name.replace('|', " ")),
    }
}

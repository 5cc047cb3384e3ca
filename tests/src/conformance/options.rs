//! Tries each option that COMMAND DOCS of Redis names on a node.
//!
//! It draws commands from the documented arguments until Redis accepts one with the option. The node must
//! accept that one, too. Of an option that cannot be sent, the node's own syntax must have the name.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt, SeedableRng};

use super::compare::{Verdict, compare};
use super::forms;
use super::reply::Reply;
use super::wire::{Wire, Words};

/// The options that a node lacks: the command, their names, and the reason.
pub const LACKING: &[(&str, &[&str], &str)] = &[
    (
        "SCRIPT|DEBUG",
        &["SYNC", "YES"],
        "a script may run several times before it commits, so there is no debugger",
    ),
    (
        "XADD",
        &["IDMP", "IDMPAUTO"],
        "a stream keeps no ids of producers; check a key with a TTL in a script instead",
    ),
];

/// Commands that would stop or silence a server, or make it call another one.
const UNSENT: &[&str] =
    &["BGSAVE", "CLIENT|REPLY", "FAILOVER", "MIGRATE", "REPLICAOF", "SHUTDOWN", "SLAVEOF"];
/// Number of the commands that are drawn for one option.
const DRAWS: usize = 300;
/// The commands that create the key of each group.
const KEYS: &[(&str, &str)] = &[
    ("string", "SET key 1"),
    ("bitmap", "SET key 1"),
    ("generic", "RPUSH key 1"),
    ("list", "RPUSH key 1"),
    ("set", "SADD key 1"),
    ("hash", "HSET key 1 1"),
    ("sorted-set", "ZADD key 1 1"),
    ("geo", "GEOADD key 1 1 1"),
    ("stream", "XADD key 1 1 1"),
    ("stream", "XGROUP CREATE key 1 0"),
];

/// A map in the reply to COMMAND DOCS: a command, or an argument.
#[derive(Clone, Copy)]
struct Docs<'a>(&'a Reply);

impl<'a> Docs<'a> {
    fn fields(self) -> impl Iterator<Item = (&'a str, Self)> {
        let pairs = self.0.elements().unwrap_or_default().as_chunks().0;
        pairs.iter().map(|[name, value]| (Self(name).as_text(), Self(value)))
    }

    fn as_text(self) -> &'a str {
        let (Reply::Bulk(text) | Reply::Status(text)) = self.0 else { return "" };
        str::from_utf8(text).unwrap_or_default()
    }

    fn field(self, name: &str) -> Self {
        self.fields().find(|(other, _)| *other == name).map_or(Self(&Reply::Null), |(_, value)| value)
    }

    fn text(self, name: &str) -> &'a str {
        self.field(name).as_text()
    }

    fn list(self, name: &str) -> Vec<Self> {
        self.field(name).0.elements().unwrap_or_default().iter().map(Self).collect()
    }

    /// Returns the commands and subcommands of a whole reply.
    fn commands(self) -> BTreeMap<String, Self> {
        let subcommands = self.fields().flat_map(|(_, docs)| docs.field("subcommands").fields());
        self.fields().chain(subcommands).map(|(name, docs)| (name.to_ascii_uppercase(), docs)).collect()
    }

    fn options(self) -> BTreeSet<&'a str> {
        let inner = self.list("arguments").into_iter().flat_map(Self::options);
        inner.chain([self.text("token")]).filter(|token| !token.is_empty()).collect()
    }

    /// Adds the words of an argument, with this option if it has it.
    fn draw(self, option: &str, random: &mut StdRng, words: &mut Vec<&'a str>) {
        let is_needed = self.options().contains(option);
        let has_flag = |flag: &str| self.list("flags").iter().any(|other| other.as_text() == flag);
        if !is_needed && has_flag("optional") && random.random_ratio(3, 4) {
            return;
        }
        words.extend(Some(self.text("token")).filter(|token| !token.is_empty()));
        let mut inner = self.list("arguments");
        let values: &[&str] = match self.text("type") {
            "oneof" => {
                inner.retain(|choice| {
                    !is_needed || self.text("token") == option || choice.options().contains(option)
                });
                inner = Vec::from_iter(inner.choose(random).copied());
                &[]
            }
            "" | "block" | "pure-token" => &[],
            _ => self.values(),
        };
        let is_repeated = has_flag("multiple") && !has_flag("multiple_token") && random.random_ratio(1, 4);
        for _ in 0..=usize::from(is_repeated) {
            words.extend(values.choose(random));
        }
        inner.into_iter().for_each(|argument| argument.draw(option, random, words));
    }

    fn values(self) -> &'static [&'static str] {
        match (self.text("type"), self.text("name")) {
            ("key", name) if name.starts_with("dest") => &["other"],
            ("key", _) => &["key"],
            (_, "encoding") => &["u8"],
            (_, "username") => &["default"],
            (_, "protover") => &["2"],
            (_, "type" | "category") => &["list"],
            (_, "function-code") => &["#!lua name=some\nredis.register_function('one', function() end)"],
            (_, name) if name.contains("digest") => &["0123456789abcdef"],
            ("string", _) => &["1", "1", "1", "2", "-"],
            _ => &["1"],
        }
    }
}

/// The result of a comparison.
#[derive(Debug, Default)]
pub struct Options {
    /// Number of the options that were sent to the node.
    pub sent: usize,
    /// The other ones, each after its command.
    pub unsent: Vec<String>,
    /// The evidence for each option that the node lacks.
    pub lacking: BTreeMap<String, String>,
}

/// Sends a command on a new connection, with a new key of its group.
fn try_on(addr: &str, group: &str, words: &[&str]) -> Result<Reply> {
    let mut wire = Wire::connect(addr)?;
    let creations = KEYS.iter().filter(|(other, _)| *other == group).map(|(_, command)| *command);
    for command in ["DEL key other"].into_iter().chain(creations) {
        let reply = wire.ask(&Vec::from_iter(command.split(' ')))?;
        ensure!(reply.error().is_none(), "{command}: {reply:?}");
    }
    wire.ask(words)
}

/// Returns the shortest of the drawn commands with this option that a server accepts, and its reply.
fn accepted<'a>(
    addr: &str,
    name: &'a str,
    docs: Docs<'a>,
    option: &str,
) -> Result<Option<(Vec<&'a str>, Reply)>> {
    let mut random = StdRng::seed_from_u64(1);
    let draw = |_| {
        let mut words = Vec::from_iter(name.split('|'));
        docs.draw(option, &mut random, &mut words);
        (words.len(), words)
    };
    for (_, words) in BTreeSet::from_iter((0..DRAWS).filter(|_| !UNSENT.contains(&name)).map(draw)) {
        let reply = try_on(addr, docs.text("group"), &words)?;
        if reply.error().is_none() {
            return Ok(Some((words, reply)));
        }
    }
    Ok(None)
}

/// Tries the options of all commands that Redis and a node have in common.
///
/// # Errors
/// A server cannot be reached.
pub fn compare_options(redis: &str, node: &str) -> Result<Options> {
    let of_redis = Wire::connect(redis)?.ask(&["COMMAND", "DOCS"])?;
    let of_node = Wire::connect(node)?.ask(&["COMMAND", "DOCS"])?;
    let of_node = Docs(&of_node).commands();
    let mut options = Options::default();
    for (name, docs) in &Docs(&of_redis).commands() {
        let Some(syntax) = of_node.get(name).map(|ours| ours.text("syntax")) else { continue };
        let forms =
            format!("{:?}", Vec::from_iter(forms::all().filter(|form| form.name == name))).to_uppercase();
        for option in docs.options() {
            let title = format!("{name} {option}");
            let Some((words, theirs)) = accepted(redis, name, *docs, option)? else {
                if !syntax.split([' ', '[', ']', '<', '>', '|']).any(|word| word.eq_ignore_ascii_case(option))
                {
                    options.lacking.insert(title.clone(), format!("its syntax is {syntax}"));
                }
                options.unsent.push(title);
                continue;
            };
            options.sent += 1;
            let ours = try_on(node, docs.text("group"), &words)?;
            // The random sequences compare the replies for the other options. The id for `*` is a time.
            let is_new =
                words.contains(&"key") && !words.contains(&"*") && !forms.contains(&format!("{option:?}"));
            let command: Words = words.iter().map(|word| word.as_bytes().to_vec()).collect();
            if ours.error().is_some()
                || is_new && compare(&command, &[], &theirs, &ours) == Verdict::Different
            {
                options
                    .lacking
                    .insert(title, format!("{}: {ours:?} in place of {theirs:?}", words.join(" ")));
            }
        }
    }
    Ok(options)
}

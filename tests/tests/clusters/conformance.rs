//! Sends the same commands to a node and to a real `redis-server`. The replies must be equal byte for byte,
//! except for known differences. Also checks that `docs/commands.md` is up to date.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::conformance::described::{self, Descriptions, descriptions};
use caskade_tests::conformance::differences;
use caskade_tests::conformance::families;
use caskade_tests::conformance::options::{LACKING, Options, compare_options};
use caskade_tests::conformance::page::{commands_of, render};
use caskade_tests::conformance::pair::{Mismatch, Pair, Step, shown};
use caskade_tests::conformance::reference::Reference;
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::sequence::{Vocabulary, shrink};
use caskade_tests::conformance::themed::Themes;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Cluster, eventually, with_cluster};

const LIMIT: Duration = Duration::from_secs(60);
/// Commands per sequence; a sequence begins with an empty keyspace.
const SEQUENCE: usize = 400;
const COMMANDS: u64 = 100_000;
/// Commands of a comparison of the families on one node: two sequences of every theme.
const FAMILY_COMMANDS: u64 = 8_600;
/// A command on a collection, which may span nodes, gets the time of this many others.
const FAMILY_TIME_FACTOR: u64 = 10;
/// Time limit per command.
const COMMAND_TIME_MAX: Duration = Duration::from_millis(3);
/// Number of commands with different replies after which the test stops.
const FAILURES_MAX: usize = 12;
const SHRINK_TRIES: usize = 200;

#[test]
fn random_commands_are_answered_as_by_a_cluster_of_redis() {
    let commands = number("CASKADE_CONFORMANCE_COMMANDS", COMMANDS);
    with_cluster(builder().arg("--redirect", "cluster"), limit_for(commands), async |cluster| {
        compare_many(cluster, Reference::start, commands, OF_DATABASES).await
    });
}

/// Commands that a cluster of Redis rejects. The module `databases` compares them with a single server.
const OF_DATABASES: &[&str] = &["MOVE", "SELECT", "SWAPDB"];
/// Those, and the commands that only a node accepts, or describes in its own way.
const BARRED_FROM_SINGLE: &[&str] =
    &["ASKING", "COMMAND", "MOVE", "READONLY", "READWRITE", "SELECT", "SWAPDB"];

/// A node that does not redirect executes commands and transactions with keys of any slots.
#[test]
fn random_commands_are_answered_as_by_a_single_redis() {
    let commands = number("CASKADE_CONFORMANCE_COMMANDS", COMMANDS);
    with_cluster(builder(), limit_for(commands), async |cluster| {
        compare_many(cluster, Reference::start_alone, commands, BARRED_FROM_SINGLE).await
    });
}

/// Pages of this size make a deep tree of a few dozen elements.
const SMALL_PAGES: (&str, &str) = ("--page-bytes", "64");

#[test]
fn collections_on_one_node_are_answered_as_by_redis() {
    compare_families(builder(), 1_000, FAMILY_COMMANDS);
}

#[test]
fn collections_in_small_pages_are_answered_as_by_redis() {
    compare_families(builder().arg(SMALL_PAGES.0, SMALL_PAGES.1), 1_000_000, FAMILY_COMMANDS);
}

#[test]
fn collections_on_three_nodes_are_answered_as_by_redis() {
    let builder = Builder::new(3).sync("never").arg(SMALL_PAGES.0, SMALL_PAGES.1);
    compare_families(builder, 2_000_000, FAMILY_COMMANDS / 2);
}

/// Compares the families with Redis 8. Each test begins at a seed of its own.
fn compare_families(builder: Builder, first_seed: u64, commands: u64) {
    let commands = number("CASKADE_CONFORMANCE_COMMANDS", commands);
    with_cluster(builder, limit_for(commands.saturating_mul(FAMILY_TIME_FACTOR)), async |cluster| {
        let (redis, addrs) = (Reference::start_newer().await?, cluster.addrs());
        for addr in &addrs {
            eventually("the node has collections", LIMIT, async || {
                let length = Wire::connect(addr)?.ask(&["LLEN", "k"])?;
                ensure!(length == Reply::Integer(0), "{length:?}");
                Ok(())
            })
            .await?;
        }
        let mut pair = Pair::new(redis.addr(), &cluster.node(0)?.addr());
        pair.second = addrs.last().context("a node")?.clone();
        pair.compares_events = addrs.len() == 1;
        let only = std::env::var("CASKADE_CONFORMANCE_THEMES").ok();
        let has_theme =
            |name: &str| only.as_ref().is_none_or(|only| only.split(',').any(|other| other == name));
        let themes = Themes::new(has_theme, |name| !is_left_out(name));
        tokio::task::block_in_place(|| {
            compare_seeds(pair, commands, first_seed, |seed| themes.sequence(seed, SEQUENCE))
        })
    });
}

fn limit_for(commands: u64) -> Duration {
    LIMIT + COMMAND_TIME_MAX * u32::try_from(commands).unwrap_or(u32::MAX)
}

/// Bytes as people type them and as broken clients send them. After each the server closes the connection.
const CONVERSATIONS: &[(&str, &[u8])] = &[
    (
        "inline commands",
        b"PING\r\nset {a}1 'a b'\r\nGET {a}1\n\r\n  ECHO \"x\\x41\\n\"\r\nDEL {a}1\r\nQUIT\r\n",
    ),
    ("form feeds and vertical tabs", b"ECHO \x0ca\x0cb\x0bc\r\nECHO 'a'\x0c\r\nQUIT\r\n"),
    ("an inline command whose quotes do not end", b"PING\r\nSET k \"abc\r\n"),
    ("a length that is not a number", b"PING\r\n*1\r\n$abc\r\n"),
    ("a length over the limit", b"*2\r\n$3\r\nGET\r\n$536870913\r\n"),
    ("a negative length", b"*1\r\n$-5\r\n"),
    ("a count that is not a number", b"*x\r\n"),
    ("a count over all limits", b"*2147483648\r\n"),
    ("an argument without its length", b"*1\r\nGET\r\n"),
    ("empty commands", b"*0\r\n*-1\r\n\r\nPING\r\nQUIT\r\n"),
    ("nothing after QUIT is answered", b"PING\r\nQUIT\r\nPING\r\n"),
    (
        "no replies until they are turned on again",
        b"CLIENT REPLY OFF\r\nPING\r\nGET {a}1\r\nNOSUCH\r\nCLIENT REPLY ON\r\nPING\r\nQUIT\r\n",
    ),
    (
        "subscriptions are confirmed in spite of silence",
        b"CLIENT REPLY OFF\r\nSUBSCRIBE a\r\nUNSUBSCRIBE a\r\nPING\r\nCLIENT REPLY ON\r\nQUIT\r\n",
    ),
    (
        "one reply is skipped",
        b"CLIENT REPLY SKIP\r\nECHO a\r\nECHO b\r\nCLIENT REPLY SKIP\r\nNOSUCH\r\nECHO c\r\nQUIT\r\n",
    ),
    (
        "a skip within silence changes nothing",
        b"CLIENT REPLY OFF\r\nCLIENT REPLY SKIP\r\nPING\r\nPING\r\nCLIENT REPLY ON\r\nQUIT\r\n",
    ),
    (
        "RESP3 and back",
        b"HELLO 3 SETNAME me x\r\nGET {a}1\r\nRESET\r\nGET {a}1\r\nCLIENT GETNAME\r\nQUIT\r\n",
    ),
];

#[test]
fn typed_and_broken_input_is_answered_as_by_redis() {
    beside_redis(LIMIT, async |cluster, redis| {
        let node = cluster.node(0)?.addr();
        tokio::task::block_in_place(|| {
            for (what, bytes) in CONVERSATIONS {
                let answer = |addr: &str| {
                    let mut wire = Wire::connect(addr)?;
                    wire.send(bytes)?;
                    wire.read_to_end()
                };
                let theirs = answer(redis.addr()).with_context(|| format!("redis-server, {what}"))?;
                let ours = answer(&node).with_context(|| format!("the node, {what}"))?;
                let shown = |bytes: &[u8]| bytes.escape_ascii().to_string();
                ensure!(
                    theirs == ours,
                    "{what}:\n  redis:   {}\n  caskade: {}",
                    shown(&theirs),
                    shown(&ours)
                );
            }
            Ok(())
        })
    });
}

#[test]
fn command_info_is_that_of_redis() {
    beside_redis(LIMIT, async |cluster, redis| {
        let ours = without_wording(descriptions(&cluster.node(0)?.addr())?);
        let mut theirs = without_wording(descriptions(redis.addr())?);
        // Redis 7.2 has this arity; Debian's 7.0 requires one argument more.
        for name in ["command|getkeys", "command|getkeysandflags"] {
            let entry = theirs.get_mut(name).with_context(|| format!("redis-server has no {name}"))?;
            entry.insert("arity", Reply::Integer(-3));
        }
        let mut newer = without_wording(descriptions(Reference::start_newer().await?.addr())?);
        // Redis 8 has WAIT in the category `blocking`, and 7.0 has not.
        let categories = newer["wait"]["ACL categories"].clone();
        theirs.get_mut("wait").context("redis-server has no WAIT")?.insert("ACL categories", categories);
        let (common, mut different) = described::compare(&theirs, &ours);
        ensure!(common > 240, "{common} commands and subcommands in common");
        // Redis 8 describes the commands that 7.0 lacks, and those whose description was corrected since.
        newer.retain(|name, _| families::all().any(|form| form.name.eq_ignore_ascii_case(name)));
        for (name, entry) in &mut newer {
            for (field, value) in theirs.get(name).into_iter().flatten() {
                if ours.get(name).is_some_and(|ours| ours.get(field) == Some(value)) {
                    entry.insert(field, value.clone());
                }
            }
        }
        different.retain(|line| line.split_once(',').is_none_or(|(name, _)| !newer.contains_key(name)));
        different.extend(described::compare(&newer, &ours).1);
        ensure!(different.is_empty(), "{} fields differ:\n{}", different.len(), different.join("\n"));
        Ok(())
    });
}

#[test]
fn each_option_of_redis_is_accepted_or_listed() {
    with_cluster(builder(), limit_for(COMMANDS), async |cluster| {
        let redis = Reference::start_newer().await?;
        let node = cluster.node(0)?.addr();
        let Options { sent, unsent, mut lacking } =
            tokio::task::block_in_place(|| compare_options(redis.addr(), &node))?;
        ensure!(sent > 400, "only {sent} options were sent, and not {unsent:?}");
        for (command, options, _) in LACKING {
            for option in *options {
                ensure!(
                    lacking.remove(&format!("{command} {option}")).is_some(),
                    "{command} has {option}, which is listed"
                );
            }
        }
        ensure!(lacking.is_empty(), "build these options, or add them to `LACKING`: {lacking:#?}");
        Ok(())
    });
}

/// Empties the notes of key specifications, which are prose for people. That a note exists still counts.
fn without_wording(mut described: Descriptions) -> Descriptions {
    for entry in described.values_mut() {
        let Some(Reply::Many(_, specifications)) = entry.get_mut("key specifications") else { continue };
        for specification in specifications {
            if let Reply::Many(_, fields) = specification
                && let [Reply::Bulk(name), Reply::Bulk(note), ..] = &mut fields[..]
                && name == b"notes"
            {
                note.clear();
            }
        }
    }
    described
}

/// Rules for ACL SETUSER: each list is one call for a new user.
const ACL_RULES: &[&[&str]] = &[
    &["on", ">p", "~a*", "+get"],
    &["(~a* +get)"],
    &["(~a*", "+get)"],
    &["(", "~a*", "+get", ")"],
    &["()"],
    &["(~a) (~b)"],
    &["(~a)", "(~b +@read -get)"],
    &["(~a", "+get"],
    &["(+nosuch)"],
    &["((~a))"],
    &["(~a)b +get)"],
    &["(~a)", "+get)"],
    &["(on)"],
    &["(>p)"],
    &["(%R~a %W~b %RW~c)"],
    &["(%X~a)"],
    &["(allkeys ~a)"],
    &["(allkeys +@all)"],
    &["(resetkeys ~a resetchannels &ch)"],
    &["~a*", "%R~b", "clearselectors"],
    &["%R~a", "%W~a"],
    &["+config|get"],
    &["+config|nosuch"],
    &["+select|0"],
    &["allkeys", "~a"],
    &["+@nosuch"],
];

#[test]
fn acl_rules_are_accepted_and_rejected_as_by_redis() {
    beside_redis(LIMIT, async |cluster, redis| {
        let (mut ours, mut theirs) = (Wire::connect(&cluster.node(0)?.addr())?, Wire::connect(redis.addr())?);
        for (number, rules) in ACL_RULES.iter().enumerate() {
            let user = format!("user{number}");
            let mut answers = Vec::new();
            for wire in [&mut theirs, &mut ours] {
                let set = wire.ask(&[&["ACL", "SETUSER", user.as_str()], *rules].concat())?;
                let user = wire.ask(&["ACL", "GETUSER", &user])?;
                // Skip flags, which differ: compare keys, commands and selectors.
                let fields = user.elements().map(|fields| fields.get(4..).unwrap_or_default().to_vec());
                answers.push((set, fields));
            }
            ensure!(answers.first() == answers.last(), "{rules:?}: {answers:?}");
        }
        // Redis accepts this rule, and then cannot load the file that it saves.
        let refused = ours.ask(&["ACL", "SETUSER", "alice", "(~bar))"])?;
        ensure!(refused.is_error("ERR Error in ACL SETUSER modifier"), "{refused:?}");
        Ok(())
    });
}

#[test]
fn the_page_of_commands_is_up_to_date() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        caskade_tests::pages::check(
            "docs/commands.md",
            &render(&mut Wire::connect(&cluster.node(0)?.addr())?)?,
        )
    });
}

fn beside_redis(limit: Duration, test: impl AsyncFnOnce(&Cluster, &Reference) -> Result<()>) {
    with_cluster(builder(), limit, async |cluster| match Reference::available()? {
        true => test(cluster, &Reference::start().await?).await,
        false => Ok(()),
    });
}

/// The tests compare replies, not durability: no fsync.
fn builder() -> Builder {
    Builder::new(1).sync("never")
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

async fn compare_many(
    cluster: &Cluster,
    start: impl AsyncFnOnce() -> Result<Reference>,
    commands: u64,
    barred: &[&str],
) -> Result<()> {
    if !Reference::available()? {
        return Ok(());
    }
    let redis = start().await?;
    let pair = Pair::new(redis.addr(), &cluster.node(0)?.addr());
    tokio::task::block_in_place(|| compare_pair(pair, commands, barred))
}

fn is_left_out(name: &str) -> bool {
    std::env::var("CASKADE_CONFORMANCE_WITHOUT")
        .is_ok_and(|names| names.split(',').any(|other| other == name))
}

fn compare_pair(pair: Pair, commands: u64, barred: &[&str]) -> Result<()> {
    let has = |addr: &str| commands_of(&mut Wire::connect(addr)?);
    let (theirs, ours) = (has(&pair.theirs)?, has(&pair.ours)?);
    let is_barred = |name: &str| {
        let command = name.split(['|', ' ']).next().unwrap_or(name);
        barred.iter().any(|barred| command.eq_ignore_ascii_case(barred))
    };
    let wanted = |name: &str| !is_barred(name) && !is_left_out(name);
    let vocabulary = Vocabulary::new(|name| theirs.contains(name) && ours.contains(name) && wanted(name));
    compare_seeds(pair, commands, 1, |seed| vocabulary.sequence(seed, SEQUENCE))
}

fn compare_seeds(mut pair: Pair, commands: u64, first: u64, draw: impl Fn(u64) -> Vec<Step>) -> Result<()> {
    let first = number("CASKADE_CONFORMANCE_SEED", first);
    let (began, mut failures) = (Instant::now(), BTreeMap::new());
    let mut done = 0;
    for seed in first.. {
        if done >= commands || failures.len() >= FAILURES_MAX {
            break;
        }
        let steps = draw(seed);
        let outcome = pair.run(&steps).with_context(|| format!("seed {seed}"))?;
        done += outcome.as_ref().map_or(steps.len(), |mismatch| mismatch.index + 1) as u64;
        if let Some(mismatch) = outcome {
            let name = command_name(&steps, &mismatch);
            if let Entry::Vacant(place) = failures.entry(name) {
                place.insert(shrunk(&mut pair, steps, &mismatch, seed)?);
            }
        }
    }
    let mut log = std::io::stderr().lock();
    writeln!(log, "{done} commands from seed {first} in {:?}", began.elapsed())?;
    for (difference, met) in differences::all().zip(&pair.known).filter(|(_, met)| **met > 0) {
        writeln!(log, "known difference, seen {met} times: {:?}: {}", difference.commands, difference.what)?;
    }
    if failures.is_empty() {
        return Ok(());
    }
    let texts: Vec<String> = failures.into_values().collect();
    bail!("the replies differ for {} commands:\n\n{}", texts.len(), texts.join("\n"))
}

fn command_name(steps: &[Step], mismatch: &Mismatch) -> String {
    let words = steps.get(mismatch.index).map(|step| step.words.as_slice()).unwrap_or_default();
    let form = caskade_tests::conformance::forms::form_of(words);
    form.map_or_else(|| shown(&words.iter().take(1).cloned().collect()), |form| form.name.to_owned())
}

/// Shrinks a sequence that ends in different replies to the same command; returns it as text.
fn shrunk(pair: &mut Pair, mut steps: Vec<Step>, found: &Mismatch, seed: u64) -> Result<String> {
    let name = command_name(&steps, found);
    steps.truncate(found.index + 1);
    let same = |pair: &mut Pair, steps: &[Step]| match pair.run(steps) {
        Ok(Some(mismatch)) => command_name(steps, &mismatch) == name,
        _ => false,
    };
    let steps = shrink(steps, SHRINK_TRIES, |fewer| same(pair, fewer));
    let mismatch = pair.run(&steps)?.unwrap_or_else(|| found.clone());
    let mut text = format!("seed {seed}, shrunk to {} commands:\n", steps.len());
    for step in &steps {
        text.push_str(&format!("  {}> {}\n", step.connection, shown(&step.words)));
    }
    text.push_str(&format!("  redis:   {:?}\n  caskade: {:?}\n", mismatch.theirs, mismatch.ours));
    Ok(text)
}

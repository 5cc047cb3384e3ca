//! Each write of each supported server, with values at the edges of its arguments, is replayed from the
//! server's append-only file. `import --follow` has the same replay.
//!
//! The oracle is the server. Where it does not log all of an effect, it is the server after a reload.

mod cases;
mod facts;

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::{Wire, Words};
use caskade_tests::{eventually, run_for};
use serde_json::json;
use tokio::task::spawn_blocking;

use self::cases::{Case, Size, cases, forms, samples, words};
use self::facts::{Abilities, Facts, ask_all, elements, text};
use super::collections::{REDIS_6, REDIS_8};
use super::follower::{Follower, PROMPT};
use super::{LIMIT, Redis, with_node};

const REDIS_7: &str = "redis-server";
const VALKEY: &str = "valkey-server";
/// Small nodes let an approximate trim remove entries of a short stream.
const FLAGS: &str = "--proto-max-bulk-len 1mb --maxmemory 1gb --stream-node-max-entries 2 --appendfsync no \
                     --auto-aof-rewrite-percentage 0";
/// The writes without a form. MIGRATE is logged as DEL, FUNCTION changes no key, and the others move slots,
/// which ends an import.
const WITHOUT_FORM: &str = "migrate function|delete function|flush function|load function|restore trimslots \
                            cluster|flushslot";
/// Differences that a failure shows.
const SHOWN_MAX: usize = 30;

fn is_left_out(program: &str, case: &Case, size: Size) -> bool {
    let line = case.line();
    let is = |name: &str| line.to_ascii_uppercase().contains(name);
    match program {
        // It crashes on sums beyond 63 bits, and when the first member that ZRANGESTORE stores is long.
        REDIS_6 => {
            (is("SETRANGE ") || is("SORT ") && is("LIMIT ")) && is(" 92233720368547758")
                || is("ZRANGESTORE ") && size == Size::Paged
        }
        // The last test shows that the replay stops.
        VALKEY => is("ZRANGESTORE ") && is("LIMIT -"),
        _ => false,
    }
}

/// A server that gets the cases.
struct Source {
    program: &'static str,
    wire: Wire,
    payload: Vec<u8>,
    /// The cases that were sent. The index of each begins the names of its keys.
    sent: Vec<(Case, Size)>,
    /// The names of the commands that it has accepted, also with their subcommands.
    accepted: BTreeSet<String>,
}

impl Source {
    /// Returns the commands of the next case, with those that copy its keys; and these keys.
    fn commands(&self, case: &Case, size: Size) -> (Vec<Words>, BTreeSet<String>) {
        let number = self.sent.len();
        let own =
            BTreeSet::from_iter(case.commands.iter().flatten().filter_map(|word| word.strip_prefix('@')));
        let copies = own.iter().map(|name| words(&format!("COPY {size:?}:{name} {number}:{name}")));
        let word = |word: &String| match (word.strip_prefix('@'), word.strip_prefix('&')) {
            (Some(name), _) => format!("{number}:{name}").into_bytes(),
            (_, Some(name)) => format!("{size:?}:{name}").into_bytes(),
            _ if word == "DUMPED" => self.payload.clone(),
            _ => word.clone().into_bytes(),
        };
        let mut commands = Vec::from_iter(case.commands.iter().map(|it| Vec::from_iter(it.iter().map(word))));
        let line = case.line().to_ascii_uppercase();
        // In a transaction, no command waits.
        if ["BL", "BR", "BZ", "XREADGROUP"].iter().any(|name| line.starts_with(name)) {
            commands = [vec![words("MULTI")], commands, vec![words("EXEC")]].concat();
        }
        (copies.chain(commands).collect(), own.iter().map(|name| format!("{number}:{name}")).collect())
    }

    /// Sends cases, and returns those that the server accepts. It deletes the keys of the others.
    fn send(&mut self, cases: &[Case], size: Size) -> Result<Vec<Case>> {
        let mut pipeline = Vec::new();
        let mut sent = Vec::new();
        for case in cases.iter().filter(|case| size <= case.up_to && !is_left_out(self.program, case, size)) {
            let (commands, keys) = self.commands(case, size);
            sent.push((case, pipeline.len()..pipeline.len() + commands.len(), keys));
            pipeline.extend(commands);
            self.sent.push((case.clone(), size));
        }
        let replies = ask_all(&mut self.wire, &pipeline)?;
        let has_failed =
            |reply: &Reply| [reply].into_iter().chain(elements(reply)).any(|it| it.error().is_some());
        let mut accepted = Vec::new();
        let mut deletion = words("DEL");
        for (case, places, keys) in sent {
            if replies[places].iter().any(has_failed) {
                deletion.extend(keys.into_iter().map(String::into_bytes));
                continue;
            }
            let names = case
                .commands
                .iter()
                .flat_map(|words| [words[0].clone(), words[..2.min(words.len())].join("|")]);
            self.accepted.extend(names.map(|name| name.to_ascii_lowercase()));
            accepted.push(case.clone());
        }
        ask_all(&mut self.wire, &[deletion])?;
        Ok(accepted)
    }

    fn send_form(&mut self, form: &str) -> Result<()> {
        let cases = cases(form);
        let accepted = self.send(&cases, Size::Small)?;
        if form.contains('@') {
            self.send(&cases, Size::Absent)?;
            self.send(&accepted, Size::Paged)?;
        }
        Ok(())
    }

    /// Checks that the server has accepted a case of each write that it has.
    fn check_writes(&mut self) -> Result<()> {
        let table = self.wire.ask(&["COMMAND"])?;
        let subcommands = elements(&table).iter().filter_map(|row| elements(row).get(9)).flat_map(elements);
        let rows = elements(&table).iter().chain(subcommands).map(elements);
        let writes = rows.filter(|row| elements(&row[2]).iter().any(|flag| text(flag) == b"write"));
        let mut names =
            Vec::from_iter(writes.map(|row| String::from_utf8_lossy(text(&row[0])).to_lowercase()));
        ensure!(names.len() > 90, "COMMAND lists only {names:?}");
        names.retain(|name| !self.accepted.contains(name) && !WITHOUT_FORM.split(' ').any(|it| it == name));
        ensure!(names.is_empty(), "forms.txt has no form that the server accepts of {names:?}");
        Ok(())
    }
}

/// Sends all cases, and returns them.
fn send_all(program: &'static str, addr: &str) -> Result<Vec<(Case, Size)>> {
    let mut wire = Wire::connect(addr)?;
    wire.ask(&["RPUSH", "dumped", "a", "b"])?;
    let payload = text(&wire.ask(&["DUMP", "dumped"])?).to_vec();
    let mut source = Source { program, wire, payload, sent: Vec::new(), accepted: BTreeSet::new() };
    let (of_keys, of_databases): (Vec<&str>, Vec<&str>) = forms().partition(|form| form.contains('@'));
    of_databases.into_iter().try_for_each(|form| source.send_form(form).context(form))?;
    ask_all(&mut source.wire, &[samples(Size::Small), samples(Size::Paged)].concat())?;
    of_keys.into_iter().try_for_each(|form| source.send_form(form).context(form))?;
    source.check_writes()?;
    // This logs the keys that have expired, so that the file does not grow while it is read.
    source.wire.ask(&["SCAN", "0", "COUNT", "10000000"])?;
    Ok(source.sent)
}

/// Returns a line for each key of the node that equals neither that of the server, nor that of its file.
fn differences(source: &str, node: &str, abilities: Abilities, sent: &[(Case, Size)]) -> Result<Vec<String>> {
    let expected = facts::read(source, abilities, |_, _| true)?;
    ensure!(expected.len() > 3000, "the source has only {} keys", expected.len());
    let found = facts::read(node, abilities, |_, _| true)?;
    let differs = |oracle: &Facts, key: &(u8, Vec<u8>)| !abilities.are_equal(oracle.get(key), found.get(key));
    let keys = BTreeSet::from_iter(expected.keys().chain(found.keys()).filter(|key| differs(&expected, key)));
    let reply = Wire::connect(source)?.ask(&["DEBUG", "LOADAOF"])?;
    ensure!(reply.error().is_none(), "{reply:?}");
    let loaded = facts::read(source, abilities, |database, key| keys.contains(&(database, key.to_vec())))?;
    let line = |key: &(u8, Vec<u8>)| {
        let name = String::from_utf8_lossy(&key.1);
        let case = name.split(':').next().and_then(|number| sent.get(number.parse::<usize>().ok()?));
        let case = case.map(|(case, size)| (case.line(), size));
        let [found, expected] = [&found, &expected].map(|facts| format!("{:?}", facts.get(key)));
        format!("{case:?}: {name} of database {} is {found:.300} instead of {expected:.300}", key.0)
    };
    Ok(keys.iter().copied().filter(|key| differs(&loaded, key)).map(line).collect())
}

/// Starts a server whose append-only file begins with a dump, which names its version.
async fn start(program: &str) -> Result<Redis> {
    let debug = if program == REDIS_6 { "" } else { "--enable-debug-command yes" };
    let mut redis = Redis::start_as(program, &format!("{FLAGS} {PROMPT} {debug}")).await?;
    redis.server.run("CONFIG SET appendonly yes").await?;
    eventually("the file has its dump", LIMIT, async || {
        let info: String = redis.server.ask("INFO persistence").await?;
        ensure!(info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0"));
        Ok(())
    })
    .await?;
    Ok(redis)
}

fn replay_edges(program: &'static str) {
    with_node(async |node, _| {
        let redis = start(program).await?;
        let addr = redis.server.addr.clone();
        let sent = spawn_blocking(move || send_all(program, &addr)).await??;
        let file = redis.folder.path(if program == REDIS_6 { "appendonly.aof" } else { "appendonlydir" });
        let import = run_for(node.command(&["import", &file, "--skip-types"])?, LIMIT).await?;
        let abilities = Abilities {
            is_redis_6: program == REDIS_6,
            expires_fields: [REDIS_8, VALKEY].contains(&program),
        };
        let [source, node] = [&redis.server, &*node].map(|server| server.addr.clone());
        let lines = spawn_blocking(move || differences(&source, &node, abilities, &sent)).await??;
        let shown = lines[..lines.len().min(SHOWN_MAX)].join("\n");
        ensure!(
            lines.is_empty() && import.code == Some(0),
            "{} keys differ:\n{shown}\n{import:?}",
            lines.len()
        );
        Ok(())
    });
}

#[test]
fn writes_of_redis_6_are_replayed_at_the_edges_of_their_arguments() {
    replay_edges(REDIS_6);
}

#[test]
fn writes_of_redis_7_are_replayed_at_the_edges_of_their_arguments() {
    replay_edges(REDIS_7);
}

#[test]
fn writes_of_redis_8_are_replayed_at_the_edges_of_their_arguments() {
    replay_edges(REDIS_8);
}

#[test]
fn writes_of_valkey_9_are_replayed_at_the_edges_of_their_arguments() {
    replay_edges(VALKEY);
}

/// Redis 6.2 computes the expiries that it writes to its file, but sends its replicas the client's seconds.
#[test]
fn follower_computes_as_the_version_of_its_source() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start_as(REDIS_6, PROMPT).await?;
        let mut follower = Follower::following(&node.addr, &format!("import {url}")).await?;
        server
            .run(
                "SET late 1; EXPIREAT late 18446748176153552; XADD jobs 1 a b; XGROUP CREATE jobs g 0; \
                 XREADGROUP GROUP g one STREAMS jobs >; XDEL jobs 1; XCLAIM jobs g other 0 1 JUSTID",
            )
            .await?;
        follower.finish("").await?;
        ensure!(node.ask::<u64>("PEXPIRETIME late").await? == 4_102_444_000_384);
        ensure!(node.ask::<Vec<redis::Value>>("XPENDING jobs g - + 9 other").await?.len() == 1);
        Ok(())
    });
}

#[test]
fn write_whose_result_only_the_source_knows_is_named_with_its_key() {
    with_node(async |node, _| {
        let Redis { server, folder, url, .. } = &mut start(VALKEY).await?;
        let mut follower = Follower::following(&node.addr, &format!("import {url}")).await?;
        server
            .run(
                "ZADD ranks 1 a 2 b; SET range old; ZRANGESTORE range ranks 0 9 BYSCORE LIMIT -1 1; \
                 SADD tied a b; SORT tied BY absent:* ALPHA STORE sorted; GEOADD places 1 1 a; \
                 GEOSEARCHSTORE within places BYPOLYGON 3 0 0 0 5 5 0; \
                 ZADD mixed 1 b 2 a 3 c; ZREMRANGEBYLEX mixed [b [c; SET last 1",
            )
            .await?;
        follower.ends(2, "ZRANGESTORE range").await?;
        node.run("FLUSHALL").await?;
        let report = node.import(1, &[&folder.path("appendonlydir")]).await?;
        let named = ["ZRANGESTORE range", "SORT tied", "GEOSEARCHSTORE within", "ZREMRANGEBYLEX mixed"];
        for (command, key) in named.iter().filter_map(|words| words.split_once(' ')) {
            ensure!(report["skipped_examples"][format!("command {command}")] == json!([key]), "{report}");
        }
        ensure!(node.ask::<Vec<String>>("KEYS *").await? == ["last"]);
        Ok(())
    });
}

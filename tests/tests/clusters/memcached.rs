//! The memcached port: answers like memcached's, the same keys as for Redis clients, through any node.

mod binary;
mod order;

use std::iter;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use caskade_tests::memcached::compare::Pair;
use caskade_tests::memcached::differences::{DIFFERENCES, Difference};
use caskade_tests::memcached::document::document;
use caskade_tests::memcached::steps::steps;
use caskade_tests::memcached::{Line, Memcached};
use caskade_tests::{Builder, Python, run_for, tools, with_cluster};
use redis::cmd;

const LIMIT: Duration = Duration::from_secs(240);
/// Commands per sequence; all keys are removed after it.
const SEQUENCE: usize = 500;
/// Minimum number of commands sent to both servers.
const COMMANDS_MIN: usize = 60_000;

#[test]
fn random_commands_are_answered_as_by_memcached() {
    // On several nodes the commands of a batch share transactions and rounds of reads.
    for (builder, commands) in [(one_node(), COMMANDS_MIN), (three_nodes(), COMMANDS_MIN / 10)] {
        with_cluster(builder, LIMIT, async |cluster| {
            let Some(memcached) = Memcached::start()? else { return Ok(()) };
            let mut pair = Pair::connect(&cluster.node(0)?.memcached_addr(), memcached.addr())?;
            seeds(commands)?.into_iter().try_for_each(|seed| compare(&mut pair, seed))
        });
    }
}

/// Returns the seeds of the sequences with so many commands.
fn seeds(commands: usize) -> Result<Vec<u64>> {
    Ok(match std::env::var("CASKADE_MEMCACHED_SEED") {
        Ok(seed) => vec![seed.parse()?],
        Err(_) => (1..=commands.div_ceil(SEQUENCE) as u64).collect(),
    })
}

/// Sends commands together, and returns their answers.
fn ask(line: &mut Line, commands: &str) -> Result<String> {
    Ok(String::from_utf8_lossy(&line.ask(&[commands.into()])?.concat()).into_owned())
}

fn compare(pair: &mut Pair, seed: u64) -> Result<()> {
    let steps = steps(seed, SEQUENCE);
    if let Some(found) = pair.run(&steps)? {
        let difference = pair.shrink(steps, found)?;
        bail!("CASKADE_MEMCACHED_SEED={seed}: {difference}");
    }
    Ok(())
}

#[test]
fn md_empties_a_value_and_hands_the_right_to_recache_back_as_dalli_asks() {
    with_cluster(one_node(), LIMIT, async |cluster| {
        let line = &mut Line::connect(&cluster.node(0)?.memcached_addr())?;
        for (commands, answers) in [
            ("md none x\r\nmg none\r\n", "NF\r\nEN\r\n"),
            ("set a 7 100 1\r\n5\r\nmd a x\r\nmg a s f t\r\n", "STORED\r\nHD\r\nHD s0 f0 t-1\r\n"),
            ("md a x C1\r\nmd a I T30 x q\r\nmg a s t\r\nmg a\r\n", "EX\r\nHD s0 t30 X W\r\nHD Z X\r\n"),
            ("mg a x\r\n", "CLIENT_ERROR invalid flag\r\n"),
        ] {
            let found = ask(line, commands)?;
            ensure!(found == answers, "{commands:?}: {found:?}");
        }
        let cas = String::from_iter(ask(line, "mg a c\r\n")?.chars().filter(char::is_ascii_digit));
        ensure!(ask(line, &format!("md a C{cas} E1 I\r\n"))?.starts_with("CLIENT_ERROR a cas value"));
        let found = ask(line, &format!("md a C{cas} E{cas} I\r\nmg a\r\n"))?;
        ensure!(found == "HD\r\nHD X W\r\n", "{found:?}");
        Ok(())
    });
}

/// Describes a node without fsync, because these tests kill no node.
fn one_node() -> Builder {
    Builder::new(1).sync("never")
}

fn three_nodes() -> Builder {
    Builder::new(3).sync("never")
}

#[test]
fn known_differences_are_as_documented() {
    let builder = one_node().arg("--max-value-bytes", "1M");
    with_cluster(builder, LIMIT, async |cluster| {
        let Some(memcached) = Memcached::start()? else { return Ok(()) };
        for known in DIFFERENCES.iter().filter(|known| !known.send.is_empty()) {
            let ours = last_answer(&cluster.node(0)?.memcached_addr(), known)?;
            let theirs = last_answer(memcached.addr(), known)?;
            ensure!(ours.starts_with(known.caskade), "{}: Caskade answers {ours:?}", known.about);
            ensure!(
                !known.caskade.is_empty() || ours.is_empty(),
                "{}: Caskade answers {ours:?}",
                known.about
            );
            ensure!(theirs.starts_with(known.memcached), "{}: memcached answers {theirs:?}", known.about);
            ensure!(ours != theirs, "{} is not a difference: {ours:?}", known.about);
        }
        Ok(())
    });
}

/// Returns the answer to the last of the commands that show a difference.
fn last_answer(addr: &str, known: &Difference) -> Result<String> {
    let mut line = Line::connect(addr)?;
    let (mut cas, mut last) = (String::new(), String::new());
    for command in iter::once(&"flush_all\r\n").chain(known.send) {
        let bytes = command.replace("{cas}", &cas).replace("{700K}", &"x".repeat(700 << 10));
        let bytes = bytes.replace("{2M}", &"x".repeat(2 << 20)).into_bytes();
        let answer = line.ask(&[bytes])?.pop().unwrap_or_default();
        last = String::from_utf8_lossy(&answer).into_owned();
        if let Some(unique) = last.lines().next().and_then(|line| line.split(' ').nth(4)) {
            cas = unique.to_owned();
        }
    }
    Ok(last)
}

#[test]
fn document_is_up_to_date() -> Result<()> {
    caskade_tests::pages::check("docs/memcached.md", &document())
}

#[test]
fn same_keys_are_seen_by_both_kinds_of_clients() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        let (mut redis, mut line) = (node.client().await?, Line::connect(&node.memcached_addr())?);
        let mut ask = |command: &str| ask(&mut line, command);
        ensure!(ask("set k 9 100 2\r\n41\r\n")? == "STORED\r\n");
        let number: i64 = redis.ask(cmd("INCR").arg("k")).await?;
        ensure!(number == 42);
        let left: i64 = redis.ask(cmd("TTL").arg("k")).await?;
        ensure!((95..=100).contains(&left), "{left}");
        ensure!(
            ask("get k\r\n")? == "VALUE k 9 2\r\n42\r\nEND\r\n",
            "a write of a Redis client lost the flags"
        );
        let _: String = redis.ask(cmd("SET").arg("two words").arg("x")).await?;
        ensure!(ask("mg dHdvIHdvcmRz b v\r\n")? == "VA 1\r\nx\r\n");
        ensure!(ask("set quick 0 1 1\r\nx\r\n")? == "STORED\r\n");
        std::thread::sleep(Duration::from_millis(1200));
        ensure!(ask("get quick\r\n")? == "END\r\n");
        ensure!(ask("flush_all\r\n")? == "OK\r\n");
        let keys: i64 = redis.ask(&cmd("DBSIZE")).await?;
        ensure!(keys == 0, "{keys} keys are left");
        Ok(())
    });
}

#[test]
fn delayed_flush_outlasts_its_node() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let mut line = Line::connect(&cluster.node(0)?.memcached_addr())?;
        ensure!(ask(&mut line, "set k 0 0 1\r\nx\r\n")? == "STORED\r\n");
        ensure!(ask(&mut line, "flush_all 3\r\n")? == "OK\r\n");
        ensure!(ask(&mut line, "mg k\r\n")? == "HD\r\n");
        cluster.node_mut(0)?.kill9()?;
        cluster.node_mut(0)?.restart().await?;
        let mut line = Line::connect(&cluster.node(0)?.memcached_addr())?;
        caskade_tests::eventually("the key is removed", Duration::from_secs(30), async || {
            ensure!(ask(&mut line, "mg k\r\n")? == "EN\r\n");
            Ok(())
        })
        .await?;
        ensure!(ask(&mut line, "set k 0 0 1\r\nx\r\n")? == "STORED\r\n");
        tokio::time::sleep(Duration::from_secs(1)).await;
        ensure!(ask(&mut line, "mg k\r\n")? == "HD\r\n", "the flush has run again");
        Ok(())
    });
}

#[test]
fn pymemcache_works_with_one_node_and_with_three() {
    python_script("pymemcache", "with_pymemcache.py");
}

#[test]
fn python_memcached_works_with_one_node_and_with_three() {
    python_script("python-memcached", "with_python_memcached.py");
}

#[test]
fn meta_memcache_works_with_one_node_and_with_three() {
    python_script("meta-memcache", "with_meta_memcache.py");
}

#[test]
fn php_and_its_sessions_work_with_one_node_and_with_three() {
    let probe = ["-r", "exit(extension_loaded('memcached') ? 0 : 1);"];
    script_of("php", "php-memcached", probe, "with_php_memcached.php");
}

#[test]
fn dalli_works_with_one_node_and_with_three() {
    script_of("ruby", "ruby-dalli", ["-e", "require 'dalli'"], "with_dalli.rb");
}

/// Runs a script against one node, then against three. `probe` succeeds if Debian's `package` is installed.
fn script_of(interpreter: &str, package: &str, probe: [&str; 2], script: &str) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(script);
    for builder in [one_node(), three_nodes()] {
        with_cluster(builder, LIMIT, async |cluster| {
            let mut command = tools::command(interpreter)?;
            command.args(probe);
            let found = run_for(command, LIMIT).await?.success();
            found
                .with_context(|| format!("no client library (Debian: {package})"))
                .map_err(tools::missing)?;
            let mut command = tools::command(interpreter)?;
            command.arg(&script).args(cluster.nodes().iter().map(|node| node.memcached_addr()));
            let printed = run_for(command, LIMIT).await?.success()?;
            ensure!(printed.trim() == "ok", "{printed}");
            Ok(())
        });
    }
}

/// Runs a script that uses `package` against one node, then against three.
fn python_script(package: &str, script: &str) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(script);
    for nodes in [1, 3] {
        with_cluster(Builder::new(nodes).sync("interval:20"), LIMIT, async |cluster| {
            let Some(python) = Python::with(&[package]).await? else { return Ok(()) };
            let addrs = cluster.nodes().iter().map(|node| node.memcached_addr());
            let printed = python.run(&script, addrs).await?;
            ensure!(printed.trim() == "ok", "{printed}");
            Ok(())
        });
    }
}

//! A cluster follows the commands of the conformance generator, under faults. The oracle is a real replica:
//! a primary does not replicate every counter and idle consumer of a stream's groups. Some servers then
//! follow the cluster, while that gets such commands.

use std::ops::Range;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::conformance::pair::CONNECTIONS;
use caskade_tests::conformance::sequence::Vocabulary;
use caskade_tests::conformance::themed::Themes;
use caskade_tests::conformance::wire::{Wire, encoded};
use caskade_tests::{Builder, eventually, size, with_cluster};

use super::collections::{REDIS_6, REDIS_8, fill};
use super::cutter::{Cutter, PSYNC};
use super::follower::{Follower, PROMPT};
use super::{LIMIT, Redis, Server};

/// Commands of one sequence.
const STEPS: usize = 150;
/// Moves the keys of a sequence into a database that the generator does not use. There, no later command
/// hides a wrong value.
const ARCHIVE: &str = "for _, number in ipairs({0, 1, 15}) do \
        redis.call('SELECT', number) \
        for _, key in ipairs(redis.call('KEYS', '*')) do \
            local name = ARGV[1] .. ':' .. number .. ':' .. key \
            redis.call('RENAME', key, name) \
            redis.call('MOVE', name, 9) \
        end \
    end";

/// The writes that give a field an expiry, which only Redis 8 and Valkey can hold.
const FIELD_EXPIRIES: [&str; 6] = ["HEXPIRE", "HEXPIREAT", "HPEXPIRE", "HPEXPIREAT", "HGETEX", "HSETEX"];

/// Returns whether a command, or one of a script, would empty the archive or meets a bug of the server.
fn is_left_out(words: &[Vec<u8>], program: &str) -> bool {
    let count = |name: &str| words.iter().filter(|word| word.eq_ignore_ascii_case(name.as_bytes())).count();
    let is_huge = |word: &Vec<u8>| word.iter().filter(|byte| byte.is_ascii_digit()).count() > 18;
    let is_negative_limit =
        |pair: &[Vec<u8>]| pair[0].eq_ignore_ascii_case(b"LIMIT") && pair[1].starts_with(b"-");
    let meets_bug = match program {
        // Version 6.2.6 crashes or hangs if these offsets and counts overflow.
        REDIS_6 => {
            let names = ["SETRANGE", "SORT", "SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER"];
            names.iter().any(|name| count(name) > 0) && words.iter().any(is_huge)
        }
        // The result depends on the encoding of the set.
        "valkey-server" => count("ZRANGESTORE") > 0 && words.windows(2).any(is_negative_limit),
        _ => false,
    };
    // A primary accepts an MSETEX with two expiries, and its own replica does not. A denormal score leaves an
    // error in `errno`, by which a replica may fail the next SORT.
    meets_bug
        || count("5e-324") > 0
        || count("FLUSHALL") > 0
        || count("MSETEX") > 0 && count("EX") + count("PXAT") > 1
}

/// Sends the sequences of these seeds: for each, one on collections and one on strings.
async fn generate(addr: &str, seeds: Range<u64>, program: &'static str) -> Result<()> {
    let addr = addr.to_owned();
    let send = move || {
        // Subcommands would pause the server, or change its settings. The themes change databases.
        let plain = Vocabulary::new(|name| {
            !name.contains('|') && !["WAIT", "SWAPDB", "SELECT", "MOVE"].contains(&name)
        });
        let themes = Themes::new(|_| true, |form| program != REDIS_6 || !FIELD_EXPIRIES.contains(&form));
        for seed in seeds {
            for (kind, steps) in
                [("themed", themes.sequence(seed, STEPS)), ("plain", plain.sequence(seed, STEPS / 2))]
            {
                let mut wires = (0..CONNECTIONS).map(|_| Wire::connect(&addr)).collect::<Result<Vec<_>>>()?;
                for step in steps.into_iter().filter(|step| !is_left_out(&step.words, program)) {
                    let wire = &mut wires[step.connection];
                    wire.send(&encoded(&step.words))?;
                    wire.read().with_context(|| encoded(&step.words).escape_ascii().to_string())?;
                }
                let reply = Wire::connect(&addr)?.ask(&["EVAL", ARCHIVE, "0", &format!("{kind}{seed}")])?;
                ensure!(reply.is_null(), "{reply:?}");
            }
        }
        Ok(())
    };
    tokio::task::spawn_blocking(send).await?
}

/// Waits until the real replica has all writes.
async fn await_replica(source: &mut Server) -> Result<()> {
    eventually("the replica has all writes", LIMIT, async || {
        source.run("SELECT 9; INCR mark").await?;
        ensure!(source.ask::<u8>("WAIT 1 1000").await? == 1);
        Ok(())
    })
    .await
}

/// Checks that the node has the keys of a replica.
async fn mirrors(node: &Server, replica: &Redis, primary: &Server, program: &str) -> Result<()> {
    match program {
        REDIS_6 => node.mirrors_replica(&replica.server, primary).await,
        _ => node.mirrors(&replica.server).await,
    }
}

/// Makes the former source follow the cluster, while the node gets the sequences of these seeds.
async fn go_back(node: &Server, former: &Server, seeds: Range<u64>, program: &'static str) -> Result<()> {
    let command = format!("export --to redis://{} --replace --delete", former.addr);
    let mut follower = Follower::following(&node.addr, &command).await?;
    generate(&node.addr, seeds, program).await?;
    follower.finish("").await?;
    eventually("both are equal again", LIMIT / 4, async || former.mirrors(node).await).await
}

fn follow_under_faults(program: &'static str, goes_back: bool) {
    let builder = Builder::new(3).sync("interval:20").arg("--max-value-bytes", "1048576");
    with_cluster(builder, 2 * LIMIT, async |cluster| {
        let flags = format!("{PROMPT} --repl-backlog-size 256mb --proto-max-bulk-len 1mb");
        let Redis { server: source, .. } = &mut Redis::start_as(program, &flags).await?;
        let replica_flags = format!("--replicaof {}", source.addr.replace(':', " "));
        let mut replica = None;
        let (first, count) = (size("CASKADE_CONFORMANCE_SEED", 0), size("CASKADE_FOLLOW_SEEDS", 10));
        let mut seeds = (0..).map(|part| first + part * count..first + (part + 1) * count);
        let mut write =
            async |source: &Server| generate(&source.addr, seeds.next().unwrap_or_default(), program).await;
        let (cutter, node) =
            (Cutter::start(&source.addr).await?, Server::connect(cluster.node(0)?.addr()).await?);
        let mut follower = Follower::new(
            &cluster.addrs().join(","),
            &format!("import {} --psync-command {PSYNC}", cutter.url),
        )?;
        fill(source).await?;
        for (victim, diskless) in [(1, "yes"), (2, "no")] {
            source.run(&format!("CONFIG SET repl-diskless-sync {diskless}")).await?;
            // The second time, this kills a follower that has writes to push.
            write(source).await?;
            follower.start().await?;
            // The oracle begins with the same dump, and so gets the same commands.
            drop(replica.take());
            let replica = replica.insert(Redis::start_as(program, &replica_flags).await?);
            await_replica(source).await?;
            write(source).await?;
            cluster.node_mut(victim)?.kill9()?;
            write(source).await?;
            cluster.node_mut(victim)?.restart().await?;
            cluster.wait_converged(LIMIT).await?;
            await_replica(source).await?;
            follower.achieves(async || mirrors(&node, replica, source, program).await).await?;
        }
        write(source).await?;
        await_replica(source).await?;
        // The first oracle has left the source.
        let (report, replica) = (follower.finish("--accept-loss").await?, replica.context("no replica")?);
        // No follower runs any more, but a key may expire between the readings of both sides.
        eventually("both are equal", LIMIT / 4, async || mirrors(&node, &replica, source, program).await)
            .await?;
        let [dumps, cuts] =
            [&cutter.counts.dumps, &cutter.counts.cuts].map(|count| count.load(Ordering::SeqCst));
        ensure!(dumps == 4 && cuts > 10 && report["keys"].as_u64() > Some(200), "{dumps} {cuts} {report}");
        drop(replica);
        if goes_back {
            go_back(&node, source, seeds.next().unwrap_or_default(), program).await?;
        }
        Ok(())
    });
}

#[test]
fn cluster_equals_a_replica_of_redis_6_after_cuts_and_kills_and_leads_back() {
    follow_under_faults(REDIS_6, true);
}

#[test]
fn cluster_equals_a_replica_of_redis_7_after_cuts_and_kills() {
    follow_under_faults("redis-server", false);
}

#[test]
fn cluster_equals_a_replica_of_redis_8_after_cuts_and_kills_and_leads_back() {
    follow_under_faults(REDIS_8, true);
}

#[test]
fn cluster_equals_a_replica_of_valkey_9_after_cuts_and_kills() {
    follow_under_faults("valkey-server", false);
}

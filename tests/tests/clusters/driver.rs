//! Transactions and scripts at the limits, with many keys, and when they run again.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::conformance::wire::{Wire, encoded};
use caskade_tests::{Builder, eventually, with_cluster};
use tokio::task::block_in_place;

use super::calls::{ask, shown, talk};

const LIMIT: Duration = Duration::from_secs(300);

/// Runs a test with a connection to each node.
pub(super) fn with_nodes(nodes: usize, test: impl FnOnce(&mut [Wire]) -> Result<()>) {
    with_cluster(Builder::new(nodes).sync("never"), LIMIT, async |cluster| {
        let mut wires = Vec::new();
        for addr in cluster.addrs() {
            let has_lists = async || talk(&mut Wire::connect(&addr)?, &[("LLEN l", "0")]);
            eventually("the node has collections", LIMIT, has_lists).await?;
            wires.push(Wire::connect(&addr)?);
        }
        block_in_place(|| test(&mut wires))
    });
}

/// Sends commands as one pipeline, and returns their replies.
pub(super) fn pipeline(
    wire: &mut Wire,
    lines: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<Vec<String>> {
    let commands =
        Vec::from_iter(lines.into_iter().map(|it| encoded(&it.as_ref().split(' ').map(Vec::from).collect())));
    wire.send(&commands.concat())?;
    commands.iter().map(|_| Ok(shown(&wire.read()?))).collect()
}

/// Returns the reply to the EXEC of commands that `; ` separates.
fn exec(wire: &mut Wire, lines: &str) -> Result<String> {
    pipeline(wire, format!("MULTI; {lines}; EXEC").split("; "))?.pop().context("no reply")
}

/// Returns the command for a script without declared keys. Tabs keep it one word.
fn eval(script: &str) -> String {
    format!("EVAL {} 0", script.replace(' ', "\t"))
}

fn joined(count: usize, between: &str, text: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(text)).join(between)
}

#[test]
fn refusal_that_redis_would_not_make_aborts_the_whole_transaction() {
    with_nodes(2, |wires| {
        ask(&mut wires[0], &format!("RPUSH k {}", joined(20_000, " ", |n| n.to_string())))?;
        let large = "m".repeat(1 << 20);
        (0..65).try_for_each(|n| ask(&mut wires[0], &format!("SADD {{k}}s {n}{large}")).map(drop))?;
        let without_memory = eval("redis.call('DEL', 'k') return #string.rep('x', 2e8)");
        talk(&mut wires[0], &[("SADD {k}one m", "1")])?;
        let too_many = "SRANDMEMBER {k}one -20000000";
        let refused = [
            too_many,
            "SETRANGE {k}v 67108864 x",
            "SETBIT {k}v 536870912 1",
            &eval("redis.pcall('SETRANGE', 'v', 67108864, 'x')"),
            "MIGRATE 127.0.0.1 0 k 0 10",
            &format!("SELECT 1; SET {} v; SELECT 0", "n".repeat(65_535)),
            &eval("return redis.pcall('SRANDMEMBER', '{k}one', -2e7)"),
            &without_memory,
        ];
        // These take seconds to reach their limits.
        let sort = format!("SORT k BY none {}", joined(53, " ", |n| format!("GET w{n}:*")));
        for line in [&sort, "DUMP {k}s", &eval("redis.pcall('DUMP', '{k}s') return 1")] {
            let reply = exec(&mut wires[0], &format!("{line}; DEL k other"))?;
            ensure!(
                reply.starts_with("ERR ") && ask(&mut wires[0], "LLEN k")? == "20000",
                "{line}: {reply:.200}"
            );
        }
        for wire in wires {
            for line in refused {
                for rest in ["DEL k", "DEL k other", "FLUSHALL", "CLIENT SETNAME ran"] {
                    let reply = exec(wire, &format!("{line}; {rest}"))?;
                    let after = pipeline(wire, ["LLEN k", "CLIENT GETNAME"])?;
                    let is_aborted = reply.starts_with("ERR ") && after == ["20000", "null"];
                    ensure!(is_aborted, "{line:.80}; {rest}: {reply:.200}, then {after:?}");
                }
            }
            talk(wire, &[(&without_memory, "ERR *"), ("LLEN k", "20000")])?;
            talk(
                wire,
                &[
                    ("SETRANGE v 67108864 x", "ERR string exceeds*"),
                    ("SETBIT v 536870912 1", "ERR bit offset*"),
                ],
            )?;
            // The errors of Redis stop nothing, and neither does a refusal in a pipeline.
            ensure!(
                exec(wire, "INCR k; SETRANGE v 536870912 x; EVAL ( 0; EVALSHA 0 0; RPUSH k e")?
                    .ends_with(" 20001")
            );
            let replies = pipeline(wire, ["RPUSH k e", "RPOP k", too_many, "RPOP k", "LLEN k"])?;
            ensure!(replies[2].starts_with("ERR ") && replies[4] == "20000", "{replies:?}");
        }
        Ok(())
    });
}

#[test]
fn transaction_whose_writes_or_reply_fit_no_message_is_refused_before_its_commit() {
    with_nodes(2, |wires| {
        let large = eval("for i = 1, 2 do redis.call('SET', '{x}' .. i, string.rep('x', 35e6)) end");
        for (wire, (one, other)) in wires.iter_mut().zip([("a", "b"), ("b", "a")]) {
            talk(wire, &[("SETRANGE {x}0 35000000 x", "35000001")])?;
            let reply = exec(wire, "GET {x}0; GET {x}0; DEL {x}0")?;
            let is_whole = if ask(wire, "EXISTS {x}0")? == "0" {
                reply.ends_with("x 1")
            } else {
                reply.starts_with("ERR ")
            };
            ensure!(is_whole, "{reply:.200}");
            talk(wire, &[(&large, "ERR *"), ("EXISTS {x}1 {x}2", "0")])?;
            // The value exceeds a journal, whichever partition comes first.
            let reply = exec(wire, &format!("SET {one} 1; SET {other} {}", "x".repeat(17_000_000)))?;
            ensure!(reply == "OK OK", "{reply}");
        }
        Ok(())
    });
}

#[test]
fn script_that_runs_again_has_the_database_and_flags_of_its_own_call() {
    with_nodes(1, |wires| {
        let wire = &mut wires[0];
        // The loop lets the key expire between the run and its commit more often.
        let script = "for i = 1, 3000 do end return redis.call('SET', KEYS[1], 'new')".replace(' ', "\t");
        for (round, last) in ["EVAL", "EVAL_RO"].into_iter().cycle().take(5000).enumerate() {
            let lines = format!(
                "SET k{round} old PX 1; EVAL {script} 1 k{round}; SELECT 1; {last} return(1) 0; SELECT 0"
            );
            let replies = pipeline(wire, lines.split("; "))?;
            ensure!(replies == ["OK", "OK", "OK", "1", "OK"], "{replies:?}");
        }
        talk(wire, &[("DBSIZE", "5000"), ("SELECT 1", "OK"), ("DBSIZE", "0")])
    });
}

#[test]
fn script_that_deletes_the_pages_of_a_scan_misses_no_key() {
    let page = "local page = redis.call('SCAN', at, 'COUNT', count) at = page[1] \
                for _, key in ipairs(page[2]) do redis.call('DEL', key) end";
    with_nodes(3, |wires| {
        let fill = format!("MSET {}", joined(200, " ", |n| format!("key{n} v")));
        for wire in wires {
            talk(wire, &[(&fill, "OK")])?;
            let mut cursor = "0".to_owned();
            loop {
                cursor = ask(wire, &eval(&format!("local at, count = '{cursor}', 100 {page} return at")))?;
                if cursor.parse::<u64>()? == 0 {
                    break;
                }
            }
            let whole = eval(&format!("local at, count = '0', 3 repeat {page} until at == '0'"));
            talk(wire, &[("DBSIZE", "0"), (&fill, "OK"), (&whole, "null"), ("DBSIZE", "0"), (&fill, "OK")])?;
            let random =
                "for _ = 1, 50 do redis.call('DEL', redis.call('RANDOMKEY')) end return redis.call('DBSIZE')";
            talk(wire, &[(&eval(random), "150"), ("DBSIZE", "150")])?;
            let rest = "local n = 0 for key in function() return redis.call('RANDOMKEY') or nil end do \
                        n = n + redis.call('DEL', key) end return n";
            ask(wire, &format!("DEL {}", joined(170, " ", |n| format!("key{n}"))))?;
            let left = ask(wire, "DBSIZE")?;
            talk(wire, &[(&eval(rest), &left), ("DBSIZE", "0")])?;
        }
        Ok(())
    });
}

#[test]
fn commands_on_all_keys_see_their_place_in_a_transaction() {
    with_nodes(3, |wires| {
        let (count, increment) =
            (eval("return redis.call('DBSIZE')"), eval("return redis.call('INCR', 'wa')"));
        for (lines, expected) in [
            ("SCAN 0 COUNT 1000; DEL wa; SCAN 0 COUNT 1000", "0 wa 1 0 "),
            (&format!("KEYS *; {}; RANDOMKEY", eval("return redis.call('DEL', 'wa')")), "wa 1 null"),
            ("FLUSHDB; RPUSH l a; SORT l BY none GET w*; KEYS *", "OK 1 null l"),
            (&format!("SET b 1; FLUSHALL; {count}; {increment}; DBSIZE"), "OK OK 0 1 1"),
        ] {
            talk(&mut wires[0], &[("FLUSHALL", "OK"), ("SET wa 7", "OK")])?;
            let reply = exec(&mut wires[1], lines)?;
            ensure!(reply == expected, "{lines}: {reply}");
        }
        talk(&mut wires[2], &[("MGET wa b", "1 null")])
    });
}

#[test]
fn loads_messages_and_blocking_pops_take_effect_at_their_place() {
    with_nodes(2, |wires| {
        talk(&mut wires[1], &[("SUBSCRIBE c", "subscribe c 1")])?;
        let library = "FUNCTION LOAD REPLACE #!lua\tname=l\n";
        let load = |n| format!("{library}redis.register_function('f',function()return({n})end)");
        for (lines, expected) in [
            (&*format!("{}; FCALL f 0; {}; FCALL f 0", load(1), load(2)), "l 1 l 2"),
            ("SCRIPT LOAD return(1); EVALSHA SHA 0", "SHA 1"),
            (
                &format!("RPUSH l e; {}; LPOP m", eval("redis.pcall('BLMOVE', 'l', 'm', 'LEFT', 'LEFT', 0)")),
                "1 null e",
            ),
            (&format!("PUBLISH c 1; {}; PUBLISH c 3", eval("redis.call('PUBLISH', 'c', 2)")), "1 null 1"),
        ] {
            let sha = ask(&mut wires[0], &eval("return redis.sha1hex('return(1)')"))?;
            let reply = exec(&mut wires[0], &lines.replace("SHA 0", &format!("{sha} 0")))?;
            ensure!(reply == expected.replace("SHA", &sha), "{lines}: {reply}");
        }
        for number in 1..=3 {
            ensure!(shown(&wires[1].read()?) == format!("message c {number}"));
        }
        Ok(())
    });
}

#[test]
fn transactions_read_a_thousand_collections_with_pages() {
    with_nodes(3, |wires| {
        let fields = joined(60, " ", |n| format!("f{n:02} {}", "v".repeat(100)));
        let members = |set: usize| joined(210, " ", |n| format!("1 member-{:020}", set * 20 + n));
        pipeline(&mut wires[0], (0..1000).map(|n| format!("HSET h{n} {fields}")))?;
        pipeline(&mut wires[0], (0..1000).map(|n| format!("ZADD z{n} {}", members(n))))?;
        let (wire, reads) = (&mut wires[1], joined(1000, "; ", |n| format!("HGETALL h{n}")));
        let (one, reply) = (ask(wire, "HGETALL h0")?, exec(wire, &reads)?);
        ensure!(reply == joined(1000, " ", |_| one.clone()), "{reply:.200}");
        let count = "local n = 0 for i = 0, 999 do n = n + #redis.call('HGETALL', 'h' .. i) end return n";
        let union = format!("ZUNIONSTORE all 1000 {}", joined(1000, " ", |n| format!("z{n}")));
        talk(
            wire,
            &[(&eval(count), "120000"), (&union, "20190"), (&format!("ZSCORE all member-{:020}", 200), "11")],
        )?;
        // One partition has more than its equal part of the bytes that a transaction may read.
        talk(wire, &[("SETRANGE large 2000000 x", "2000001")])?;
        let reply = exec(wire, &format!("STRLEN large; {reads}"))?;
        ensure!(reply.starts_with("2000001 "), "{reply:.200}");
        Ok(())
    });
}

#[test]
fn script_finds_more_keys_one_by_one_than_it_may_have_rounds() {
    with_nodes(3, |wires| {
        let item = |n| [format!("HSET item:{n} n {n} next {}", n + 1), format!("RPUSH ids {n}")];
        pipeline(&mut wires[0], (0..4000).flat_map(item))?;
        let sum = "local sum = 0 for _, id in ipairs(redis.call('LRANGE', 'ids', 0, -1)) do \
                   sum = sum + redis.call('HGET', 'item:' .. id, 'n') end return sum";
        let chain = "local at, last = 0 while at do \
                     last, at = at, redis.call('HGET', 'item:' .. at, 'next') end return last";
        talk(&mut wires[1], &[(&eval(sum), "7998000"), (&eval(chain), "4000")])?;
        talk(&mut wires[2], &[(&format!("SADD pool {}", joined(4000, " ", |n| n.to_string())), "4000")])?;
        let drawn = "local n = 0 for _ = 1, 50 do \
                     n = n + redis.call('DEL', 'item:' .. redis.call('SPOP', 'pool')) end return n";
        talk(&mut wires[2], &[(&eval(drawn), "50"), ("SCARD pool", "3950"), ("DBSIZE", "3952")])
    });
}

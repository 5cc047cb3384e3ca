//! Three nodes behave as one Redis server: scripts on any keys, atomic commands on several keys, WATCH, and
//! what each node keeps by itself.

mod whole_cluster;

use std::collections::BTreeSet;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::conformance::wire::{Wire, encoded};
use caskade_tests::{Builder, eventually, with_cluster};
use tokio::task::block_in_place;

use super::calls::{ask, shown, talk};

const LIMIT: Duration = Duration::from_secs(240);

fn connect(addrs: &[String]) -> Result<[Wire; 3]> {
    Ok([Wire::connect(&addrs[0])?, Wire::connect(&addrs[1])?, Wire::connect(&addrs[2])?])
}

fn with_three(test: impl FnOnce(&[String]) -> Result<()>) {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        block_in_place(|| test(&cluster.addrs()))
    });
}

/// Runs a script without keys, and compares its reply. An expected one that ends with `*` is a prefix.
fn eval(wire: &mut Wire, script: &str, expected: &str) -> Result<()> {
    let reply = shown(&wire.ask(&["EVAL", script, "0"])?);
    let fits = expected.strip_suffix('*').map_or(reply == expected, |begin| reply.starts_with(begin));
    ensure!(fits, "{script}: {reply}, not {expected}");
    Ok(())
}

/// Runs `work` through each node at one time.
fn on_each_node(addrs: &[String], work: impl Fn(usize, &mut Wire) -> Result<()> + Sync) -> Result<()> {
    thread::scope(|scope| {
        let work = &work;
        let start = |(node, addr)| scope.spawn(move || work(node, &mut Wire::connect(addr)?));
        let threads: Vec<_> = addrs.iter().map(String::as_str).enumerate().map(start).collect();
        threads.into_iter().try_for_each(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })
}

#[test]
fn script_uses_any_key_and_any_question_through_every_node() {
    with_three(|addrs| {
        let mut subscriber = Wire::connect(&addrs[2])?;
        talk(&mut subscriber, &[("SUBSCRIBE news", "subscribe news 1")])?;
        for mut wire in connect(addrs)? {
            talk(&mut wire, &[("FLUSHALL", "OK"), ("MSET n0 n1 n1 n2 n2 n3 stock 10", "OK")])?;
            let follow = "local key = 'n0' while redis.call('EXISTS', key) == 1 do \
                          key = redis.call('GET', key) end \
                          redis.call('SET', key, 'end') return {key, redis.call('PUBLISH', 'news', key)}";
            eval(&mut wire, follow, "n3 1")?;
            // A void run has sent nothing.
            ensure!(shown(&subscriber.read()?) == "message news n3");
            talk(&mut wire, &[("MGET n0 n3", "n1 end")])?;
            let own = "redis.call('DEL', 'n0', 'n1') redis.call('SET', 'n9', 1) \
                       local keys = redis.call('KEYS', 'n*') table.sort(keys) \
                       return {keys, redis.call('DBSIZE'), #redis.call('INFO', 'server') > 0}";
            eval(&mut wire, own, "n2 n3 n9 4 1")?;
            let walk = "local at, count = '0', 0 repeat \
                        local page = redis.call('SCAN', at, 'MATCH', 'n*', 'COUNT', 1000) at = page[1] \
                        for _, key in ipairs(page[2]) do count = count + redis.call('DEL', key) end \
                        until at == '0' return count";
            eval(&mut wire, walk, "3")?;
            eval(&mut wire, "return redis.call('EXISTS', 'n' .. math.random(1e9))", "0")?;
            eval(
                &mut wire,
                "math.randomseed(7) return {math.random(1000000), math.random(-5, 500)}",
                "266445 340",
            )?;
            let after_flush = ("EVAL return(redis.call('INCRBY','stock',10)) 0", "QUEUED");
            talk(&mut wire, &[("MULTI", "OK"), ("FLUSHDB", "QUEUED"), after_flush, ("EXEC", "OK 10")])?;
            for refused in ["redis.pcall('GET', '\\0caskade:x')", "redis.pcall('FLUSHALL')"] {
                eval(&mut wire, &format!("redis.call('DECRBY', 'stock', 3) {refused} return 1"), "ERR *")?;
            }
            eval(
                &mut wire,
                "redis.call('DECR', 'stock') return redis.call('LPUSH', 'stock', 1)",
                "WRONGTYPE*",
            )?;
            talk(&mut wire, &[("GET stock", "9"), ("MULTI", "OK"), ("SET name stock", "QUEUED")])?;
            let indirect = "EVAL return(redis.call('INCR',redis.call('GET','name'))) 0";
            talk(&mut wire, &[(indirect, "QUEUED"), ("GET stock", "QUEUED"), ("EXEC", "OK 10 10")])?;
            in_order_of_their_pipeline(&mut wire)?;
        }
        talk(&mut subscriber, &[("PING", "pong ")])
    });
}

fn in_order_of_their_pipeline(wire: &mut Wire) -> Result<()> {
    let script = |key: usize| format!("EVAL return(redis.call('INCR','count')) 1 declared{key}");
    let lines =
        Vec::from_iter((0..60).map(|it| if it % 7 < 2 { "INCR count".to_owned() } else { script(it) }));
    let words = |line: &String| encoded(&line.split(' ').map(|word| word.as_bytes().to_vec()).collect());
    wire.send(&Vec::from_iter(lines.iter().flat_map(words)))?;
    for count in 1..=lines.len() {
        let reply = shown(&wire.read()?);
        ensure!(reply == count.to_string(), "command {count} of the pipeline: {reply}");
    }
    Ok(())
}

#[test]
fn scripts_of_all_nodes_are_serializable_and_none_starves() {
    with_three(|addrs| {
        // Each takes an id, and moves a unit between two accounts that follow from it.
        let script = "local id = redis.call('INCR', KEYS[1]) redis.call('DECR', 'account' .. id % 7) \
                      redis.call('INCR', 'account' .. id % 5) redis.call('HSET', 'job' .. id, ARGV[1], 1) \
                      local sum = 0 \
                      for at = 0, 6 do sum = sum + (redis.call('GET', 'account' .. at) or 0) end \
                      return {sum, redis.call('HLEN', 'job' .. id)}";
        on_each_node(&[addrs, addrs].concat(), |client, wire| {
            for _ in 0..40 {
                let reply = shown(&wire.ask(&["EVAL", script, "1", "ids", &client.to_string()])?);
                ensure!(reply == "0 1", "{reply}");
            }
            Ok(())
        })?;
        let is_done = AtomicBool::new(false);
        let slow = "local a = redis.call('GET', KEYS[1]) for i = 1, 1000000 do end \
                    return redis.call('INCR', KEYS[1]) - a";
        on_each_node(&[addrs, &addrs[..1]].concat(), |client, wire| {
            while client < 3 && !is_done.load(Ordering::SeqCst) {
                ask(wire, "INCR ids")?;
            }
            let replies = Vec::from_iter(
                (3..=client).flat_map(|_| 0..5).map(|_| wire.ask(&["EVAL", slow, "1", "ids"])),
            );
            is_done.store(true, Ordering::SeqCst);
            replies.into_iter().try_for_each(|reply| {
                let reply = shown(&reply?);
                ensure!(reply == "1", "{reply}");
                Ok(())
            })
        })
    });
}

#[test]
fn commands_on_several_keys_are_atomic() {
    with_three(|addrs| {
        on_each_node(&[addrs, addrs].concat(), |client, wire| {
            for round in 0..150 {
                let set = format!("MSET a {0} b {0} c {0} d {0}", client * 1000 + round);
                let line = match (client < 3, round % 3) {
                    (true, 0) => "DEL a b c d",
                    (true, _) => &set,
                    (false, 0) => "EXISTS a b c d",
                    (false, _) => "MGET a b c d",
                };
                let reply = ask(wire, line)?;
                let is_whole = match line.split_once(' ') {
                    Some(("MGET", _)) => {
                        reply.split(' ').count() == 4 && BTreeSet::from_iter(reply.split(' ')).len() == 1
                    }
                    _ => ["0", "4", "OK"].contains(&&*reply),
                };
                ensure!(is_whole, "{line}: {reply}");
            }
            Ok(())
        })?;
        // As Django's `set_many`.
        let (mut wire, keys) =
            (Wire::connect(&addrs[0])?, Vec::from_iter((0..3000).map(|it| format!("many{it}"))));
        talk(&mut wire, &[("MULTI", "OK"), (&format!("MSET {} v", keys.join(" v ")), "QUEUED")])?;
        talk(&mut wire, &[("EXPIRE many7 100", "QUEUED"), ("EXEC", "OK 1")])?;
        talk(
            &mut wire,
            &[(&format!("EXISTS {}", keys.join(" ")), "3000"), (&format!("DEL {}", keys.join(" ")), "3000")],
        )
    });
}

#[test]
fn watch_sees_a_key_that_was_present_meanwhile_and_a_failed_one_guards_too() {
    with_three(|addrs| {
        let mut other = Wire::connect(&addrs[0])?;
        for mut wire in connect(addrs)? {
            for (changes, expected) in [
                (&["SET k 1", "DEL k"][..], "null"),
                (&["RPUSH k 1", "LPOP k"], "null"),
                (&["SET k 1", "RENAME k moved"], "null"),
                (&["SET k 1", "PEXPIREAT k 1"], "null"),
                (&["DEL k", "SET {k}near 1", "DEL {k}near"], "OK"),
            ] {
                talk(&mut wire, &[("WATCH k", "OK")])?;
                changes.iter().try_for_each(|line| ask(&mut other, line).map(drop))?;
                talk(&mut wire, &[("MULTI", "OK"), ("SET done 1", "QUEUED"), ("EXEC", expected)])?;
            }
            talk(&mut wire, &[(&format!("WATCH {}", "k".repeat(70_000)), "ERR *"), ("MULTI", "OK")])?;
            talk(&mut wire, &[("SET k 1", "QUEUED"), ("EXEC", "EXECABORT*"), ("MULTI", "OK"), ("EXEC", "")])?;
        }
        Ok(())
    });
}

#[test]
fn no_node_shows_scripts_subscribers_clients_or_events_of_its_own() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let ([mut a, mut b, mut c], mut listeners) = (connect(&cluster.addrs())?, connect(&cluster.addrs())?);
        let sha = ask(&mut a, "SCRIPT LOAD return(7)")?;
        let (run, exists) = (format!("EVALSHA {sha} 0"), format!("SCRIPT EXISTS {sha}"));
        talk(&mut b, &[(&run, "7"), ("SCRIPT FLUSH", "OK")])?;
        talk(&mut c, &[(&exists, "0"), (&run, "NOSCRIPT*"), ("EVAL return(7) 0", "7")])?;
        talk(
            &mut a,
            &[(&run, "7"), ("CONFIG SET notify-keyspace-events E$ maxmemory-policy noeviction", "OK")],
        )?;
        for (node, listener) in listeners.iter_mut().enumerate() {
            talk(
                listener,
                &[
                    (&format!("CLIENT SETNAME worker{node}"), "OK"),
                    ("SUBSCRIBE room", "*"),
                    ("PSUBSCRIBE __key*", "*"),
                ],
            )?;
        }
        talk(
            &mut b,
            &[("PUBSUB NUMSUB room x", "room 3 x 0"), ("PUBSUB CHANNELS", "room"), ("PUBSUB NUMPAT", "1")],
        )?;
        ensure!(ask(&mut c, "CLIENT LIST")?.matches(" name=worker").count() == 3);
        for key in 0..30 {
            talk(&mut c, &[(&format!("SET key{key} 1"), "OK")])?;
            ensure!(shown(&listeners[1].read()?).ends_with(&format!(":set key{key}")));
        }
        let who = "SENTINEL get-master-addr-by-name any";
        let master = ask(&mut a, who)?;
        ensure!(cluster.addrs().contains(&master.replace(' ', ":")), "{master}");
        for wire in [&mut a, &mut b, &mut c] {
            talk(wire, &[(who, &master), ("SENTINEL MASTERS", "name mymaster *")])?;
        }
        cluster.add_node().await?;
        let mut new = Wire::connect(&cluster.node(3)?.addr())?;
        let events = [("CONFIG GET notify-keyspace-events", "notify-keyspace-events $E"), (&run, "7")];
        eventually("a new node takes on the events", LIMIT, async || talk(&mut new, &events)).await
    });
}

#[test]
fn node_that_was_declared_down_takes_on_the_events_and_the_flush_that_it_has_missed() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let [mut a, _, _] = connect(&cluster.addrs())?;
        let exists = format!("SCRIPT EXISTS {}", ask(&mut a, "SCRIPT LOAD return(7)")?);
        talk(&mut a, &[("CONFIG SET notify-keyspace-events Ex", "OK")])?;
        let absent = cluster.ids().await?.remove(2);
        cluster.node_mut(2)?.pause()?;
        let changes = [("SCRIPT FLUSH", "OK"), ("CONFIG SET notify-keyspace-events E$", "OK")];
        eventually("the frozen node is left out", LIMIT, async || talk(&mut a, &changes)).await?;
        cluster.node_mut(2)?.resume()?;
        cluster.wait_member_state(&absent, "up", LIMIT).await?;
        let expected = [("CONFIG GET notify-keyspace-events", "notify-keyspace-events $E"), (&exists, "0")];
        for addr in cluster.addrs() {
            let has_both = async || talk(&mut Wire::connect(&addr)?, &expected);
            eventually("each node has both changes", LIMIT / 4, has_both).await?;
        }
        Ok(())
    });
}

#[test]
fn scripts_have_the_libraries_of_redis() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let wire = &mut Wire::connect(&cluster.node(0)?.addr())?;
        let exact = "for i = 1, 3000 do \
                     local text = string.format('%.17g', math.random() * 10 ^ (i % 40 - 20)) \
                     if cjson.decode(text) ~= tonumber(text) then return text end end return 'equal'";
        for (script, expected) in [
            (exact, "equal"),
            (
                r#"return cjson.encode(cjson.decode('[1, "\\ud83d\\ude00\\n", {"a": null}, -2e2]'))"#,
                r#"[1,"😀\n",{"a":null},-200]"#,
            ),
            ("return #cjson.decode(string.rep('[', 1000) .. string.rep(']', 1000))", "1"),
            ("return cjson.decode(string.rep('[', 1001))", "ERR user_script:1: Found too many nested*"),
            (
                "return cjson.decode('[1,]')",
                "ERR user_script:1: Expected value but found T_ARR_END at character 4*",
            ),
            (
                "cjson.encode_number_precision(3) return {cjson.encode(1/3), cjson.new().encode(1/3)}",
                "0.333 0.33333333333333",
            ),
            (
                "cjson.encode_sparse_array(true) return cjson.encode({[99] = 1/3})",
                r#"{"99":0.33333333333333}"#,
            ),
            (
                "return {redis.acl_check_cmd('SET', 'a', 1), select(2, pcall(redis.acl_check_cmd, 'no'))}",
                "1 ERR Invalid command*",
            ),
        ] {
            eval(wire, script, expected)?;
        }
        let library = "#!lua name=lib\nredis.register_function('Mixed', function() _G = {} end)";
        wire.ask(&["FUNCTION", "LOAD", library])?;
        talk(wire, &[("FCALL mIXED 0", "ERR user_function:2: Attempt to modify a readonly table*")])
    });
}

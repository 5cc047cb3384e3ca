//! Lua scripts: replies like those of a real `redis-server`, and locks of a client library that rest on
//! scripts.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::conformance::reference::Reference;
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::{Wire, encoded};
use caskade_tests::{Builder, Python, with_cluster};
use redis::{Value, cmd};

use crate::redis_clients::{LIMIT, kill_one, script};

/// Scripts, each run with the keys `{k}1` and `{k}2` and the arguments `a` and `5`. They run one after the
/// other on the same keys.
const SCRIPTS: &[&str] = &[
    // Values that scripts return.
    "return {1, 2.9, -1.9, 'x', true, false, {1, {2}}, nil, 4}",
    "return {ok = 'fine'}",
    "return {err = 'MY error'}",
    "return {err = '-MY error'}",
    "return {double = 3.5}",
    "return {double = 3}",
    "return {double = 1e300 * 1e300}",
    "return {double = 1e100}",
    "return {map = {a = 1}}",
    "return {set = {a = true}}",
    "return {big_number = '123'}",
    "return {verbatim_string = {format = 'txt', string = 'abc'}}",
    "return 2^53",
    "return 1e30",
    "return 0/0",
    "return function() end",
    "return",
    "return {KEYS, ARGV}",
    // Commands.
    "return redis.call('set', KEYS[1], ARGV[1])",
    "return redis.call('SET', KEYS[1], 1.5) and redis.call('get', KEYS[1])",
    "return redis.call('set', KEYS[1], 1e16) and redis.call('get', KEYS[1])",
    "return redis.call('mget', KEYS[1], KEYS[2])",
    "return redis.call('mset', KEYS[1], 'x', KEYS[2], 'y')",
    "return redis.call('incr', KEYS[1])",
    "return redis.pcall('incr', KEYS[1])",
    "return redis.pcall('incr', KEYS[1]).err",
    "local ok, why = pcall(redis.call, 'incr', KEYS[1]) return {type(ok), type(why), why}",
    "redis.call('set', KEYS[1], 'v', 'px', 100000) return redis.call('ttl', KEYS[1])",
    "return redis.call('rename', KEYS[1], KEYS[2])",
    "return {redis.call('exists', KEYS[1], KEYS[2]), redis.call('del', KEYS[2])}",
    "return redis.call('exists', KEYS[2])",
    "for i = 1, ARGV[2] do redis.call('append', KEYS[1], i) end return redis.call('get', KEYS[1])",
    "redis.call('set', KEYS[1], 'kept') error('boom')",
    "return redis.call('get', KEYS[1])",
    "if redis.call('get', KEYS[1]) == 'kept' then return redis.call('del', KEYS[1]) else return 0 end",
    "return type(redis.call('get', KEYS[1]))",
    "redis.setresp(3) return redis.call('get', KEYS[1]) == nil",
    "return redis.call('ping')",
    "return redis.call('ping', 'x')",
    "return redis.call('echo', 'x')",
    "return redis.call('type', KEYS[1]).ok",
    // Replies whose form in Lua depends on the script's protocol, and an error that has a line break.
    "redis.call('del', KEYS[2]) return redis.call('hset', KEYS[2], 'f', 'v')",
    "return redis.call('hgetall', KEYS[2])",
    "redis.setresp(3) return redis.call('hgetall', KEYS[2])",
    "redis.call('del', KEYS[2]) return redis.call('sadd', KEYS[2], 'm')",
    "return redis.call('smembers', KEYS[2])",
    "redis.setresp(3) return redis.call('smembers', KEYS[2])",
    "redis.call('del', KEYS[2]) return redis.call('zadd', KEYS[2], '-inf', 'm')",
    "return redis.call('zrange', KEYS[2], 0, 0, 'withscores')",
    "redis.setresp(3) return redis.call('zrange', KEYS[2], 0, 0, 'withscores')",
    "redis.call('del', KEYS[2]) return redis.call('xadd', KEYS[2], 1, 'f', 'v')",
    "return redis.call('xread', 'streams', KEYS[2], 0)",
    "redis.setresp(3) return redis.call('xread', 'streams', KEYS[2], 0)",
    "return redis.pcall('xgroup', 'createconsumer', KEYS[2], 'two\\r\\nlines', 'c').err",
    "redis.setresp(3) return redis.call('xread', 'streams', KEYS[2], 1) == nil",
    "return redis.call('xread', 'streams', KEYS[2], 1) == false",
    "return redis.call('del', KEYS[2])",
    // Commands that scripts cannot call, and wrong ones.
    "return redis.call()",
    "return redis.call({})",
    "return redis.call('no such')",
    "return redis.pcall('no such')",
    "return redis.call('get')",
    "return redis.call('object', 'no such')",
    "return redis.call('eval', 'return 1', 0)",
    "return redis.call('multi')",
    "return redis.call('wait', 0, 0)",
    "return redis.call('client', 'id')",
    "return redis.call('set', KEYS[1], 'v', 'xx', 'nx')",
    // Errors.
    "error('x')",
    "error('x', 0)",
    "error({err = 'MY error'})",
    "local x = nil x.y = 1",
    "return (nil)[1]",
    "return x",
    "x = 1",
    "string.x = 1",
    "return print",
    "return getfenv",
    "\n\nreturn x",
    "return return",
    "return 'x",
    "#!lua flags=no-writes\nreturn redis.call('set', KEYS[1], 1)",
    "#!lua flags=no-writes\nreturn redis.call('get', KEYS[1])",
    "#!lua flags=x\nreturn 1",
    "#!python\nreturn 1",
    // Redis's functions.
    "return redis.error_reply('abc')",
    "return redis.error_reply('MY abc')",
    "return redis.error_reply('-MY abc')",
    "return redis.error_reply()",
    "return redis.status_reply('abc')",
    "return redis.status_reply(1)",
    "return redis.sha1hex('')",
    "return redis.sha1hex()",
    "return redis.log(1)",
    "return redis.log(redis.LOG_DEBUG, 'x')",
    "return redis.setresp(4)",
    "return redis.replicate_commands()",
    // Libraries.
    "local t = {} for i = 1, 2e4 do t[i] = 'a' .. i end return #cjson.decode(cjson.encode(t))",
    "local t = {} for i = 1, 2e4 do t[i] = 'a' .. i end return #cmsgpack.unpack(cmsgpack.pack(t))",
    "local t = {} for i = 1, 40 do t[i] = i * 7 % 41 end table.sort(t) return t",
    "return {string.rep('ab', 2.5), string.rep(7, '2'), string.rep('a', -1)}",
    "return string.rep('a')",
    "KEYS = {}",
    "return cjson.encode({1, 2.5, {a = 'x/y\"\\127\\n'}, cjson.null, 1e15, 0.1})",
    "return cjson.encode({})",
    "return cjson.encode({[1] = 1, [3] = 3})",
    "return cjson.encode({[1] = 1, [30] = 3})",
    "return cjson.encode(redis.call)",
    "return cjson.encode(0/0)",
    "return cjson.decode('[1, 2.5, true, {\"a\": []}]')",
    "return cjson.decode('{\"a\": {\"b\": \"c\"}}').a.b",
    "return {bit.band(7, 12), bit.bor(1, 2), bit.bxor(7, 1), bit.bnot(1)}",
    "return {bit.lshift(1, 31), bit.rshift(-1, 28)}",
    "return {bit.arshift(-8, 1), bit.rol(1, 33), bit.ror(1, 1), bit.bswap(1), bit.tobit(4294967295)}",
    "return {bit.tohex(255), bit.tohex(255, 4), bit.tohex(255, -2)}",
    "return {('a=1,b=2'):find('(%w)=(%d)', 2)}",
    "return {('hello world'):match('^(%w+) ()')}",
    "return {('abc abc'):gsub('%w+', '<%0>', 1)}",
    "return {('abc'):gsub('%w', {a = 1, b = true})}",
    "return {('abc'):gsub('', '-')}",
    "return {('abc'):gsub('b*', 'x')}",
    "return ('x'):gsub('x', function() return {} end)",
    "local t = {} for k, v in ('a=1, b=2'):gmatch('(%w+)=(%w+)') do t[#t + 1] = k .. v end return t",
    "return {('f(a(b)c)d'):match('%b()'), ('THE (quick) fox'):find('%f[%a]%a+%f[%A]')}",
    "return ('a'):find('[a')",
    "return ('a'):find('%')",
    "return {('a.b'):find('.', 1, true), ('a.b'):find('b', -1), ('a'):find('', 10)}",
    "local t = {3, 1, 2} table.sort(t) return table.concat(t, ',')",
    "return loadstring('return 7')()",
    "return {xpcall(function() error('x') end, function(why) return 'caught ' .. why end)}",
    "return coroutine.wrap(function() return 5 end)()",
    "return cmsgpack.pack(1, -1, -33, 200, 70000, 2^40, -2^40, 1.5, 0.1, 'a', true, false, nil)",
    "return cmsgpack.pack({}, {1, 2}, {a = 1}, {[1] = 1, [3] = 3}, 1/0, 2^63, 2^64, function() end)",
    "return cmsgpack.pack()",
    "return #cmsgpack.pack(('x'):rep(40), ('x'):rep(300), ('x'):rep(70000))",
    "return {cmsgpack.unpack(cmsgpack.pack(1, 'a', {1, 2, {a = 1}}, -5, 2^40, -200, -70000))}",
    "return cmsgpack.unpack(cmsgpack.pack({a = {b = 'c'}})).a.b",
    "return {cmsgpack.unpack_one('\\1\\2\\3')}",
    "return {cmsgpack.unpack_one('\\1\\2\\3', 2)}",
    "return {cmsgpack.unpack_one('\\1\\2\\3', 9)}",
    "return {cmsgpack.unpack_one('\\1\\2\\3', -1)}",
    "return {cmsgpack.unpack_limit('\\1\\2\\3', 2)}",
    "return {cmsgpack.unpack_limit('\\1\\2\\3', 0)}",
    "return {cmsgpack.unpack_limit('\\1\\2\\3')}",
    "return cmsgpack.unpack('\\145')",
    "return cmsgpack.unpack('\\193')",
    "return cmsgpack.unpack({})",
    "local t = 1 for i = 1, 20 do t = {t} end return cmsgpack.pack(t)",
    "return struct.pack('>bBhHlLTiIi3I8fd', 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 1.5, 2.5)",
    "return struct.pack('!8 b l !4 b l !i', 1, 2, 3, 4, 5)",
    "return struct.pack('sc2c0x', 'ab', 'abc', 'xyz')",
    "return struct.pack('i20b', -1, 300)",
    "return struct.pack('!3', 1)",
    "return struct.pack('c5', 'ab')",
    "return struct.pack('z', 1)",
    "return struct.pack('i33', 1)",
    "return struct.pack('i', 'x')",
    "return struct.pack('i')",
    "return struct.pack()",
    "return {struct.unpack('>bBhHlL', ('\\255'):rep(14) .. '\\1\\2\\3\\4\\5\\6\\7\\8')}",
    "return {struct.unpack('sbc0', 'ab\\0\\2cd')}",
    "return {struct.unpack('s', 'ab')}",
    "return {struct.unpack('c0', 'ab')}",
    "return {struct.unpack('i', 'abc')}",
    "return {struct.unpack('i', 'abcdef', 3)}",
    "return {struct.unpack('b', 'abc', 0)}",
    "return {struct.unpack('b')}",
    "return {struct.size('!bli3c5x'), struct.size('!16 b l')}",
    "return struct.size('s')",
    "return struct.size('c0')",
    "return struct.size('i99999999999')",
];

/// The first library of the conversation.
const LIBRARY: &str = "#!lua name=lib
local function echo(keys, args) return {keys, args} end
redis.register_function('echo', echo)
redis.register_function{
  function_name = 'get', callback = function(keys) return redis.call('get', keys[1]) end,
  flags = {'no-writes'}, description = 'reads',
}
redis.register_function('set', function(keys, args) return redis.call('set', keys[1], args[1]) end)
redis.register_function('wrong', function() return redis.call('nope') end)
redis.register_function('fails', function() error('ouch') end)
redis.register_function('keys', function() return KEYS end)
redis.register_function('late', function() redis.register_function('x', echo) end)
redis.register_function('global', function() x = 1 end)
redis.register_function('answer', function() return {err = 'MY error'} end)";

/// Commands on functions, one after the other.
const FUNCTIONS: &[&[&str]] = &[
    // Code that is no library.
    &["FUNCTION", "LOAD", "x"],
    &["FUNCTION", "LOAD", "#!lua"],
    &["FUNCTION", "LOAD", "#!lua\nx"],
    &["FUNCTION", "LOAD", "#!lua name=a-b\nx"],
    &["FUNCTION", "LOAD", "#!lua name=a nam=b\nx"],
    &["FUNCTION", "LOAD", "#!lua name=a name=b\nx"],
    &["FUNCTION", "LOAD", "#!js name=a\nx"],
    &["FUNCTION", "LOAD", "#!lua name=a\nreturn 1"],
    &["FUNCTION", "LOAD", "#!lua name=a\nretun 1"],
    &["FUNCTION", "LOAD", "#!lua name=a\nlocal x = y"],
    &["FUNCTION", "LOAD", "#!lua name=a\ny = 1"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function()"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function(1)"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('f', 1)"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function({}, function() end)"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('a-b', function() end)"],
    &["FUNCTION", "LOAD", "#!lua name=a\nfor i = 1, 2 do redis.register_function('f', function() end) end"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function{}"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function{function_name = 'f'}"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function{x = 1}"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function{callback = 1}"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function{flags = 1}"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function{flags = {'x'}}"],
    &["FUNCTION", "LOAD", "FOO", "x"],
    // Libraries.
    &["FUNCTION", "STATS"],
    &["FUNCTION", "LOAD", LIBRARY],
    &["FUNCTION", "LOAD", LIBRARY],
    &["FUNCTION", "LOAD", "REPLACE", LIBRARY],
    &["FUNCTION", "LOAD", "#!lua name=b\nredis.register_function('get', function() end)"],
    &["FUNCTION", "LOAD", "#!lua name=b\nredis.register_function('b', function() end)"],
    &["FUNCTION", "STATS"],
    &["FUNCTION", "LIST", "LIBRARYNAME", "b", "WITHCODE"],
    &["FUNCTION", "LIST", "LIBRARYNAME", "x*"],
    &["FUNCTION", "LIST", "LIBRARYNAME"],
    &["FUNCTION", "LIST", "WITHCODE", "WITHCODE"],
    // Calls.
    &["FCALL", "echo", "1", "{k}1", "x", "y"],
    &["FCALL", "set", "1", "{k}1", "v"],
    &["FCALL", "get", "1", "{k}1"],
    &["FCALL_RO", "get", "1", "{k}1"],
    &["FCALL_RO", "set", "1", "{k}1", "v"],
    &["FCALL", "wrong", "0"],
    &["FCALL", "fails", "0"],
    &["FCALL", "keys", "0"],
    &["FCALL", "late", "0"],
    &["FCALL", "global", "0"],
    &["FCALL", "answer", "0"],
    &["FCALL", "nope", "0"],
    &["FCALL", "get", "x"],
    &["FCALL", "get", "-1"],
    &["FCALL", "get", "5"],
    &["FCALL", "get"],
    // The end of libraries.
    &["FUNCTION", "DELETE", "x"],
    &["FUNCTION", "DELETE", "b"],
    &["FCALL", "b", "0"],
    &["FUNCTION", "RESTORE", "x"],
    &["FUNCTION", "RESTORE", "x", "FOO"],
    &["FUNCTION", "KILL"],
    &["FUNCTION", "FLUSH", "x"],
    &["FUNCTION", "FLUSH"],
    &["FUNCTION", "LIST"],
];

#[test]
fn scripts_are_answered_as_by_redis() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let redis = Reference::start().await?;
        let addrs = [redis.addr().to_owned(), cluster.node(0)?.addr()];
        let mut differences = String::new();
        tokio::task::block_in_place(|| {
            for protocol in ["2", "3"] {
                let [mut theirs, mut ours] = [Wire::connect(&addrs[0])?, Wire::connect(&addrs[1])?];
                for wire in [&mut theirs, &mut ours] {
                    wire.ask(&["HELLO", protocol])?;
                }
                for script in SCRIPTS {
                    let words = ["EVAL", script, "2", "{k}1", "{k}2", "a", "5"];
                    let (theirs, ours) = (theirs.ask(&words)?, ours.ask(&words)?);
                    if theirs != ours {
                        writeln!(differences, "{script}\nredis:\t{theirs:?}\ncaskade:\t{ours:?}")?;
                    }
                }
            }
            ensure!(differences.is_empty(), "RESP2 and RESP3 differ in:\n{differences}");
            Ok(())
        })
    });
}

#[test]
fn scripts_within_multi_are_answered_as_by_redis() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let redis = Reference::start().await?;
        let mut wires = [Wire::connect(redis.addr())?, Wire::connect(&cluster.node(0)?.addr())?];
        let mut both = |words: &[&str]| {
            let (theirs, ours) = (wires[0].ask(words)?, wires[1].ask(words)?);
            ensure!(theirs == ours, "{words:?}\nredis:\t{theirs:?}\ncaskade:\t{ours:?}");
            Ok(())
        };
        both(&["FUNCTION", "LOAD", LIBRARY])?;
        for (number, pair) in SCRIPTS.chunks(2).enumerate() {
            both(&["WATCH", "{k}3"])?;
            if number % 10 == 9 {
                both(&["INCR", "{k}3"])?;
            }
            both(&["MULTI"])?;
            for script in pair {
                both(&["EVAL", script, "2", "{k}1", "{k}2", "a", "5"])?;
                both(&["MGET", "{k}1", "{k}2"])?;
                both(&["APPEND", "{k}1", "1"])?;
            }
            both(&["EVALSHA", &"0".repeat(40), "0"])?;
            both(&["FCALL", "get", "1", "{k}1"])?;
            both(&["EXEC"]).with_context(|| format!("{pair:?}"))?;
        }
        Ok(())
    });
}

#[test]
fn transaction_with_a_script_is_atomic_over_partitions_through_any_node() {
    const ROUNDS: i64 = 40;
    const ADD: &str =
        "local n = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], n) return n";
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let mut both = redis::pipe();
        both.atomic().incr("plain", 1).cmd("EVAL").arg(ADD).arg(1).arg("scripted");
        let count = cluster.nodes().iter().map(async |node| {
            let mut client = node.client().await?;
            for _ in 0..ROUNDS {
                let (plain, scripted): (i64, i64) = client.pipeline(&both).await?;
                ensure!(plain == scripted, "the counters are {plain} and {scripted}");
            }
            Ok(())
        });
        futures::future::try_join_all(count).await?;
        let sum = cluster.node(0)?.client().await?.get("scripted").await?;
        ensure!(sum == Some((3 * ROUNDS).to_string()), "{sum:?}");
        Ok(())
    });
}

#[test]
fn functions_are_answered_as_by_redis_and_dumps_are_exchanged() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let redis = Reference::start().await?;
        let addrs = [redis.addr().to_owned(), cluster.node(0)?.addr()];
        let mut differences = String::new();
        tokio::task::block_in_place(|| {
            let [mut theirs, mut ours] = [Wire::connect(&addrs[0])?, Wire::connect(&addrs[1])?];
            for protocol in ["2", "3"] {
                for wire in [&mut theirs, &mut ours] {
                    wire.ask(&["HELLO", protocol])?;
                }
                for words in FUNCTIONS {
                    let (theirs, ours) = (theirs.ask(words)?, ours.ask(words)?);
                    if theirs != ours {
                        writeln!(differences, "{words:?}\nredis:\t{theirs:?}\ncaskade:\t{ours:?}")?;
                    }
                }
            }
            ensure!(differences.is_empty(), "the answers differ in:\n{differences}");
            theirs.ask(&["FUNCTION", "LOAD", LIBRARY])?;
            exchange(&mut theirs, &mut ours)?;
            exchange(&mut ours, &mut theirs)
        })
    });
}

/// Restores the functions of one server on the other.
fn exchange(from: &mut Wire, to: &mut Wire) -> Result<()> {
    let Reply::Bulk(dump) = from.ask(&["FUNCTION", "DUMP"])? else { bail!("there is no dump") };
    let restore = vec![b"FUNCTION".to_vec(), b"RESTORE".to_vec(), dump, b"FLUSH".to_vec()];
    to.send(&encoded(&restore))?;
    let (answer, echo) = (to.read()?, to.ask(&["FCALL", "echo", "0", "x"])?);
    ensure!(!answer.is_error("") && !echo.is_error(""), "{answer:?}, {echo:?}");
    Ok(())
}

#[test]
fn function_loaded_on_one_node_runs_on_all_also_after_restarts() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let load = cmd("FUNCTION").arg("LOAD").arg(LIBRARY).to_owned();
        ensure!(cluster.node(0)?.client().await?.ask::<String>(&load).await? == "lib");
        for restarted in [false, true] {
            if restarted {
                cluster.kill9_all()?;
                cluster.restart_all().await?;
            }
            for (number, node) in cluster.nodes().iter().enumerate() {
                let (mut client, key) = (node.client().await?, format!("key{number}"));
                let set = cmd("FCALL").arg("set").arg(1).arg(&key).arg("x").to_owned();
                let begin = Instant::now();
                // The library may be on its way to this node.
                while client.ask::<Value>(&set).await.is_err() {
                    ensure!(
                        begin.elapsed() < Duration::from_secs(5),
                        "node {number} does not know the function"
                    );
                }
                ensure!(client.get(&key).await?.as_deref() == Some("x"));
            }
        }
        Ok(())
    });
}

#[test]
fn locks_of_redis_py_are_held_by_one_client_while_a_node_is_killed() {
    const TAKEN: u64 = 100;
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let Some(python) = Python::with(&["redis"]).await? else { return Ok(()) };
        let args: Vec<String> = std::iter::once(TAKEN.to_string()).chain(cluster.addrs()).collect();
        let locks = script("with_locks.py");
        let (output, killed) = tokio::join!(python.run(&locks, args), kill_one(cluster));
        killed?;
        let output = output?;
        let taken: u64 = output.trim().parse().with_context(|| output.clone())?;
        ensure!(taken > TAKEN, "only {taken} locks were taken");
        Ok(()) as Result<()>
    });
}

/// Scripts that take all the time or memory that they get.
const HOSTILE: &[&str] = &[
    "while true do end",
    "while true do pcall(function() while true do end end) end",
    "local function deeper(n) return 1 + deeper(n + 1) end return deeper(1)",
    "local t = 'x' while true do t = t .. t end",
    "local t = {} for i = 1, 1e9 do t[i] = {} end",
    "return string.rep('a', 50000):find(string.rep('a-', 40) .. 'b')",
    "return cjson.decode(string.rep('[', 1e6))",
    // Each write earns a script more time than it takes, so their number is bounded here.
    "for i = 1, 99 do redis.call('SET', KEYS[1], 'never') end while 1 do redis.pcall('TYPE', KEYS[1]) end",
    // Results that are far larger than the memory of the script.
    "redis.call('SET', KEYS[1], 'never') local t = {} t[1] = t t[2] = t return t",
    "local t = {} t.map = {a = t, b = t} return t",
    "local t = {1} for i = 1, 60 do t = {t, t} end return cjson.encode(t)",
    "local t = {} for i = 1, 99 do t[i] = t end return cmsgpack.pack(t)",
    "local s = string.rep('x', 1e6) return s:gsub('x', s)",
    "local s, t = ('x'):rep(2e7), {} for i = 1, 7e3 do t[i] = s end return redis.call('ECHO', unpack(t))",
    "local s, t = ('x'):rep(2e7), {} for i = 1, 7e3 do t[i] = s end struct.pack(('s'):rep(7e3), unpack(t))",
    // Long work within single instructions.
    "while true do string.rep('', 2e9) end",
    "local s, t = ('x'):rep(1e6), {} for i = 1, 1e6 do t[i] = s end table.sort(t)",
];

/// Runs all hostile scripts at once. Returns how many pairs of requests `wire` got answered meanwhile.
async fn serve_beside_hostile(addr: &str, wire: &mut Wire) -> Result<u32> {
    let hostile = HOSTILE.iter().enumerate().map(|(number, script)| {
        let addr = addr.to_owned();
        tokio::task::spawn_blocking(move || -> Result<()> {
            let reply = Wire::connect(&addr)?.ask(&["EVAL", script, "1", &format!("victim-{number}")])?;
            ensure!(reply.error().is_some(), "{script}: {reply:?}");
            Ok(())
        })
    });
    let hostile: Vec<_> = hostile.collect();
    let mut served = 0;
    while !hostile.iter().all(tokio::task::JoinHandle::is_finished) {
        served += 1;
        let value = served.to_string();
        ensure!(wire.ask(&["SET", "other", &value])? == Reply::Status(b"OK".to_vec()));
        let script = "return redis.call('GET', KEYS[1])";
        ensure!(wire.ask(&["EVAL", script, "1", "other"])? == Reply::Bulk(value.into()));
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for script in hostile {
        script.await??;
    }
    Ok(served)
}

#[test]
fn hostile_scripts_are_ended_without_effect_and_others_are_served() {
    const SERVED: u32 = 50;
    /// A busy machine needs several rounds. A node that answers only between scripts needs more.
    const ROUNDS_MAX: u32 = 4;
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let (mut wire, mut served) = (Wire::connect(&addr)?, 0);
        for _ in 0..ROUNDS_MAX {
            served += serve_beside_hostile(&addr, &mut wire).await?;
            if served > SERVED {
                break;
            }
        }
        ensure!(served > SERVED, "only {served} others were served");
        ensure!(wire.ask(&["DBSIZE"])? == Reply::Integer(1), "a script that was ended has written");
        Ok(())
    });
}

//! Dialogues with Redis 8 about cases that random commands rarely meet.

use anyhow::ensure;
use caskade_tests::conformance::reference::Reference;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, eventually, with_cluster};

use super::{LIMIT, is_as_with};
use crate::calls::{ask, talk};

/// Returns the steps in which the first client sends these commands, which semicolons separate.
fn asked(commands: &str) -> Vec<String> {
    commands.split("; ").map(|command| format!("0 ? {command}")).collect()
}

const KEYS: &str = "SET s a; SET n 1; RPUSH l a; SADD e a; SADD f a; HSET h a 1; ZADD z 1 a; GEOADD g 1 1 \
    a; PFADD p a; XADD x 1 a 1; XGROUP CREATE x g 0";
/// Writes that leave these keys as they are. Redis counts some of them as changes all the same.
const IDLE_WRITES: &str = "SETBIT s 1 1; SETBIT s 0 0; BITFIELD s SET u8 0 97; BITFIELD s INCRBY u8 0 0; \
    BITFIELD s OVERFLOW FAIL INCRBY u8 0 255; BITFIELD s SET u8 0 1 SET u8 0 97; BITFIELD no GET u8 0; \
    BITOP AND no no; SET s a; SETNX s b; SET no b XX; SET s b IFEQ c; MSETNX s b no b; APPEND|s|; \
    SETRANGE|s|0|; SETRANGE s 0 a; INCRBY n 0; INCREX n UBOUND 1; INCREX n UBOUND 1 SATURATE; GETEX s; \
    GETEX s PERSIST; GETDEL no; DELEX s IFEQ b; DEL no; PERSIST s; EXPIRE s 100 XX; RENAME s s; RENAME l \
    l; RENAMENX s n; COPY s n; MOVE no 1; SORT no STORE no; LPOP l 0; LREM l 0 b; LINSERT l BEFORE b c; \
    LPUSHX no a; LTRIM l 0 -1; LSET l 0 a; LMOVE l l LEFT LEFT; LMOVE no l LEFT LEFT; SADD e a; SREM e b; \
    SPOP e 0; SMOVE e e a; SMOVE e f b; SUNIONSTORE e e; SINTERSTORE no no; HSET h a 1; HSETNX h a 2; HDEL \
    h b; HINCRBY h a 0; HPERSIST h FIELDS 1 a; HEXPIRE h 100 XX FIELDS 1 a; HGETEX h PERSIST FIELDS 1 a; \
    HGETDEL h FIELDS 1 b; HSETEX h FNX FIELDS 1 a 2; ZADD z 1 a; ZADD z GT 0 a; ZADD no XX 1 a; ZINCRBY z \
    0 a; ZREM z b; ZPOPMIN z 0; ZREMRANGEBYSCORE z 5 6; ZREMRANGEBYRANK z 5 6; ZUNIONSTORE no 1 no; \
    ZRANGESTORE no z 5 6; GEOADD g 1 1 a; PFADD p a; PFADD p; PFMERGE p; XDEL x 2; XTRIM x MAXLEN 5; XTRIM \
    x MAXLEN 0 ACKED; XADD no NOMKSTREAM 1 a 1; XACK x g 1; XACKDEL x g IDS 1 1; XDELEX x ACKED IDS 1 1; \
    XNACK x g FAIL IDS 1 1; XGROUP DESTROY x other; XGROUP DELCONSUMER x g c";

#[test]
fn write_that_changes_nothing_breaks_a_watch_only_where_it_does_in_redis() {
    let mut steps = asked(KEYS);
    // The last two only make the value longer.
    for write in IDLE_WRITES.split("; ").chain(["SETBIT s 8 0", "BITFIELD s SET u8 16 0"]) {
        let words: Vec<_> = write.split(if write.contains('|') { '|' } else { ' ' }).collect();
        let scripted = format!("EVAL|return redis.call(unpack(ARGV))|0|{}", words.join("|"));
        for write in [write, &scripted] {
            steps.extend(["0 ? WATCH s n l e f h z g p x no".to_owned(), format!("1 ? {write}")]);
            steps.extend(asked(&format!("MULTI; ECHO {}; EXEC", words.join("_"))));
        }
    }
    is_as_with(Reference::start_newer, &steps);
}

/// Commands whose access depends on their arguments, or differs from key to key.
const ACCESSES: &str = "BITFIELD a; BITFIELD a GET u8 0; BITFIELD a OVERFLOW SAT get u8 0 GET u8 8; \
    BITFIELD a GET u8; BITFIELD a GET u8 0 SET u8 0 1; BITFIELD a INCRBY u8 0 1; SET a get; SET a 1 GET; \
    DELEX a; GETEX a; SORT a; SORT a STORE b; SORT_RO a; GEORADIUS a 1 1 1 m; GEORADIUS a \
    1 1 1 m STORE b; GEORADIUSBYMEMBER a m 1 m STOREDIST b; PFCOUNT a b; PFMERGE a b; BITOP OR a b; COPY a \
    b; RENAME a b; SMOVE a b m; LMOVE a b LEFT LEFT; ZUNIONSTORE a 1 b; XINFO STREAM a; XGROUP DESTROY a \
    g; OBJECT ENCODING a; EVAL_RO s 1 a; XACKDEL a g IDS 1 1";

#[test]
fn command_needs_the_access_that_its_arguments_imply() {
    let mut steps = Vec::new();
    for rights in ["%R~*", "%W~*", "%R~a %W~b", "%W~a %R~b"] {
        steps.push(format!("0 ? ACL SETUSER u reset on nopass +@all {rights}"));
        steps.extend(ACCESSES.split("; ").map(|command| format!("0 ? ACL DRYRUN u {command}")));
    }
    steps.extend(ACCESSES.split("; ").map(|command| format!("0 ? COMMAND GETKEYSANDFLAGS {command}")));
    steps.extend(asked("SET b x; AUTH u any; BITFIELD b GET u8 0; BITFIELD b SET u8 0 1"));
    is_as_with(Reference::start_newer, &steps);
}

#[test]
fn sharded_channels_of_several_slots_share_a_subscription() {
    let steps =
        ["0 ? SSUBSCRIBE foo bar", "0 <", "1 ? SPUBLISH bar m", "0 <", "0 ? SUNSUBSCRIBE foo bar", "0 <"];
    is_as_with(Reference::start_newer, &steps);
    with_cluster(Builder::new(1).arg("--redirect", "cluster"), LIMIT, async |cluster| {
        talk(&mut Wire::connect(&cluster.node(0)?.addr())?, &[("SSUBSCRIBE foo bar", "CROSSSLOT*")])
    });
}

#[test]
fn scripts_and_functions_inspect_their_globals_and_cannot_change_them() {
    let mut steps = Vec::new();
    for body in [
        "return {rawget(_G, 'cjson') == cjson, type(rawget(_G, 'none')), type(rawget(_G, 'KEYS'))}",
        "return {rawget(redis, 'call') == redis.call, rawget(_G, '_G') == _G, type(next(math))}",
        "local names = {} for name in pairs(bit) do names[#names + 1] = name end \
         table.sort(names) return names",
        "for name, value in pairs(_G) do if value == cmsgpack then return name end end",
        "return table.foreach(struct, function(name) if name == 'size' then return name end end)",
        "local _, state = pairs(cjson) return {state == cjson, (pcall(rawset, state, 'encode', 1))}",
        "return type(rawget(setmetatable({}, {__index = {a = 1}}), 'a'))",
    ] {
        steps.push(format!("0 ? EVAL|{body}|0"));
        let library = format!("#!lua name=l\nredis.register_function('f', function() {body} end)");
        steps.extend([format!("0 ? FUNCTION|LOAD|REPLACE|{library}"), "0 ? FCALL f 0".to_owned()]);
    }
    steps.extend(asked("EVAL pairs(nil) 0; EVAL next(1) 0; EVAL rawget({}) 0"));
    is_as_with(Reference::start_newer, &steps);
}

/// Redis 7.0 refuses some of these pops in a script. Later servers run them all, without waiting.
#[test]
fn blocking_pops_in_scripts_do_not_wait() {
    let pops = "EVAL return(redis.call('blpop','l',0)) 0; EVAL return(redis.pcall('bzpopmin','z',0)) 0; \
        EVAL return(redis.call('blmpop',0,1,'l','left')) 0";
    is_as_with(Reference::start_newer, &asked(&format!("{pops}; RPUSH l a b; ZADD z 1 m; {pops}; {pops}")));
}

#[test]
fn client_kill_ends_the_connections_of_an_age() {
    is_as_with(
        Reference::start_newer,
        &asked("CLIENT KILL MAXAGE 0; CLIENT KILL MAXAGE x; CLIENT KILL MAXAGE 9999"),
    );
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let (mut old, mut killer) = (Wire::connect(&addr)?, Wire::connect(&addr)?);
        let kill = format!("CLIENT KILL ID {} MAXAGE 1", ask(&mut old, "CLIENT ID")?);
        eventually("the client is old enough", LIMIT, async || talk(&mut killer, &[(&kill, "1")])).await?;
        ensure!(old.read_to_end()?.is_empty());
        Ok(())
    });
}

const RELEASES: &str = "EVAL|for id = 1, 450 do redis.call('XADD', KEYS[1], id, 'a', id) end|1|x; XGROUP \
    CREATE x g 0; XREADGROUP GROUP g c COUNT 4 STREAMS x >; XGROUP SETID x g 400; XNACK x g SILENT IDS 1 \
    1; XNACK x g FATAL IDS 2 2 150 FORCE; XNACK x g FAIL IDS 1 3 RETRYCOUNT 7; XPENDING x g; COPY x y; \
    XINFO GROUPS y; XPENDING y g IDLE 9999999999999 - + 9; XAUTOCLAIM y g d 9999999999999 0; XNACK y g \
    FAIL IDS 2 1 2; XPENDING y g - 2 9; XTRIM y MAXLEN ~ 440 DELREF; XTRIM y MAXLEN ~ 0 DELREF LIMIT 200; \
    XPENDING y g; XTRIM x MAXLEN 0 ACKED; XRANGE x - + COUNT 7; XDELEX x ACKED IDS 3 1 5 401; XACKDEL x g \
    ACKED IDS 2 1 401; XDELEX x DELREF IDS 1 2; XPENDING x g";

#[test]
fn released_entries_are_claimed_at_once_and_outlast_trims_and_copies() {
    is_as_with(Reference::start_newer, &asked(RELEASES));
}

#[test]
fn details_that_the_suites_of_clients_check_are_those_of_redis() {
    let commands = "FUNCTION|LOAD|#!lua name=l\nredis.register_function{function_name = 'f', \
        callback = function() end, flags = {'allow-stale', 'no-writes', 'allow-stale'}}; FUNCTION LIST; \
        FCALL none -1; FCALL none x; FCALL f -1; FCALL f 1; FCALL_RO f x; \
        MULTI; FCALL none -1; FCALL f 1; SET k v; EXEC; \
        EVAL redis.setresp(nil) 0; GEOSEARCH g FROMLONLAT 1 1 COUNT 1";
    is_as_with(Reference::start_newer, &asked(commands));
}

#[test]
fn set_operations_on_bits_are_those_of_redis() {
    let mut commands = "SET a abcdef; SET b Xy; SET c 0123456789; SETBIT p 700000 1; RPUSH l x".to_owned();
    for how in ["diff", "DIFF1", "ANDOR", "ONE"] {
        for from in ["a", "a b", "b a c", "no a", "a no", "no no", "a a", "d b", "a l", "c b a b"] {
            commands += &format!("; SET d old EX 99; BITOP {how} d {from}; GET d; PERSIST d");
        }
        commands += &format!(
            "; BITOP {how} d p a; BITCOUNT d; RPUSH m x; MULTI; APPEND b z; BITOP {how} m a b; GETDEL m; \
             EXEC; EVAL return(redis.call('BITOP','{how}','d','c','a')) 0; GET d"
        );
    }
    is_as_with(Reference::start_newer, &asked(&commands));
}

#[test]
fn scripts_and_info_have_the_small_things_that_programs_use() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let wire = &mut Wire::connect(&cluster.node(0)?.addr())?;
        let waits = "local t = os.clock() while os.clock() < t + 0.01 do end return server.call('INCR', 'n')";
        let library =
            "#!lua name=l\nserver.register_function('f', function() return server.call('INCR', 'n') end)";
        wire.ask(&["EVAL", waits, "0"])?;
        wire.ask(&["FUNCTION", "LOAD", library])?;
        talk(wire, &[("FCALL f 0", "2"), ("EVAL os.exit() 0", "ERR *")])?;
        let info: redis::InfoDict = cluster.node(0)?.client().await?.ask(&redis::cmd("INFO")).await?;
        ensure!(info.get::<u64>("used_memory_peak") >= info.get("used_memory"));
        ensure!(info.get::<f64>("mem_fragmentation_ratio") >= Some(1.0));
        ensure!(info.get("aof_last_write_status") == Some("ok".to_owned()));
        talk(wire, &[("CONFIG SET disk_low 1000000G disk_minimum 1000000G", "OK")])?;
        eventually("a full disk shows", LIMIT / 4, async || {
            ensure!(
                ask(&mut Wire::connect(&cluster.node(0)?.addr())?, "INFO")?
                    .contains("aof_last_write_status:err")
            );
            Ok(())
        })
        .await
    });
}

#[test]
fn script_passes_numbers_in_their_shortest_form_and_any_text_as_a_key() {
    let mut steps = Vec::from_iter(
        "19.99 0.1+0.2 1/3 1e15 1e17 2^53 2^62 2^63 1e21 1e-7 1.5e300 -0.0 1/0 -1/0 123456789.125"
            .split(' ')
            .map(|it| format!("0 ? EVAL|redis.call('SET', 'k', {it}) return redis.call('GET', 'k')|0")),
    );
    let tokens = "t".repeat(84_000);
    steps.push(format!("0 ? EVAL|return {{#KEYS[1], redis.call('INCR', KEYS[2])}}|2|{tokens}|n"));
    steps.extend(asked("SELECT 3").into_iter().chain(steps.last().cloned()));
    is_as_with(Reference::start_newer, &steps);
}

#[test]
fn reader_of_a_group_learns_that_its_stream_is_gone() {
    let mut steps = Vec::new();
    for end in ["DEL x", "SET x 1", "FLUSHALL", "XGROUP DESTROY x g"] {
        steps.extend(asked("DEL x; XGROUP CREATE x g $ MKSTREAM"));
        let block = "1 > XREADGROUP GROUP g c BLOCK 0 STREAMS x >";
        steps.extend([block, "0 blocked 1", &format!("0 ? {end}"), "1 <"].map(str::to_owned));
    }
    is_as_with(Reference::start_newer, &steps);
}

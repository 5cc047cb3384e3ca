//! Scripts that meet the faults of Lua 5.1.5 and of its libraries: none ends a node, runs without end, or
//! changes what later scripts see.

use anyhow::{Context, Result, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, with_cluster};

use crate::redis_clients::LIMIT;

/// Code that creates `sparse`, a table of 30 elements whose length is 2^29.
const SPARSE: &str = "local code = '' for i = 0, 29 do code = code .. '[2^' .. i .. '] = 1,' end \
    local sparse = loadstring('return {' .. code .. '}')() assert(#sparse == 2^29)";

/// Runs a test on a connection to a single node, which must run scripts afterwards.
fn with_wire(test: impl FnOnce(&mut Wire, &str) -> Result<()>) {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        tokio::task::block_in_place(|| {
            let mut wire = Wire::connect(&addr)?;
            test(&mut wire, &addr)?;
            ensure!(eval(&mut wire, "return 1")? == Reply::Integer(1));
            Ok(())
        })
    });
}

fn eval(wire: &mut Wire, script: &str) -> Result<Reply> {
    wire.ask(&["EVAL", script, "0"]).with_context(|| script.to_owned())
}

/// Checks that each script returns the text beside it, or fails with an error that contains it.
fn expect(cases: &[(&str, &str)]) {
    with_wire(|wire, _| {
        for (script, wanted) in cases {
            let reply = eval(wire, script)?;
            let fits = match &reply {
                Reply::Bulk(text) => text == wanted.as_bytes(),
                Reply::Error(text) => wanted.contains(' ') && String::from_utf8_lossy(text).contains(wanted),
                _ => false,
            };
            ensure!(fits, "{script}: {reply:?} in place of {wanted}");
        }
        Ok(())
    });
}

#[test]
fn unpack_of_a_huge_range_is_an_error() {
    let too_many = "ERR user_script:1: too many results to unpack";
    expect(&[
        ("return #{unpack({1,2,3}, 0, 2147483647)}", too_many),
        ("return #{unpack({1,2,3}, -2, 2147483647)}", too_many),
        ("return #{unpack({1,2,3}, -2147483648, 2147483647)}", too_many),
        ("return #{unpack({1,2,3}, -2147483648)}", too_many),
        ("return #{unpack({}, 1, 8001)}", too_many),
        ("return unpack({[2^31 - 1] = 'last'}, 2^31 - 1, 2^31 - 1)", "last"),
        ("return unpack({[-2^31] = 'first'}, -2^31, -2^31)", "first"),
        ("return select('#', unpack({}, 2^31 - 1, -2^31)) .. select('#', unpack({}, 1, 7000))", "07000"),
        ("return table.concat({unpack({'a', 'b', 'c'}, 2)}) .. unpack({'d'}, nil, '1')", "bcd"),
        ("return unpack()", "user_script:1: bad argument #1 to 'unpack' (table expected, got no value)"),
    ]);
}

#[test]
fn insert_and_remove_move_elements_as_in_lua() {
    expect(&[
        ("local t = {'b'} table.insert(t, 1, 'a') table.insert(t, 'c') return table.concat(t)", "abc"),
        ("local t = {'a'} table.insert(t, 5, 'e') return t[1] .. t[5]", "ae"),
        ("local t = {'a'} table.insert(t, 0, 'z') return t[0] .. t[2] .. tostring(t[1])", "zanil"),
        ("local t = {'a', 'b', 'c'} return table.remove(t, 1) .. table.remove(t) .. t[1] .. #t", "acb1"),
        ("return select('#', table.remove({})) .. select('#', table.remove({1}, 2))", "00"),
        (
            "local t = {} for i = 1, 600 do table.insert(t, 1, i) end return table.remove(t, 2) .. t[599]",
            "5991",
        ),
        ("table.insert({})", "user_script:1: wrong number of arguments to 'insert'"),
    ]);
}

#[test]
fn old_name_of_gmatch_does_not_overflow_the_stack() {
    expect(&[
        ("return string.gfind(('a'):rep(3e5), ('a?'):rep(3e5))()", "pattern too complex"),
        ("local s = '' for a, b in ('a=1,b=2'):gfind('(%a)=(%d)') do s = s .. b .. a end return s", "1a2b"),
    ]);
}

#[test]
fn libraries_reject_extreme_sizes_and_offsets() {
    expect(&[
        ("return struct.unpack('b', 'abc', 0/0)", "offset must be 1 or greater"),
        ("return struct.unpack('b', 'abc', 2^63)", "data string too short"),
        ("return struct.unpack(('i0'):rep(1e5), '')", "too many results"),
        ("return struct.pack('>I2147483648', '10')", "integral size overflow"),
        ("return bit.tohex(65535, -2147483648)", "0000FFFF"),
        ("return cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes in input."),
        ("return cmsgpack.unpack_limit('a', 2^63, 2^63)", "greater than input length"),
    ]);
}

#[test]
fn compiler_takes_no_bytecode_and_runs_no_code_of_the_script() {
    let parameters: Vec<String> = (0..190).map(|number| format!("p{number}")).collect();
    let few_arguments = format!(
        "local function f({}, ...) return 'called' end return coroutine.wrap(function() return f() end)()",
        parameters.join(",")
    );
    expect(&[
        ("return select(2, loadstring(string.dump(function() end)))", "attempt to load a binary chunk"),
        (
            "local parts = {'error(', '1)'} \
             local function read() collectgarbage() return table.remove(parts, 1) end \
             return select(2, pcall(load(read, '=name\\0unused')))",
            "name:1: 1",
        ),
        ("local s = ('='):rep(1e5) return loadstring('return [' .. s .. '[x]' .. s .. ']')()", "x"),
        (&few_arguments, "called"),
    ]);
}

#[test]
fn iterators_of_one_script_do_not_fail_it_or_later_ones() {
    expect(&[
        (
            "local t = {} for i = 1, 9000 do t[i] = ('ab'):gmatch('.') end t[1]() return t[1]() .. t[2]()",
            "ba",
        ),
        ("local s = '' for part in ('ab'):gmatch('x*') do s = s .. '<' .. part end return s", "<<<"),
        ("local next = ('a'):gmatch('a') next() return select('#', next()) .. select('#', next())", "00"),
    ]);
}

#[test]
fn script_cannot_change_what_later_ones_see() {
    let readonly = "Attempt to modify a readonly table";
    expect(&[
        ("table.insert(math, 'left')", readonly),
        ("table.insert(_G, 7, 'left')", readonly),
        ("rawset(redis, 1, 'left')", readonly),
        ("setmetatable(_G, {})", readonly),
        ("rawset(getmetatable(_G), 1, 'left')", readonly),
        ("return tostring(getmetatable('')) .. tostring(getmetatable(cjson.null))", "falsenil"),
        (
            "local _, raised = coroutine.resume(coroutine.create(function() redis.call() end)) \
             return tostring(getmetatable(raised))",
            "false",
        ),
        ("return setfenv", "nonexistent global variable"),
        ("return newproxy", "nonexistent global variable"),
        ("collectgarbage('setpause', 0) return tostring(collectgarbage('setpause', 0))", "200"),
        ("collectgarbage('stop\\0')", "invalid option"),
    ]);
}

#[test]
fn coroutines_without_memory_do_not_end_the_node() {
    let script = "local chain, kept = {}, {} \
        for i = 1, 250 do \
          chain[i] = coroutine.create(function() coroutine.yield() coroutine.resume(chain[i + 1]) end) \
          coroutine.resume(chain[i]) \
        end \
        for i = 1, 5000 do kept[i] = false end \
        local count, base = 0, ('x'):rep(2^24) \
        local function fill(size) \
          while true do kept[count + 1] = base:sub(1, size) count = count + 1 size = size - 1 end \
        end \
        local function fill_the_rest() while true do kept[count + 1] = {} count = count + 1 end end \
        for power = 23, 6, -1 do pcall(fill, 2^power) end \
        pcall(fill_the_rest) \
        coroutine.resume(chain[1])";
    // The bytes that are left at the end, and so the reply, depend on the length of the argument.
    with_wire(|wire, _| {
        (40..104).step_by(16).try_for_each(|len| wire.ask(&["EVAL", script, "0", &"x".repeat(len)]).map(drop))
    });
}

#[test]
fn loops_outside_of_the_instructions_of_a_script_can_be_killed() {
    let scripts = [
        "xpcall(function() while true do end end, function() while true do end end)".to_owned(),
        "table.insert({}, -2^31, 1)".to_owned(),
        format!("{SPARSE} while true do table.insert(sparse, 1, 1) end"),
        format!("{SPARSE} while true do table.remove(sparse, 1) end"),
        format!("{SPARSE} table.sort(sparse, rawequal)"),
        format!("{SPARSE} table.foreachi(sparse, math.randomseed)"),
    ];
    with_wire(|wire, addr| {
        for script in scripts {
            let mut other = Wire::connect(addr)?;
            let running = std::thread::spawn(move || eval(&mut other, &script));
            while !running.is_finished() {
                wire.ask(&["SCRIPT", "KILL"])?;
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
            let reply = running.join().ok().context("the client panicked")??;
            ensure!(reply.is_error("ERR Error running script: it"), "{reply:?}");
        }
        let handled =
            "return select(2, xpcall(function() error('a', 0) end, function(e) return e .. 'b' end))";
        ensure!(eval(wire, handled)? == Reply::Bulk(b"ab".to_vec()));
        Ok(())
    });
}

/// The place of a key in a table depends on its hash. So if the order of `pairs` is the same for two sets of
/// keys, the hash ignores the bytes in which they differ.
#[test]
fn hash_of_a_long_argument_depends_on_all_of_its_bytes() {
    let script = "local places, order = {}, {} for i, text in ipairs(ARGV) do places[text] = i end \
        for _, i in pairs(places) do order[#order + 1] = i end return order";
    with_wire(|wire, _| {
        for at in [0, 100, 318] {
            let mut order = |first: usize| {
                let text = |number| format!("{}{number:04}{}", "x".repeat(at), "x".repeat(319 - at));
                let texts: Vec<String> = (first..first + 100).map(text).collect();
                let words = ["EVAL", script, "0"].into_iter().chain(texts.iter().map(String::as_str));
                wire.ask(&words.collect::<Vec<_>>())
            };
            let (one, other) = (order(0)?, order(100)?);
            ensure!(one.elements().is_some_and(|order| order.len() == 100), "{one:?}");
            ensure!(one != other, "the hash ignores the bytes from {at} on");
        }
        Ok(())
    });
}

#[test]
fn loaded_script_stays_known_whatever_its_size_or_its_load_is_refused() {
    use super::calls::{ask, talk};
    with_cluster(Builder::new(2).sync("never").arg("--memory-limit", "8G"), LIMIT, async |cluster| {
        let (mut wire, mut other) =
            (Wire::connect(&cluster.node(0)?.addr())?, Wire::connect(&cluster.node(1)?.addr())?);
        let large = |number: usize| format!("return({number})--{}", "x".repeat(17 << 20));
        let load = |wire: &mut Wire, source: &str| {
            wire.ask(&["SCRIPT", "LOAD", source]).map(|it| super::calls::shown(&it))
        };
        let mut digests = vec![ask(&mut wire, "SCRIPT LOAD return(0)")?];
        for number in 1..=15 {
            digests.push(load(&mut wire, &large(number))?);
        }
        wire.ask(&["EVAL", &large(16), "0"])?;
        for number in [1, 0, 15] {
            let (call, reply) = (format!("EVALSHA {} 0", digests[number]), number.to_string());
            [&mut wire, &mut other].into_iter().try_for_each(|wire| talk(wire, &[(&call, &reply)]))?;
        }
        let refusal = load(&mut wire, &large(16))?;
        ensure!(refusal.starts_with("ERR the loaded scripts would exceed 256 MiB"), "{refusal}");
        talk(&mut wire, &[("SCRIPT FLUSH", "OK")])?;
        ensure!(load(&mut wire, &large(1))? == digests[1]);
        Ok(())
    });
}

//! The fuzz target `scripts`: see `caskade_node::fuzz`. Scripts pass bytes of clients to the functions of
//! their environment, and run them as code. Or they call any function of the environment with extreme values.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mlua::{Table, Value};

use super::{Argument, Commands, Interpreter, Program, Reply, Script, Void, Watch};

/// Time after which a run ends.
const RUN_MAX: Duration = Duration::from_millis(50);
/// The scripts: the first byte of an input selects one.
const SCRIPTS: [&str; 14] = [
    "return cjson.encode(cjson.decode(ARGV[1]))",
    "return cmsgpack.pack(cmsgpack.unpack(ARGV[1]))",
    "return {cmsgpack.unpack_limit(ARGV[1], 2, 0)}",
    "return {struct.unpack(ARGV[1], ARGV[2])}",
    "return struct.pack(ARGV[1], ARGV[2], 3, 4.5)",
    "return {string.find(ARGV[1], ARGV[2])}",
    "return {string.gsub(ARGV[1], ARGV[2], '%1')}",
    "return string.format(ARGV[1], ARGV[2], 1, 2.5)",
    "return tostring(tonumber(ARGV[1], #ARGV[2]))",
    "return bit.tohex(ARGV[1], ARGV[2])",
    "return redis.call(ARGV[1], ARGV[2])",
    "redis.setresp(3) return redis.pcall(ARGV[1], ARGV[2])",
    "return redis.error_reply(ARGV[1] .. ARGV[2])",
    "return loadstring(ARGV[1])(ARGV[2])",
];

/// First byte from which on an input is a call: its other bytes select the function and the arguments.
const CALL: u8 = 128;
/// Arguments of one call.
const ARGUMENTS_MAX: usize = 5;
/// Numbers at the bounds of C's and Rust's types, as Lua code.
const NUMBERS: [&str; 12] =
    ["0", "-1", "2^31-1", "-2^31", "2^32-1", "2^63", "-2^63", "1/0", "0/0", "2^31", "-1/0", "1e308"];
/// Other arguments, as Lua code.
const OTHERS: [&str; 9] = [
    "{1,2,3}",
    "'b'",
    "'%c%99.99f'",
    "'step'",
    "function() end",
    "nil",
    "''",
    "rawequal",
    "coroutine.create(function() end)",
];

/// The names of all functions that a script can reach, so that a new one needs no entry here.
static FUNCTIONS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let interpreter = Interpreter::new("7.4.0").expect("there is enough memory");
    let mut names = BTreeSet::new();
    add_functions(interpreter.globals(), "", &mut names);
    names.into_iter().collect()
});

/// Adds the names of the functions in a table, in its tables, and in the table of which it is a view.
fn add_functions(table: &Table, prefix: &str, names: &mut BTreeSet<String>) {
    for (name, value) in table.pairs::<String, Value>().flatten() {
        match value {
            Value::Function(_) => drop(names.insert(format!("{prefix}{name}"))),
            Value::Table(library) if name != "_G" => add_functions(&library, &format!("{name}."), names),
            _ => {}
        }
    }
    if let Some(Ok(viewed)) = table.metatable().map(|metatable| metatable.raw_get("__index")) {
        add_functions(&viewed, prefix, names);
    }
}

/// Returns a script that calls a function with arguments.
fn call(function: u8, arguments: &[u8]) -> String {
    let value = |byte: &u8| {
        NUMBERS.iter().chain(&OTHERS).nth(usize::from(*byte) % (NUMBERS.len() + OTHERS.len())).copied()
    };
    let arguments: Vec<&str> = arguments.iter().take(ARGUMENTS_MAX).filter_map(value).collect();
    let name = FUNCTIONS.get(usize::from(function) % FUNCTIONS.len()).expect("the index is in range");
    format!("return {{{name}({})}}", arguments.join(","))
}

/// Returns its arguments as a reply of one of the types.
struct Echo;

impl Commands for Echo {
    fn run(&mut self, args: &[Argument<'_>], resp3: bool) -> Reply {
        let args: Vec<Bytes> = args.iter().map(|arg| Bytes::copy_from_slice(arg.bytes())).collect();
        let texts: Vec<Reply> = args.iter().cloned().map(Reply::Bulk).collect();
        match args.first().map_or(0, Bytes::len) % 6 {
            0 => Reply::Array(texts),
            1 => Reply::Error(args.concat().into()),
            2 => Reply::Status(args.concat().into()),
            3 if resp3 => Reply::Set(texts),
            4 if resp3 => Reply::Map(texts.iter().cloned().zip(texts.iter().cloned()).collect()),
            3 => Reply::Null,
            _ => Reply::Integer(args.len() as i64),
        }
    }
}

thread_local! {
    /// Creating an interpreter takes much longer than most runs.
    static INTERPRETER: RefCell<Option<Interpreter>> = const { RefCell::new(None) };
}

/// Runs a script on two parts of the input, or the call that the input selects.
pub fn run(input: &[u8]) {
    let [script, cut, bytes @ ..] = input else { return };
    let (one, other) = bytes.split_at(usize::from(*cut).min(bytes.len()));
    let source = match *script {
        CALL.. => call(*cut, bytes),
        _ => SCRIPTS.get(usize::from(*script) % SCRIPTS.len()).copied().unwrap_or_default().to_owned(),
    };
    let program = Program::Script(Script::new(source.into()));
    let arguments = [Bytes::copy_from_slice(one), Bytes::copy_from_slice(other)];
    let watch = Arc::new(Watch::new(Instant::now() + RUN_MAX));
    INTERPRETER.with_borrow_mut(|kept| {
        let mut interpreter = match kept.take() {
            Some(interpreter) => interpreter,
            None => Interpreter::new("7.4.0").expect("there is enough memory"),
        };
        let result = interpreter.run(&program, (&[], &arguments), Box::new(Echo), &watch);
        assert!(!matches!(&result, Err(Void(why)) if why.is_empty()), "a run that fails has a reason");
        *kept = (!interpreter.is_large()).then_some(interpreter);
    });
}

/// Returns the initial inputs.
pub fn seeds() -> Vec<Vec<u8>> {
    let arguments: [(&[u8], &[u8]); SCRIPTS.len()] = [
        (br#"{"a":[1,2.5e3,null,true,"\u00e9"]}"#, b""),
        (b"\x82\xa1a\x93\x01\xcb\x40\x04\x00\x00\x00\x00\x00\x00\xc0\xa1b\xd9\x02hi", b""),
        (b"\x01\x02\x03", b""),
        (b">I2c0s<d", b"\x00\x03abcxyz\x00\x00\x00\x00\x00\x00\x00\xf0\x3f"),
        (b"<i4!8h", b"7"),
        (b"key = value", b"^(%w+)%s*=%s*(%w+)$"),
        (b"a,b,,c", b"([^,]*),?"),
        (b"%-10.3s|%5d|%g%%", b"text"),
        (b"0x1F", b"sixteen bytes...."),
        (b"65535", b"-4"),
        (b"GET", b"key"),
        (b"HGET", b"key"),
        (b"ERR ", b"text"),
        (b"local t = {} for i = 1, 3 do t[i] = (...) .. i end return t", b"x"),
    ];
    let seed = |(script, (one, other)): (usize, (&[u8], &[u8]))| {
        [&[script as u8, one.len() as u8], one, other].concat()
    };
    let calls = (0..FUNCTIONS.len()).step_by(8).map(|function| vec![CALL, function as u8, 12, 0, 2]);
    arguments.into_iter().enumerate().map(seed).chain(calls).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slow; the gate runs it"]
    fn every_function_takes_extreme_numbers_and_leaves_the_interpreter_sound() {
        for name in ["unpack", "string.gfind", "table.insert", "struct.unpack", "redis.call", "math.ldexp"] {
            assert!(FUNCTIONS.iter().any(|known| known == name), "{name} is not among {FUNCTIONS:?}");
        }
        assert_eq!(call(0, &[12, 0, 2]), "return {assert({1,2,3},0,2^31-1)}");
        // The last numbers convert to the same integers as earlier ones.
        let (numbers, [list, text, format]) = (0..9, [12, 13, 14]);
        let before: [&[u8]; 6] = [&[], &[list], &[text], &[format], &[list, text], &[text, text]];
        for function in 0..=u8::try_from(FUNCTIONS.len() - 1).unwrap() {
            for (before, one) in
                before.iter().flat_map(|before| numbers.clone().map(move |one| (before, one)))
            {
                run(&[&[CALL, function], *before, &[one]].concat());
                numbers.clone().for_each(|other| run(&[&[CALL, function], *before, &[one, other]].concat()));
            }
            let Some(mut interpreter) = INTERPRETER.take() else { continue };
            let program = Program::Script(Script::new("return #{unpack({1, 2, 3})}".into()));
            let watch = Arc::new(Watch::new(Instant::now() + Duration::from_secs(3600)));
            assert_eq!(interpreter.run(&program, (&[], &[]), Box::new(Echo), &watch), Ok(Reply::Integer(3)));
        }
    }
}

//! The fuzz target `scripts`: see [`crate::fuzz`]. Scripts pass bytes of clients to the functions of their
//! environment, and run them as code.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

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

/// Returns its arguments as a reply of one of the types.
struct Echo;

impl Commands for Echo {
    fn run(&mut self, args: &[Argument], resp3: bool) -> Reply {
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

/// Runs a script on two parts of the input.
pub(crate) fn run(input: &[u8]) {
    let [script, cut, bytes @ ..] = input else { return };
    let (one, other) = bytes.split_at(usize::from(*cut).min(bytes.len()));
    let source = SCRIPTS.get(usize::from(*script) % SCRIPTS.len()).copied().unwrap_or_default();
    let program = Program::Script(Script::new(Bytes::from_static(source.as_bytes())));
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
pub(crate) fn seeds() -> Vec<Vec<u8>> {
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
    arguments.into_iter().enumerate().map(seed).collect()
}

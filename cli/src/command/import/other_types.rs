//! The commands of an append-only file that write other types than strings: which keys they create, may
//! empty or overwrite. Their values are not computed.

/// Effect of a command on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// The key exists afterwards.
    Keeps,
    /// The key vanishes if the command takes its last element.
    Shrinks,
    /// A result replaces the key, of whatever type it is; an empty result deletes it.
    Overwrites,
}

/// Commands that write their first argument: type, effect, names.
const OF_ONE_KEY: [(&str, Effect, &str); 15] = [
    ("list", Effect::Keeps, "linsert lpush lpushx lset rpush rpushx"),
    ("list", Effect::Shrinks, "lpop lrem ltrim rpop"),
    ("set", Effect::Keeps, "sadd"),
    ("set", Effect::Shrinks, "spop srem"),
    ("set", Effect::Overwrites, "sdiffstore sinterstore sunionstore"),
    ("zset", Effect::Keeps, "geoadd zadd zincrby"),
    ("zset", Effect::Shrinks, "zpopmax zpopmin zrem zremrangebylex zremrangebyrank zremrangebyscore"),
    ("zset", Effect::Overwrites, "geosearchstore zdiffstore zinterstore zrangestore zunionstore"),
    ("hash", Effect::Keeps, "hincrby hincrbyfloat hmset hpersist hset hsetnx"),
    ("hash", Effect::Shrinks, "hdel hexpire hexpireat hgetdel hgetex hpexpire hpexpireat hsetex"),
    (
        "stream",
        Effect::Keeps,
        "xack xackdel xadd xautoclaim xcfgset xclaim xdel xdelex xidmprecord xnack xsetid xtrim",
    ),
    ("array", Effect::Keeps, "arinsert armset arring arseek arset"),
    ("array", Effect::Shrinks, "ardel ardelrange"),
    ("module", Effect::Keeps, "vadd vsetattr"),
    ("module", Effect::Shrinks, "vrem"),
];

/// A key, its type and the effect on it.
pub(super) type Write<'a> = (&'a [u8], &'static str, Effect);

/// Returns the writes of a command; `None` if it is unknown.
pub(super) fn writes<'a>(name: &str, args: &'a [Vec<u8>]) -> Option<Vec<Write<'a>>> {
    let key = |at: usize| args.get(at).map(Vec::as_slice);
    let moves = |kind| Some(vec![(key(0)?, kind, Effect::Shrinks), (key(1)?, kind, Effect::Keeps)]);
    let stores = |kind, options: usize| Some(vec![(stored(args.get(options..)?)?, kind, Effect::Overwrites)]);
    match name {
        "lmove" | "rpoplpush" => moves("list"),
        "smove" => moves("set"),
        "xgroup" => Some(vec![(key(1)?, "stream", Effect::Keeps)]),
        "sort" => stores("list", 1),
        "georadius" => stores("zset", 5),
        "georadiusbymember" => stores("zset", 4),
        _ => {
            let (kind, effect, _) =
                OF_ONE_KEY.iter().find(|(.., names)| names.split(' ').any(|one| one == name))?;
            Some(vec![(key(0)?, *kind, *effect)])
        }
    }
}

/// Returns the key of the last option STORE or STOREDIST.
fn stored(options: &[Vec<u8>]) -> Option<&[u8]> {
    let (mut options, mut key) = (options.iter(), None);
    while let Some(option) = options.next() {
        match option.to_ascii_lowercase().as_slice() {
            b"store" | b"storedist" => key = options.next(),
            // A pattern may be the word STORE.
            b"by" | b"get" => drop(options.next()),
            _ => {}
        }
    }
    key.map(Vec::as_slice)
}

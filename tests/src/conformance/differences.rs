//! Known and intended differences between the replies of Caskade and Redis. The comparison uses them, and
//! `docs/commands.md` is rendered from them. A difference that no row explains fails the test.

use super::reply::Reply;
use super::wire::Words;

/// A command and the replies of both servers.
#[derive(Clone, Copy, Debug)]
pub struct Exchange<'a> {
    /// Name and arguments.
    pub words: &'a Words,
    /// The reply of Redis.
    pub theirs: &'a Reply,
    /// The reply of Caskade.
    pub ours: &'a Reply,
}

impl Exchange<'_> {
    fn is(&self, commands: &[&str]) -> bool {
        let word = |index: usize| {
            String::from_utf8_lossy(self.words.get(index).map_or(&[][..], Vec::as_slice)).to_ascii_uppercase()
        };
        let (name, with_subcommand) = (word(0), format!("{}|{}", word(0), word(1)));
        commands.contains(&"*")
            || commands.contains(&name.as_str())
            || commands.contains(&with_subcommand.as_str())
    }
}

/// One known difference.
#[derive(Clone, Copy, Debug)]
pub struct Difference {
    /// Commands with this difference; `*` for all.
    pub commands: &'static [&'static str],
    /// The difference.
    pub what: &'static str,
    /// The reason.
    pub why: &'static str,
    fits: fn(&Exchange<'_>) -> bool,
}

impl Difference {
    /// Returns whether this difference explains the exchange.
    pub fn explains(&self, exchange: &Exchange<'_>) -> bool {
        exchange.is(self.commands) && (self.fits)(exchange)
    }
}

/// Caskade counts fewer keys, because Redis counts expired keys until it removes them.
fn counts_fewer(exchange: &Exchange<'_>) -> bool {
    match (exchange.theirs, exchange.ours) {
        (Reply::Integer(theirs), Reply::Integer(ours)) => ours < theirs,
        (Reply::Many(_, theirs), Reply::Many(_, ours)) => ours.iter().all(|key| theirs.contains(key)),
        _ => false,
    }
}

/// Caskade's error is that of Redis, and then the setting that cluster clients need.
fn adds_the_setting(exchange: &Exchange<'_>) -> bool {
    let rest = exchange.theirs.error().and_then(|theirs| exchange.ours.error()?.strip_prefix(theirs));
    rest == Some(b"; for cluster clients, set `redirect = cluster` on all nodes")
}

/// The errors are equal up to a byte that is not text.
fn differs_behind_text(exchange: &Exchange<'_>) -> bool {
    let (Some(theirs), Some(ours)) = (exchange.theirs.error(), exchange.ours.error()) else { return false };
    let replaced = char::REPLACEMENT_CHARACTER.to_string().into_bytes();
    let no_text = |rest: &[u8]| rest.starts_with(b"\0") || rest.starts_with(&replaced);
    let end = (0..ours.len()).find(|at| ours.get(*at..).is_some_and(no_text));
    end.is_some_and(|end| theirs.get(..end) == ours.get(..end))
}

/// Two HyperLogLogs differ only in their remembered counts, and that of Caskade is marked as outdated.
fn lacks_count(exchange: &Exchange<'_>) -> bool {
    let (Reply::Bulk(theirs), Reply::Bulk(ours)) = (exchange.theirs, exchange.ours) else { return false };
    ours.starts_with(b"HYLL")
        && matches!(ours.get(15), Some(0x80..))
        && (theirs.get(..8), theirs.get(16..)) == (ours.get(..8), ours.get(16..))
}

/// Both scripts fail, in the same line of the same script.
fn fails_at_the_same_place(exchange: &Exchange<'_>) -> bool {
    let place = |reply: &Reply| {
        let text = String::from_utf8_lossy(reply.error()?).into_owned();
        Some(text.split_once(" script: ")?.1.to_owned())
    };
    let theirs = place(exchange.theirs);
    theirs.is_some() && theirs == place(exchange.ours)
}

/// Commands whose changes break a WATCH only on a node.
pub(super) const UNWATCHED: &[&str] = &[
    "PFDEBUG",
    "XACK",
    "XACKDEL",
    "XAUTOCLAIM",
    "XCLAIM",
    "XDELEX",
    "XGROUP",
    "XNACK",
    "XREADGROUP",
    "XSETID",
];

/// Returns all known differences.
pub fn all() -> impl Iterator<Item = &'static Difference> {
    NOTABLE.iter().chain(EDGE_CASES)
}

/// The differences that an ordinary application can meet.
pub(super) const NOTABLE: &[Difference] = &[
    Difference {
        commands: &["MIGRATE", "SUBSCRIBE", "UNSUBSCRIBE"],
        what: "they and their variants are rejected within a transaction, which then fails",
        why: "MIGRATE waits for another server; \
              replies to subscriptions are no part of the reply to EXEC",
        fits: |_| false,
    },
    Difference {
        commands: &["DEL", "UNLINK", "EXISTS", "TOUCH", "MGET", "MSET"],
        what: "beyond the limits of a transaction they are refused; with a damaged key or on a full disk \
               they run key by key",
        why: "a large command could not be atomic; repairs and deletions must stay possible",
        fits: |_| false,
    },
    Difference {
        commands: &["DBSIZE", "KEYS", "RANDOMKEY", "SCAN"],
        what: "a transaction or script with them may [stop all \
               clients](clients.md#commands-on-all-keys) for a moment, and fails if a node cannot be stopped",
        why: "no lock covers the keys that do not exist yet",
        fits: |_| false,
    },
    Difference {
        commands: &["SWAPDB"],
        what: "it is rejected in MULTI and scripts, and while a node is down",
        why: "it waits for the commands of all nodes",
        fits: |_| false,
    },
    Difference {
        commands: &["EVAL", "EVALSHA", "FCALL"],
        what: "FLUSHALL and FLUSHDB in a script are rejected",
        why: "only MULTI can announce a flush to the other nodes before its commit",
        fits: |_| false,
    },
    Difference {
        commands: &["TIME"],
        what: "it advances within a script or transaction",
        why: "no two replies of a node are equal; read it once if you need one time",
        fits: |_| false,
    },
    Difference {
        commands: &["FCALL"],
        what: "a value that a function stores in a variable of its library is visible only to some later \
               calls",
        why: "several interpreters on each node run functions; keep state in keys",
        fits: |_| false,
    },
    Difference {
        commands: &["EVAL"],
        what: "a setting of `cjson` ends with its script",
        why: "several interpreters on each node run scripts",
        fits: |_| false,
    },
    Difference {
        commands: &["SCRIPT|KILL"],
        what: "it also ends a script that has written",
        why: "a script has no effect before its end",
        fits: |_| false,
    },
    Difference {
        commands: &["BLPOP", "BLMOVE", "BZPOPMIN"],
        what: "a client that pushes and then pops can overtake one that is blocked on another node; this \
               holds for all blocking pops",
        why: "that node pops when it hears of the push; Redis has the same result if the blocking command \
              arrives later",
        fits: |_| false,
    },
    Difference {
        commands: UNWATCHED,
        what: "changes of consumer groups and other metadata break a WATCH of the key",
        why: "every write gives the key a new version",
        fits: |_| false,
    },
    Difference {
        commands: &["SCAN"],
        what: "cursors have other values, and keys arrive in another order",
        why: "each server has its own order; the test compares complete scans",
        fits: |_| false,
    },
    Difference {
        commands: &["CONFIG|GET"],
        what: "it returns the node's own settings and only some of Redis's parameters",
        why: "most parameters have no meaning here; those that common tools read exist",
        fits: |exchange| exchange.theirs.same_type(exchange.ours),
    },
    Difference {
        commands: &["SAVE", "BGSAVE"],
        what: "they sync the data files before they reply, and write no dump file",
        why: "the data files hold every write; use `caskctl backup create` or `caskctl export`",
        fits: |_| false,
    },
    Difference {
        commands: &["OBJECT|IDLETIME"],
        what: "it returns an error if the key exists",
        why: "eviction needs only 8 to 16 bits for each key, so a node keeps no time of use",
        fits: |exchange| exchange.ours.error().is_some(),
    },
    Difference {
        commands: &["SORT", "SORT_RO"],
        what: "patterns may name keys of any slot; more than 1,048,576 such keys are rejected",
        why: "one transaction has a limited number of keys",
        fits: |exchange| {
            let denied = ["BY", "GET"].map(|name| format!("ERR {name} option of SORT denied in Cluster"));
            denied.iter().any(|text| exchange.theirs.is_error(text))
        },
    },
    Difference {
        commands: &["DELEX", "SET"],
        what: "with a condition on the value, such as IFEQ, the user also needs read access to the key",
        why: "the reply reveals whether the key has that value",
        fits: |_| false,
    },
    Difference {
        commands: &["ASKING", "READONLY", "READWRITE", "SENTINEL"],
        what: "a node accepts them with `redirect = standalone`, too",
        why: "stale reads and failover by Sentinel work with every value of the setting",
        fits: |_| false,
    },
];

/// The differences in error texts, invalid arguments and rare forms.
pub(super) const EDGE_CASES: &[Difference] = &[
    Difference {
        commands: &["CLUSTER|NODES", "CLUSTER|SHARDS", "CLUSTER|SLOTS"],
        what: "with `redirect = standalone`, Redis's error is followed by the setting for cluster clients",
        why: "the nodes are a cluster, and can serve these clients",
        fits: adds_the_setting,
    },
    Difference {
        commands: &["DBSIZE", "CLUSTER|COUNTKEYSINSLOT", "CLUSTER|GETKEYSINSLOT"],
        what: "a key that a command has written with an expiry in the past is not counted",
        why: "Redis counts it until it removes it",
        fits: counts_fewer,
    },
    Difference {
        commands: &["SCAN"],
        what: "a cursor of anything but digits is rejected",
        why: "Redis also reads a sign, and the digits before a zero byte",
        fits: |exchange| {
            let is_digits = |cursor: &Vec<u8>| !cursor.is_empty() && cursor.iter().all(u8::is_ascii_digit);
            exchange.ours.is_error("ERR invalid cursor") && !exchange.words.get(1).is_some_and(is_digits)
        },
    },
    Difference {
        commands: &["CLIENT|PAUSE", "WAIT"],
        what: "a time-out that ends after the last valid time is rejected",
        why: "as Redis 7.2 does; Debian's 7.0 computes with an overflow",
        fits: |exchange| exchange.ours.is_error("ERR timeout is out of range"),
    },
    Difference {
        commands: &["CLIENT|TRACKING"],
        what: "within MULTI, REDIRECT to a client of another node is rejected",
        why: "a transaction cannot wait for that node's consent",
        fits: |_| false,
    },
    Difference {
        commands: &["PUBLISH", "EVAL", "ACL|LIST"],
        what: "a client's own message precedes the reply to its PUBLISH, a denial within a script begins \
               with `NOPERM`, and a user has `sanitize-payload` only if a rule has set it",
        why: "as in Redis 7.0, or as outside scripts; no data differ",
        fits: |_| false,
    },
    Difference {
        commands: &["HELLO"],
        what: "a name is not set if an option after it is wrong",
        why: "as Redis 7.2 does; Debian's 7.0 sets it first",
        fits: |_| false,
    },
    Difference {
        commands: &["EVAL"],
        what: "errors that functions of `bit`, `cjson`, `cmsgpack`, `string` and `struct` raise have other \
               texts",
        why: "a node has its own libraries; the line is the same",
        fits: fails_at_the_same_place,
    },
    Difference {
        commands: &["BITFIELD"],
        what: "with `OVERFLOW SAT`, a signed field that is set to nearly -2^63 gets its lowest value",
        why: "Redis's own comparison overflows there, and stores the highest value",
        fits: |_| false,
    },
    Difference {
        commands: &["EVAL"],
        what: "the table of an error has only the field `err`",
        why: "Redis's other fields vary by version",
        fits: |exchange| format!("{:?}", exchange.theirs).contains("ignore_error_stats_update"),
    },
    Difference {
        commands: &["FUNCTION|LOAD"],
        what: "libraries may use all globals while loading",
        why: "libraries that a cluster has already stored may depend on them",
        fits: |_| false,
    },
    Difference {
        commands: &["COMMAND|GETKEYS", "COMMAND|GETKEYSANDFLAGS"],
        what: "a command without arguments is accepted",
        why: "as Redis 7.2 does; Debian's 7.0 does not",
        fits: |exchange| exchange.theirs.is_error("ERR wrong number of arguments for 'command|getkeys"),
    },
    Difference {
        commands: &["OBJECT|ENCODING"],
        what: "a modified string is reported as `embstr` or `int` where Redis reports `raw` or `embstr`",
        why: "values are bytes on disk; the answer is the encoding that Redis would use after SET",
        fits: |exchange| matches!(exchange.theirs, Reply::Bulk(text) if text == b"raw" || text == b"embstr"),
    },
    Difference {
        commands: &["BITCOUNT", "BITPOS", "GETEX"],
        what: "wrong arguments are rejected also if the key is absent",
        why: "the node of the client checks arguments before the primary reads the key",
        fits: |exchange| exchange.ours.error().is_some() && exchange.theirs.error().is_none(),
    },
    Difference {
        commands: &["DELEX"],
        what: "an unknown condition is rejected also if the key is absent or no string",
        why: "the node of the client checks arguments before the primary reads the key",
        fits: |exchange| {
            exchange.ours.is_error("ERR Invalid condition")
                && (*exchange.theirs == Reply::Integer(0) || exchange.theirs.is_error("ERR Key should be"))
        },
    },
    Difference {
        commands: &["DUMP"],
        what: "entries that XNACK has released belong to a consumer with an empty name in the dump",
        why: "a node writes the format of Redis 7; its own RESTORE releases them again",
        fits: |_| false,
    },
    Difference {
        commands: &["LSET"],
        what: "an index beyond 32 bits is out of range",
        why: "Redis computes with the truncated index",
        fits: |_| false,
    },
    Difference {
        commands: &["GET"],
        what: "a HyperLogLog may lack the count that PFCOUNT has computed",
        why: "PFCOUNT is a read, which does not always store it",
        fits: lacks_count,
    },
    Difference {
        commands: &["PFADD", "PFMERGE"],
        what: "a corrupted HyperLogLog is left as it is",
        why: "a command that fails has no effect; Redis keeps what it did before the error",
        fits: |_| false,
    },
    Difference {
        commands: &["BITFIELD", "BITFIELD_RO"],
        what: "an offset that does not fit into 64 bits is rejected",
        why: "Redis computes with the truncated offset",
        // Redis may then reject an argument after the offset.
        fits: |exchange| {
            exchange.ours.is_error("ERR bit offset") && !exchange.theirs.is_error("ERR bit offset")
        },
    },
    Difference {
        commands: &["BITFIELD", "BITFIELD_RO", "GETBIT", "SETBIT"],
        what: "the error for an offset beyond `max_value_bytes` names that limit",
        why: "Redis accepts offsets below 2^32 by default, so its text would not explain the refusal",
        fits: |exchange| {
            exchange.ours.is_error("ERR bit offset exceeds") && exchange.theirs.is_error("ERR bit offset")
        },
    },
    Difference {
        commands: &["XREADGROUP"],
        what: "CLAIM reads all pending entries of the group, and returns equally idle ones in the order of \
               their ids",
        why: "a node keeps pending entries by id, and not by the time of their delivery",
        fits: |_| false,
    },
    Difference {
        commands: &["RESTORE"],
        what: "an invalid dump is rejected before other errors",
        why: "the node of the client checks arguments before the primary reads the key",
        fits: |exchange| exchange.theirs.error().is_some() && exchange.ours.error().is_some(),
    },
    Difference {
        commands: &["*"],
        what: "errors quote the client's bytes completely and as text",
        why: "Redis quotes up to the first zero byte, and copies bytes that are not text",
        fits: differs_behind_text,
    },
    Difference {
        commands: &["EXEC"],
        what: "with `redirect = cluster`, it replies `CROSSSLOT` even if a watched key has changed",
        why: "the node looks at watched keys when it executes the transaction",
        fits: |exchange| {
            let discarded = exchange.theirs.is_null() || exchange.theirs.is_error("EXECABORT");
            discarded && exchange.ours.is_error("CROSSSLOT")
        },
    },
    Difference {
        commands: &["COMMAND|GETKEYS", "COMMAND|GETKEYSANDFLAGS"],
        what: "the error for a command whose arguments name no key has another text",
        why: "both servers answer an error",
        fits: |exchange| exchange.theirs.error().is_some(),
    },
    Difference {
        commands: &["CONFIG|SET", "CONFIG|REWRITE", "DEBUG"],
        what: "a change that is impossible is rejected with another error text",
        why: "nodes do not write their settings file, and have other settings",
        fits: |_| false,
    },
];

//! Flags and tips of commands. COMMAND INFO reports the flags that Redis knows; the others steer only the
//! front end.

/// Names of Redis's flags, in the order of their bits, in which Redis lists them.
pub(crate) const NAMES: [&str; 15] = [
    "write",
    "readonly",
    "denyoom",
    "admin",
    "pubsub",
    "noscript",
    "loading",
    "stale",
    "skip_monitor",
    "skip_slowlog",
    "fast",
    "no_auth",
    "no_mandatory_keys",
    "movablekeys",
    "allow_busy",
];

/// May change keys.
pub const WRITE: u32 = 1 << 0;
/// Reads keys and changes none.
pub const READONLY: u32 = 1 << 1;
/// May add data.
pub const DENYOOM: u32 = 1 << 2;
/// Is for administrators.
pub const ADMIN: u32 = 1 << 3;
/// Concerns channels.
pub const PUBSUB: u32 = 1 << 4;
/// Is rejected in scripts.
pub const NOSCRIPT: u32 = 1 << 5;
/// Runs while a Redis loads its data.
pub const LOADING: u32 = 1 << 6;
/// Runs on a stale replica of Redis.
pub const STALE: u32 = 1 << 7;
/// Is hidden from Redis's MONITOR.
pub const SKIP_MONITOR: u32 = 1 << 8;
/// Is hidden from Redis's slow log.
pub const SKIP_SLOWLOG: u32 = 1 << 9;
/// Takes constant or logarithmic time.
pub const FAST: u32 = 1 << 10;
/// May be sent before a log-in.
pub const NO_AUTH: u32 = 1 << 11;
/// May have no key.
pub const NO_MANDATORY_KEYS: u32 = 1 << 12;
/// Has keys whose positions depend on the arguments.
pub const MOVABLEKEYS: u32 = 1 << 13;
/// Runs while a script blocks a Redis.
pub const ALLOW_BUSY: u32 = 1 << 14;

/// Runs a script, which may read and write the keys that the command names.
pub const SCRIPT: u32 = 1 << 15;
/// Has subcommands.
pub const SUBCOMMANDS: u32 = 1 << 16;
/// Runs at once within MULTI.
pub const IMMEDIATE: u32 = 1 << 17;
/// Executes the queued commands.
pub const EXECUTES: u32 = 1 << 18;
/// Is rejected within MULTI, because it changes the form of the connection.
pub const NO_MULTI: u32 = 1 << 19;
/// May change the user of the connection.
pub const LOGS_IN: u32 = 1 << 20;
/// May be sent by a subscriber of RESP2.
pub const WHILE_SUBSCRIBED: u32 = 1 << 21;
/// Concerns all keys, so that within MULTI it needs the keys of its transaction.
pub const ALL_KEYS: u32 = 1 << 22;
/// May return values of keys that it does not name, so that its user needs access to all keys.
pub const RETURNS_ANY_KEY: u32 = 1 << 23;
/// Returns the version of a record.
pub const SHOWS_VERSION: u32 = 1 << 24;
/// Reveals the present value only with one of the options GET, IFEQ, IFNE, IFDEQ and IFDNE.
pub const READS_BY_OPTION: u32 = 1 << 25;
/// Takes keys of one partition where others take keys of one slot.
pub const BY_PARTITION: u32 = 1 << 26;
/// Leaves the choice of CLIENT CACHING to the next command.
pub const KEEPS_CACHING: u32 = 1 << 27;
/// Counts as administrative on a connection beyond the limit on clients.
pub const ADMINISTERS: u32 = 1 << 28;
/// Is sent by clients when they connect, and is allowed beyond the limit on clients.
pub const INTRODUCES: u32 = 1 << 29;
/// May wait for other clients. Redis knows this flag, and lists it after [`NOSCRIPT`].
pub const BLOCKING: u32 = 1 << 30;

/// The flags of most administrative commands.
pub const OF_ADMIN: u32 = ADMIN | NOSCRIPT | LOADING | STALE;
/// The flags of the commands that begin and end subscriptions.
pub const LISTENS: u32 = PUBSUB | NOSCRIPT | LOADING | STALE | NO_MULTI | WHILE_SUBSCRIBED;
/// The flags of the commands that run a script.
pub const RUNS_SCRIPT: u32 = NOSCRIPT | STALE | SKIP_MONITOR | NO_MANDATORY_KEYS | MOVABLEKEYS | SCRIPT;

/// Tip: the reply varies.
pub const VARYING: &str = "nondeterministic_output";
/// Tip: the order within the reply varies.
pub const UNORDERED: &str = "nondeterministic_output_order";
/// Tip: send it to all nodes.
pub const ALL_NODES: &str = "request_policy:all_nodes";
/// Tip: send it to all primaries.
pub const ALL_SHARDS: &str = "request_policy:all_shards";
/// Tip: divide it by the slots of its keys.
pub const MULTI_SHARD: &str = "request_policy:multi_shard";
/// Tip: combine the replies by a logical and.
pub const AGG_AND: &str = "response_policy:agg_logical_and";
/// Tip: one reply without an error suffices.
pub const ONE_SUCCEEDED: &str = "response_policy:one_succeeded";
/// Tip: add the replies.
pub const AGG_SUM: &str = "response_policy:agg_sum";
/// Tip: take the smallest reply.
pub const AGG_MIN: &str = "response_policy:agg_min";
/// Tip: no reply may be an error.
pub const ALL_SUCCEEDED: &str = "response_policy:all_succeeded";
/// Tip: no general rule combines the replies.
pub const SPECIAL: &str = "response_policy:special";

/// Returns the names of the bits that are set.
pub(crate) fn names_of(names: &[&'static str], bits: u32) -> Vec<&'static str> {
    names.iter().enumerate().filter(|(place, _)| bits & (1 << place) != 0).map(|(_, name)| *name).collect()
}
/// Is refused while Redis loads a data set beside its own. Redis lists it last, and then [`NO_MULTI`].
pub const NO_ASYNC_LOADING: u32 = 1 << 31;

//! Names the counterpart of an argument of `redis-server` that somebody has given to `caskd`.

use clap::error::{ContextKind, ContextValue};

/// Flags of Redis and of other clustered servers, and their counterparts.
const COUNTERPARTS: [(&str, &str); 8] = [
    ("--port --bind -p", "use --listen, with a port or with IP:PORT"),
    ("--dir", "use --data-dir"),
    (
        "--maxmemory --maxmemory-policy",
        "values are on disk: --memory-limit bounds the process, and `caskctl database limit` a database",
    ),
    ("--appendonly --appendfsync --save", "every write is stored on disk; --sync sets when it is synced"),
    ("--replicaof --slaveof --join", "use --bootstrap, with the peer address of a member"),
    ("--maxclients", "use --max-clients"),
    ("--logfile --loglevel", "use --log-file and --log-level"),
    ("--cluster-enabled", "use --redirect cluster; without it, clients see a single server"),
];
const FOR_FILE: &str = "give a file of settings with --config; it is TOML, and \
                        docs/migrate.md#translate-redisconf translates redis.conf";

/// Returns the error of a command line, with the counterpart if it rejects an argument of Redis.
pub(crate) fn with_counterpart(mut error: clap::Error) -> clap::Error {
    let rejected = error.get(ContextKind::InvalidArg).or(error.get(ContextKind::InvalidSubcommand));
    let Some(ContextValue::String(word)) = rejected else { return error };
    let row = COUNTERPARTS.iter().find(|(flags, _)| flags.split(' ').any(|flag| flag == word));
    let is_file = [".conf", ".toml"].iter().any(|end| word.ends_with(end));
    if let Some(tip) = row.map(|(_, tip)| *tip).or(is_file.then_some(FOR_FILE)) {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

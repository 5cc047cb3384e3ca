//! Caskade's way for the commands with which operators compact, replicate, shard and stop a Redis.

/// Commands that a node does not serve, and what to do instead. A name with `|` is a subcommand.
const WAYS: &[(&[&str], &str)] = &[
    (
        &["bgrewriteaof"],
        "a node compacts its data files by itself; to compact now run `caskctl node merge NODE`, for a \
         backup `caskctl backup create DIR`",
    ),
    (
        &["replicaof", "slaveof", "cluster|replicate"],
        "the nodes of a cluster hold copies for each other; to add one start `caskd --bootstrap \
         HOST:PEER_PORT`, to copy the keys of a Redis run `caskctl import`",
    ),
    (
        &["sync", "psync", "replconf"],
        "a node feeds no replica of Redis; for an RDB file run `caskctl export --format rdb --output \
         dump.rdb`, to follow changes `caskctl watch`",
    ),
    (
        &["failover", "cluster|failover"],
        "failover is automatic; to move the primaries off a node run `caskctl node drain NODE`",
    ),
    (&["shutdown"], "a node stops on SIGTERM or Ctrl-C; to remove it for good run `caskctl plan leave NODE`"),
    (&["cluster|meet"], "a node joins when it starts with `caskd --bootstrap HOST:PEER_PORT`"),
    (
        &["cluster|forget", "cluster|reset"],
        "to remove a running node run `caskctl plan leave NODE`, a dead one `caskctl plan remove NODE`",
    ),
    (
        &[
            "cluster|addslots",
            "cluster|addslotsrange",
            "cluster|delslots",
            "cluster|delslotsrange",
            "cluster|flushslots",
            "cluster|setslot",
        ],
        "the cluster assigns slots by itself; `caskctl ring` shows the shares, and `caskctl plan weight` \
         changes them",
    ),
    (
        &["cluster|bumpepoch", "cluster|saveconfig", "cluster|set-config-epoch"],
        "the cluster numbers and stores its state by itself; `caskctl status` shows it",
    ),
    (
        &["cluster|count-failure-reports", "cluster|replicas", "cluster|slaves"],
        "every node is primary of some partitions and replica of others; `caskctl nodes` shows their state",
    ),
];

/// Returns Caskade's way for a command that it does not serve, by its name in any letter case.
pub(super) fn way_for(name: &[u8]) -> Option<&'static str> {
    let is_named = |known: &&str| known.as_bytes().eq_ignore_ascii_case(name);
    WAYS.iter().find(|(names, _)| names.iter().any(is_named)).map(|(_, way)| *way)
}

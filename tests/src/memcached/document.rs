//! Renders `docs/memcached.md` from the tables of commands and differences.

use super::differences::DIFFERENCES;

/// Commands, and the supported part of each.
const COMMANDS: &[(&str, &str)] = &[
    (
        "`get`, `gets`, `gat`, `gats`, `set`, `add`, `replace`, `append`, `prepend`, `cas`, `incr`, `decr`, \
         `touch`, `delete`, `mn`, `version`, `quit`",
        "as memcached",
    ),
    ("`flush_all`", "removes every key of database 0 on all nodes, including those of Redis clients"),
    ("`mg`", "flags b c f h k l N O q R s t T u v; answers W X Z"),
    ("`ms`", "flags b c C F I k M O q T; modes E A P R S"),
    ("`md`", "flags b C F I k O q T x; E with the value of C"),
    ("`ma`", "flags b c C D J k M N O q t T v; modes I + D -"),
    ("`me`", "flag b; answers exp, cas and size"),
    (
        "`stats`",
        "memcached's names, where the node has the value; `curr_items` counts the keys of the cluster",
    ),
    ("`stats items`, `sizes`, `slabs`", "the number of keys, which are all in class 1; no sizes"),
    ("`stats cachedump`", "as memcached, and without its bound of 2 MiB"),
    ("`stats reset`", "clears the node's counters, also those of INFO, as CONFIG RESETSTAT does"),
    ("`stats settings`", "limits under memcached's names, and the node's settings as `caskade_...`"),
    ("`lru_crawler metadump all` or `hash`", "as memcached; the last access is unknown (`la=0`)"),
    ("`verbosity`", "accepted, without effect"),
    ("`shutdown`", "rejected, as by a memcached that has not enabled it"),
    (
        "binary protocol",
        "every opcode of memcached 1.6.18, also the quiet ones, with the effect of its text command; SASL \
         with PLAIN",
    ),
];

const HEAD: &str = "\
<!-- Rendered by a test: CASKADE_BLESS=1 cargo test --workspace --test clusters memcached:: -->
# memcached

Start a node with `--memcached-listen 11211`, and point your memcached clients at it. Any node serves any key.
The port speaks the text protocol with its meta commands, and the binary protocol; the first byte of a
connection selects one.

The keys are those of database 0, so a Redis `GET` reads what `set` stored, and the reverse. Values are
durable, with their flags and expiry. They are evicted only if you [limit the database](data.md#caches).

A key has up to 250 bytes, and a value up to `max_value_bytes`. An exptime of 0 means no expiry. Up to 30 days
it counts from now, and a larger one is a Unix time. A negative one expires the key at once.

## Log in

Users, TLS and protected mode apply as for Redis clients. Binary clients log in by SASL. Text clients first
send a `set` whose value is `user password`, as with memcached's authentication file; its key and flags are
ignored. The node answers `STORED` or `CLIENT_ERROR authentication failure`.

## Order

The commands of a connection take effect in order, on any keys and for every observer. If a write fails
because of the cluster, the node refuses the commands that arrived with it, as in a
[Redis pipeline](clients.md#pipelines). With `noreply`, your client sees neither failure. If a read times out,
the commands behind it may fail, too.

Pipelined writes mostly share their disk syncs. On several nodes, a write that returns the cas value runs
alone: `ms` or `ma` with c and without q, `gats`, and a binary write that is not quiet.

## Commands

| command | support |
|---|---|
";

const DIFFERENCES_HEAD: &str = "
## Differences from memcached

A node follows memcached's `protocol.txt`, and otherwise memcached 1.6.18 with its error texts. A test sends
60,000 random text and meta commands and 10,000 binary requests to both, and compares the answers byte for
byte. The tests also run pymemcache, python-memcached, meta-memcache, Dalli 3, and PHP's `memcached` with its
session handler.

| difference | why |
|---|---|
";

/// Renders the document.
pub fn document() -> String {
    let row = |left: &str, right: &str| format!("| {left} | {right} |\n");
    let commands: String = COMMANDS.iter().map(|(command, support)| row(command, support)).collect();
    let differences: String = DIFFERENCES.iter().map(|known| row(known.about, known.why)).collect();
    format!("{HEAD}{commands}{DIFFERENCES_HEAD}{differences}")
}

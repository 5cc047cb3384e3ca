//! Renders `docs/memcached.md` from the tables of commands and differences.

use std::fmt::Write as _;

use super::differences::DIFFERENCES;

/// Commands, and the supported part of each.
const COMMANDS: &[(&str, &str)] = &[
    ("`get`, `gets` KEY...", "as memcached"),
    ("`gat`, `gats` EXPTIME KEY...", "as memcached"),
    ("`set`, `add`, `replace`, `append`, `prepend` KEY FLAGS EXPTIME BYTES \\[noreply\\]", "as memcached"),
    (
        "`cas` KEY FLAGS EXPTIME BYTES CAS \\[noreply\\]",
        "as memcached; the cas value is the version of the record",
    ),
    ("`incr`, `decr` KEY DELTA \\[noreply\\]", "as memcached, including blanks after a shorter number"),
    ("`touch` KEY EXPTIME \\[noreply\\]", "as memcached"),
    ("`delete` KEY \\[0\\] \\[noreply\\]", "as memcached"),
    (
        "`flush_all` \\[DELAY\\] \\[noreply\\]",
        "removes every key of database 0 on all nodes, including keys written by Redis clients",
    ),
    ("`mg` KEY FLAGS", "b c f h k l N O q R s t T u v; answers W X Z"),
    ("`ms` KEY BYTES FLAGS", "b c C F I k M O q T; modes E A P R S"),
    ("`md` KEY FLAGS", "b C F I k O q T x; E with the value of C"),
    ("`ma` KEY FLAGS", "b c C D J k M N O q t T v; modes I + D -"),
    ("`me` KEY \\[b\\]", "exp, cas and size"),
    ("`mn`", "as memcached"),
    (
        "`stats`",
        "memcached's names, where the node has the value; `curr_items` counts the keys of the cluster",
    ),
    ("`stats items`, `sizes`, `slabs`", "the number of keys, which are all in class 1; no sizes"),
    ("`stats cachedump` CLASS LIMIT", "as memcached, and without its bound of 2 MiB"),
    ("`stats reset`", "clears the node's counters, also those of INFO, as CONFIG RESETSTAT does"),
    ("`stats settings`", "limits under memcached's names, and the node's settings as `caskade_...`"),
    ("`lru_crawler metadump all` or `hash`", "as memcached; the last access is unknown (`la=0`)"),
    ("`verbosity` LEVEL", "accepted, without effect"),
    ("`version`, `quit`", "as memcached"),
    ("`shutdown`", "rejected, as by a memcached that has not enabled it"),
    (
        "binary protocol",
        "every opcode of memcached 1.6.18, also the quiet ones, with the effect of its text command; SASL \
         with PLAIN",
    ),
];

const HEAD: &str = "# memcached

<!-- Rendered by a test: CASKADE_BLESS=1 cargo test --workspace --test clusters memcached:: -->

A node with `--memcached-listen IP:PORT` serves memcached's text protocol there, with its meta commands, and
its binary protocol. The first byte of a connection selects one of them. Any
node serves any key. The keys are the same as for Redis clients: `GET` reads a value that `set` stored, and
the reverse. Values are durable, and evicted only if database 0 has a [limit](caches.md).
Flags and expiry are stored. The specification is
memcached's `protocol.txt` and, where that is silent, the behaviour of memcached 1.6.18, including its error
texts.

A key has up to 250 bytes, in the text protocol without white space and zero bytes. A value has up to
`max_value_bytes`. An exptime
of 0 means no expiry, up to 30 days it counts from now, a larger one is a Unix time, and a negative one
expires at once.

The port has the same access rules as the port of Redis clients: users, TLS and protected mode. If a password
is required, the first command of a connection must be a `set` whose value is `user password`, as with
memcached's authentication file; its key and flags are ignored. The node answers `STORED`, or
`CLIENT_ERROR authentication failure`. A client of the binary protocol logs in by SASL.

The tests run pymemcache, python-memcached, meta-memcache, Dalli 3, and PHP's extension `memcached` with its
session handler.

## Order

The commands of a connection take effect in their order, for every observer and on any keys. After
`set page:7 ... noreply` and `set newest ... noreply`, a client that finds the pointer also finds the page.
If a write fails because of the cluster, the node refuses the commands that have arrived with it, as in a
[pipeline of Redis commands](clients.md#pipelines). A client learns of neither failure with `noreply`. If a
read times out, the commands behind it may fail, too.

Pipelined writes mostly share their disk syncs. On several nodes, a write whose reply has the cas value runs
alone: `ms` or `ma` with c and without q, `gats`, and a binary write that is not quiet.

## Commands

| command | support |
|---|---|
";

/// Renders the document.
pub fn document() -> String {
    let mut text = HEAD.to_owned();
    for (command, what) in COMMANDS {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "| {command} | {what} |");
    }
    text.push_str(
        "\nA test sends 60,000 random commands, text and meta, and 10,000 binary requests to a node and a \
         real memcached, and compares the answers byte for byte.\n\n## Known differences\n\nA test sends \
         these commands to both servers and checks the answers.\n\n| what | commands | Caskade | memcached \
         | why |\n|---|---|---|---|---|\n",
    );
    for known in DIFFERENCES {
        let commands: Vec<String> = known.send.iter().map(|command| code(command)).collect();
        let answers = if known.send.is_empty() {
            [known.caskade.to_owned(), known.memcached.to_owned()]
        } else {
            [code(known.caskade), code(known.memcached)]
        };
        let [ours, theirs] = answers;
        let _ = writeln!(
            text,
            "| {} | {} | {ours} | {theirs} | {} |",
            known.about,
            commands.join(" "),
            known.why
        );
    }
    text
}

fn code(text: &str) -> String {
    let shown = text.trim_end().replace("\r\n", "\\r\\n").escape_debug().to_string().replace("\\\\", "\\");
    if shown.is_empty() { "nothing".to_owned() } else { format!("`{shown}`") }
}

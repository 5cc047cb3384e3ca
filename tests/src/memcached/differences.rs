//! Known differences from memcached 1.6, each with commands that show it.

/// A known difference.
#[derive(Debug)]
pub struct Difference {
    /// The difference.
    pub about: &'static str,
    /// Commands; the test compares the answers to the last one. `{cas}` is the value from the last `gets`,
    /// `{700K}` and `{2M}` are values of this size. Empty if commands alone cannot show the difference.
    pub send: &'static [&'static str],
    /// Beginning of Caskade's answer.
    pub caskade: &'static str,
    /// Beginning of memcached's answer.
    pub memcached: &'static str,
    /// The reason.
    pub why: &'static str,
}

const SET_A: &str = "set a 0 100 1\r\n5\r\n";

/// All known differences.
pub const DIFFERENCES: &[Difference] = &[
    Difference {
        about: "`touch`, `gat`, `mg` with T, and `md` with x or E change the cas value",
        send: &[SET_A, "gets a\r\n", "touch a 0\r\n", "cas a 0 0 1 {cas}\r\n6\r\n"],
        caskade: "EXISTS",
        memcached: "STORED",
        why: "The cas value is the version of the record, and an expiry is kept in the record.",
    },
    Difference {
        about: "a value that is too large leaves the previous value",
        send: &["set a 0 0 3\r\nold\r\n", "set a 0 0 2097152\r\n{2M}\r\n", "get a\r\n"],
        caskade: "VALUE a 0 3",
        memcached: "END",
        why: "A cache may forget. A store must not remove an acknowledged value because of a command that \
              it rejects.",
    },
    Difference {
        about: "`append` and `prepend` to more than the largest value",
        send: &["set a 0 0 716800\r\n{700K}\r\n", "append a 0 0 716800\r\n{700K}\r\n"],
        caskade: "SERVER_ERROR object too large for cache",
        memcached: "NOT_STORED",
        why: "NOT_STORED means that the key is absent, but it exists.",
    },
    Difference {
        about: "`mg` changes the cas value when the client wins (W)",
        send: &[SET_A, "md a I\r\n", "gets a\r\n", "mg a\r\n", "cas a 0 0 1 {cas}\r\n6\r\n"],
        caskade: "EXISTS",
        memcached: "STORED",
        why: "The cas value is the version of the record, which has the mark of the win. The answer with W \
              has the new one.",
    },
    Difference {
        about: "flags h and l (hit before, last access) of `mg`",
        send: &[SET_A, "get a\r\n", "mg a h\r\n"],
        caskade: "HD h0",
        memcached: "HD h1",
        why: "A read writes nothing. Each node remembers the reads with h or l that it has answered, of \
              up to 65,536 records. A record that it does not remember, also one with a new expiry, has h0 \
              and l0.",
    },
    Difference {
        about: "the cas value of `mg` with h or l, and of `ms` whose flags begin with c, T and F",
        send: &[],
        caskade: "has 32 bits, and stands for the version. The node that answered remembers up to 65,536 of \
                  them; any other node, or one that has forgotten it, answers `EX`",
        memcached: "the same as without these flags",
        why: "meta-memcache sends these flags, and ignores a cas value of more than 32 bits.",
    },
    Difference {
        about: "`ma` with T on a number that grows by a digit",
        send: &["set a 0 0 1\r\n9\r\n", "ma a T100\r\n", "mg a t\r\n"],
        caskade: "HD t",
        memcached: "HD t-1",
        why: "The key gets the new expiry. memcached 1.6.18 sets it on the item that it has replaced.",
    },
    Difference {
        about: "`ma` on an empty value with another cas value",
        send: &["set a 0 0 0\r\n\r\n", "ma a C5\r\n"],
        caskade: "EX",
        memcached: "CLIENT_ERROR cannot increment or decrement non-numeric value",
        why: "The node compares the version before it reads the value.",
    },
    Difference {
        about: "`ma` with an opaque that is too long",
        send: &[SET_A, "ma a O123456789012345678901234567890123\r\n", "get a\r\n"],
        caskade: "VALUE a 0 1\r\n5",
        memcached: "VALUE a 0 1\r\n6",
        why: "A rejected command has no effect.",
    },
    Difference {
        about: "flags of more than 32 bits",
        send: &["set a 4294967296 0 1\r\nx\r\n"],
        caskade: "CLIENT_ERROR bad command line format",
        memcached: "STORED",
        why: "memcached cuts them to 32 bits; its later versions reject them, too.",
    },
    Difference {
        about: "exptimes of more than 31 bits",
        send: &["set a 0 4294972296 1\r\nx\r\n", "mg a t\r\n"],
        caskade: "HD t",
        memcached: "HD t",
        why: "memcached cuts them to 32 bits; Caskade accepts times after the year 2038.",
    },
    Difference {
        about: "white space and zero bytes in keys",
        send: &["get a\tb\r\n"],
        caskade: "CLIENT_ERROR bad command line format",
        memcached: "END",
        why: "protocol.txt does not allow them. Keys of arbitrary bytes can be sent in base64 (flag b), in \
              the binary protocol, or by RESP.",
    },
    Difference {
        about: "keys in base64 that no encoder writes",
        send: &[SET_A, "mg Y-Q== b\r\n"],
        caskade: "CLIENT_ERROR error decoding key",
        memcached: "HD",
        why: "memcached skips characters that are not base64: two texts would name one key.",
    },
    Difference {
        about: "flag k for a key that was stored with base64 and is read without, or the reverse",
        send: &["ms YQ== 1 b\r\nx\r\n", "mg a k\r\n"],
        caskade: "HD ka",
        memcached: "HD kYQ== b",
        why: "The answer has the form of the request; the form of the write is not stored.",
    },
    Difference {
        about: "the answer to `me`",
        send: &[SET_A, "me a\r\n"],
        caskade: "ME a exp=100 cas=",
        memcached: "ME a exp=",
        why: "exp is the time left (memcached 1.6.18 returns it as a negative number); la, fetch and cls are \
              unknown and omitted.",
    },
    Difference {
        about: "`version`",
        send: &["version\r\n"],
        caskade: "VERSION 1.6.18-caskade-",
        memcached: "VERSION 1.6.",
        why: "The memcached version whose protocol the node implements, and the version of the node.",
    },
    Difference {
        about: "`stats detail`, `stats conns`",
        send: &["stats detail on\r\n"],
        caskade: "CLIENT_ERROR stats detail is not supported",
        memcached: "OK",
        why: "The node has no counters by prefix, and lists no connections of this port.",
    },
    Difference {
        about: "commands on memcached's memory: `cache_memlimit`, `slabs`, `lru`, `lru_crawler` except \
                `metadump`, `extstore`, `watch`",
        send: &["cache_memlimit 64\r\n"],
        caskade: "ERROR",
        memcached: "OK",
        why: "Caskade has no slabs, and `caskctl database limit` controls eviction: no client can make \
              the store drop values.",
    },
    Difference {
        about: "`incr` and `decr` to fewer digits",
        send: &[],
        caskade: "the value is padded with blanks",
        memcached: "not while an answer with the value is unsent",
        why: "protocol.txt: the value is padded.",
    },
    Difference {
        about: "`flush_all`",
        send: &[],
        caskade: "works as FLUSHDB: other clients \
                  [wait](what-happens-when.md#a-flush-runs-while-clients-write) until all keys are removed. \
                  A delayed one outlasts restarts, and runs late if the cluster is unavailable at its time",
        memcached: "hides all keys at one moment",
        why: "Keys are in many partitions on many nodes.",
    },
    Difference {
        about: "lines without end",
        send: &[],
        caskade: "`CLIENT_ERROR line too long`, and the node closes the connection: from 8 KiB on, from 1 \
                  MiB on for get, gets, gat and gats",
        memcached: "the connection closes: from 2 KiB on, never for get and gets",
        why: "Every input is bounded.",
    },
    Difference {
        about: "SASL where no password is required",
        send: &[],
        caskade: "checks user and password",
        memcached: "does not know the commands, so clients continue without a log-in",
        why: "A client may log in as another user than the default one.",
    },
    Difference {
        about: "failures of the cluster",
        send: &[],
        caskade: "`SERVER_ERROR` and the reason; for a write, whether it was not executed or its outcome is \
                  unknown. The binary protocol has the status 0x86 or 0x82 if nothing was done, else 0x84",
        memcached: "a cache has none",
        why: "An unreadable key is not a miss, and a write that may have been executed is not reported as \
              rejected.",
    },
];

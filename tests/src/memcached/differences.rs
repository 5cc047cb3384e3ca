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
        about: "`touch`, `gat`, `mg` with T, and `md` with x or E change the cas value.",
        send: &[SET_A, "gets a\r\n", "touch a 0\r\n", "cas a 0 0 1 {cas}\r\n6\r\n"],
        caskade: "EXISTS",
        memcached: "STORED",
        why: "The cas value is the record's version, and the expiry is part of the record.",
    },
    Difference {
        about: "A value that is too large leaves the previous value.",
        send: &["set a 0 0 3\r\nold\r\n", "set a 0 0 2097152\r\n{2M}\r\n", "get a\r\n"],
        caskade: "VALUE a 0 3",
        memcached: "END",
        why: "A rejected command must not remove an acknowledged value.",
    },
    Difference {
        about: "`append` or `prepend` beyond the largest value answers `SERVER_ERROR object too large for \
                cache`.",
        send: &["set a 0 0 716800\r\n{700K}\r\n", "append a 0 0 716800\r\n{700K}\r\n"],
        caskade: "SERVER_ERROR object too large for cache",
        memcached: "NOT_STORED",
        why: "memcached's `NOT_STORED` means that the key is absent.",
    },
    Difference {
        about: "`mg` changes the cas value when the client wins (W), and answers the new one.",
        send: &[SET_A, "md a I\r\n", "gets a\r\n", "mg a\r\n", "cas a 0 0 1 {cas}\r\n6\r\n"],
        caskade: "EXISTS",
        memcached: "STORED",
        why: "The win is stored in the record.",
    },
    Difference {
        about: "The flags h and l of `mg` see only reads with h or l on the same node, of up to 65,536 \
                records. Other records, and those with a new expiry, have h0 and l0.",
        send: &[SET_A, "get a\r\n", "mg a h\r\n"],
        caskade: "HD h0",
        memcached: "HD h1",
        why: "A read writes nothing.",
    },
    Difference {
        about: "The cas value has 32 bits after `mg` with h or l, and after `ms` whose flags begin with c, \
                T and F. The node remembers the last 65,536; other nodes answer `EX`, as it does for older \
                ones.",
        send: &[],
        caskade: "",
        memcached: "",
        why: "meta-memcache sends these flags, and ignores a longer cas value.",
    },
    Difference {
        about: "`ma` with T also sets the expiry when the number grows by a digit.",
        send: &["set a 0 0 1\r\n9\r\n", "ma a T100\r\n", "mg a t\r\n"],
        caskade: "HD t",
        memcached: "HD t-1",
        why: "memcached 1.6.18 sets it on the item that it has replaced.",
    },
    Difference {
        about: "`ma` with a wrong cas value answers `EX` for an empty value, instead of `CLIENT_ERROR`.",
        send: &["set a 0 0 0\r\n\r\n", "ma a C5\r\n"],
        caskade: "EX",
        memcached: "CLIENT_ERROR cannot increment or decrement non-numeric value",
        why: "The node compares the version first.",
    },
    Difference {
        about: "`ma` with an opaque that is too long leaves the value unchanged.",
        send: &[SET_A, "ma a O123456789012345678901234567890123\r\n", "get a\r\n"],
        caskade: "VALUE a 0 1\r\n5",
        memcached: "VALUE a 0 1\r\n6",
        why: "A rejected command has no effect.",
    },
    Difference {
        about: "Flags of more than 32 bits are rejected.",
        send: &["set a 4294967296 0 1\r\nx\r\n"],
        caskade: "CLIENT_ERROR bad command line format",
        memcached: "STORED",
        why: "memcached 1.6.18 truncates them; later versions reject them.",
    },
    Difference {
        about: "An exptime may be after the year 2038.",
        send: &["set a 0 4294972296 1\r\nx\r\n", "mg a t\r\n"],
        caskade: "HD t",
        memcached: "HD t",
        why: "memcached truncates it to 32 bits.",
    },
    Difference {
        about: "The text protocol rejects keys with white space or zero bytes.",
        send: &["get a\tb\r\n"],
        caskade: "CLIENT_ERROR bad command line format",
        memcached: "END",
        why: "`protocol.txt` forbids them. Use base64 (flag b), the binary protocol or RESP.",
    },
    Difference {
        about: "A base64 key with invalid characters is rejected.",
        send: &[SET_A, "mg Y-Q== b\r\n"],
        caskade: "CLIENT_ERROR error decoding key",
        memcached: "HD",
        why: "memcached skips them, so two texts name one key.",
    },
    Difference {
        about: "Flag k returns the key in the form of the request, with or without base64.",
        send: &["ms YQ== 1 b\r\nx\r\n", "mg a k\r\n"],
        caskade: "HD ka",
        memcached: "HD kYQ== b",
        why: "The form of the write is not stored.",
    },
    Difference {
        about: "`me` returns the time left as a positive exp, and omits la, fetch and cls.",
        send: &[SET_A, "me a\r\n"],
        caskade: "ME a exp=100 cas=",
        memcached: "ME a exp=",
        why: "memcached 1.6.18 negates exp; the others are unknown.",
    },
    Difference {
        about: "`version` answers `1.6.18-caskade-` and the node's version.",
        send: &["version\r\n"],
        caskade: "VERSION 1.6.18-caskade-",
        memcached: "VERSION 1.6.",
        why: "The first part names the protocol.",
    },
    Difference {
        about: "`stats detail` and `stats conns` are unsupported.",
        send: &["stats detail on\r\n"],
        caskade: "CLIENT_ERROR stats detail is not supported",
        memcached: "OK",
        why: "The node has no counters by prefix, and lists no connections of this port.",
    },
    Difference {
        about: "`cache_memlimit`, `slabs`, `lru`, `extstore`, `watch`, and `lru_crawler` except `metadump` \
                answer `ERROR`.",
        send: &["cache_memlimit 64\r\n"],
        caskade: "ERROR",
        memcached: "OK",
        why: "There are no slabs. Only `caskctl database limit` controls eviction.",
    },
    Difference {
        about: "`incr` and `decr` always pad a shorter number with blanks.",
        send: &[],
        caskade: "",
        memcached: "",
        why: "`protocol.txt` specifies it; memcached skips it while a reply with the value is unsent.",
    },
    Difference {
        about: "`flush_all` works as FLUSHDB: other clients \
                [wait](failures.md#a-flush-runs-while-clients-write) until all keys are removed. A delayed \
                flush survives restarts, and runs late if the cluster is unavailable at its time.",
        send: &[],
        caskade: "",
        memcached: "",
        why: "The keys are on many nodes, so none can hide them at once.",
    },
    Difference {
        about: "A line of 8 KiB, or of 1 MiB for `get`, `gets`, `gat` and `gats`, closes the connection \
                with `CLIENT_ERROR line too long`.",
        send: &[],
        caskade: "",
        memcached: "",
        why: "Every input is bounded. memcached allows 2 KiB, and any length for `get` and `gets`.",
    },
    Difference {
        about: "SASL checks user and password even where no password is required.",
        send: &[],
        caskade: "",
        memcached: "",
        why: "A client may log in as another user. memcached does not know the commands then.",
    },
    Difference {
        about: "A failure of the cluster answers `SERVER_ERROR` with the reason, and whether a write was \
                not executed or has an unknown outcome. The binary status is 0x86 or 0x82 if nothing was \
                done, and otherwise 0x84.",
        send: &[],
        caskade: "",
        memcached: "",
        why: "An unreadable key is not a miss, and an unknown outcome is not a rejection.",
    },
];

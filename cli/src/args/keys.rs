//! Arguments of the commands on keys: `get`, `set` and others, `key`, `scan`, `hotkeys`, `bigkeys`.

use std::ffi::OsString;
use std::path::PathBuf;

use caskade_transfer::examples;
use clap::{Args as ClapArgs, Subcommand};

use super::moment::{Moment, parse_moment};
use super::values::parse_ttl;

#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Print the value of a key byte for byte; on a terminal, with control characters escaped.
    #[command(after_help = examples!("get greeting", "get greeting --json"))]
    Get {
        /// The key.
        key: OsString,
        /// Print the exact bytes on a terminal, too.
        #[arg(long)]
        raw: bool,
    },
    /// Write the value of a key.
    #[command(after_help = examples!("set greeting hello", "set session --file data.bin --ex 5m --nx"))]
    Set(SetArgs),
    /// Delete keys; print how many of them existed.
    #[command(after_help = examples!("del greeting", "del a b c"))]
    Del {
        /// The keys.
        #[arg(required = true)]
        keys: Vec<OsString>,
    },
    /// Print how many of the keys exist.
    #[command(after_help = examples!("exists greeting", "exists a b c"))]
    Exists {
        /// The keys.
        #[arg(required = true)]
        keys: Vec<OsString>,
    },
    /// Add to the integer value of a key; print the sum.
    #[command(after_help = examples!("incr visits", "incr stock --by -3"))]
    Incr {
        /// The key; an absent key counts as 0.
        key: OsString,
        /// The number to add.
        #[arg(long, default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
    },
    /// Print the remaining time to live of a key, in seconds.
    #[command(after_help = examples!("ttl session", "ttl session --json"))]
    Ttl {
        /// The key.
        key: OsString,
    },
    /// Set the time to live of a key; print 1, or 0 if the key is absent.
    #[command(after_help = examples!("expire session 30", "expire session 2h"))]
    Expire {
        /// The key.
        key: OsString,
        /// Time to live, such as 30 (seconds), 500ms, 5m, 2h, 1d.
        #[arg(value_name = "TIME", value_parser = parse_ttl)]
        ttl_ms: u64,
    },
    /// Print the values of several keys, one per line; an absent key is an empty line.
    #[command(after_help = examples!("mget a b c", "mget a b c --json"))]
    Mget {
        /// The keys.
        #[arg(required = true)]
        keys: Vec<OsString>,
        /// Print the exact bytes on a terminal, too.
        #[arg(long)]
        raw: bool,
    },
    /// Write the values of several keys.
    #[command(after_help = examples!("mset a 1 b 2", "--addr db1:7900 mset a 1 b 2"))]
    Mset {
        /// KEY VALUE KEY VALUE ...
        #[arg(required = true, num_args = 2.., value_name = "KEY VALUE")]
        pairs: Vec<OsString>,
    },
    /// Check that the node answers.
    #[command(after_help = examples!("ping", "--addr db1:7900 --user app --askpass ping"))]
    Ping,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct SetArgs {
    /// The key.
    pub(crate) key: OsString,
    /// The value.
    #[arg(required_unless_present = "file", conflicts_with = "file", allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Read the value from a file; - is standard input.
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Time to live in seconds, or with a unit: 500ms, 5m, 2h, 1d.
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, conflicts_with = "px")]
    pub(crate) ex: Option<u64>,
    /// Time to live in milliseconds.
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) px: Option<u64>,
    /// Write only if the key is absent.
    #[arg(long, conflicts_with = "xx")]
    pub(crate) nx: bool,
    /// Write only if the key exists.
    #[arg(long)]
    pub(crate) xx: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Print the slot and partition of a key, the nodes with its copies, and the version of its value.
    #[command(after_help = examples!("key where greeting", "key where greeting --json"))]
    Where {
        /// The key.
        key: OsString,
    },
    /// Print the present and former versions of a key, the newest first. Nodes keep them for the time of the
    /// setting `history_keep_s`. The bytes of a collection are those of its head, without its pages.
    #[command(after_help = examples!("key history greeting", "key history greeting --json"))]
    History {
        /// The key.
        key: OsString,
    },
    /// Write a former value of a key again, or delete the key if it was absent.
    #[command(after_help = examples!(
        "key restore greeting --at 10m",
        "key restore greeting --at 1099511627777"
    ))]
    Restore {
        /// The key.
        key: OsString,
        /// Time at which the key had the value: 30s, 10m, 2h or 1d (ago), '2026-01-31 23:59:00' (UTC) or
        /// '2026-01-31 23:59:00+09:00'. Or a version that `key history` lists.
        #[arg(long, value_name = "TIME|VERSION", value_parser = parse_moment)]
        at: Moment,
    },
}

#[derive(Debug, ClapArgs)]
pub(crate) struct ScanArgs {
    /// Print only keys that match this pattern (*, ?, [a-z]).
    #[arg(long = "match", value_name = "PATTERN")]
    pub(crate) pattern: Option<OsString>,
    /// Number of keys that one request examines.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) count: u32,
    /// Stop after this number of keys.
    #[arg(long)]
    pub(crate) limit: Option<u64>,
    /// Print the exact bytes. Without this, a key with a line break or an escape sequence is printed in
    /// quotes, with escapes.
    #[arg(long)]
    pub(crate) raw: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct OutlierArgs {
    /// Print at most this number of keys.
    #[arg(long, short = 'n', default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) max: u32,
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::args::Args;

    #[test]
    fn set_takes_one_value_from_one_place() {
        for good in [&["k", "v"][..], &["k", "--file", "-"], &["k", "-5"], &["k", "v", "--ex", "5m", "--nx"]]
        {
            assert!(Args::try_parse_from([&["caskctl", "set"], good].concat()).is_ok(), "{good:?}");
        }
        for bad in [
            &["k"][..],
            &["k", "v", "--file", "f"],
            &["k", "v", "--nx", "--xx"],
            &["k", "v", "--ex", "1", "--px", "1"],
        ] {
            assert!(Args::try_parse_from([&["caskctl", "set"], bad].concat()).is_err(), "{bad:?}");
        }
    }
}

//! Arguments of `export`, `import`, `restore` and `watch`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args as ClapArgs, ValueEnum};

use super::moment::{Moment, parse_past_time};
use super::standby::StandbyArgs;
use super::values::RateOption;

/// The flags that only an import in one pass has.
const OF_PASSES: [&str; 3] = ["verify", "prefix", "state"];

#[derive(Debug, ClapArgs)]
pub struct ExportArgs {
    /// Format of the output.
    #[arg(long, value_enum, default_value_t = Form::Jsonl)]
    pub format: Form,
    /// New file to write; by default standard output. It appears when it is complete. Until then the keys are
    /// in the directory FILE.partial, with which the same command continues after an interruption.
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Export only keys that begin with this text.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub prefix: OsString,
    /// Read the store in the data directory of a stopped node, instead of a running cluster. Exit code 1: it
    /// is damaged, or other nodes may have further keys.
    #[arg(long, value_name = "DIR")]
    pub store: Option<PathBuf>,
    /// Write the cells of CSV byte for byte. Without this, a cell that a spreadsheet would evaluate as a
    /// formula begins with an added apostrophe.
    #[arg(long)]
    pub exact: bool,
    /// With --format resp, write only commands that Redis 6.2 accepts. Streams then lack the counts from
    /// which later versions compute the lag of a group.
    #[arg(long = "redis-6", conflicts_with = "follow")]
    pub redis_6: bool,
    #[command(flatten)]
    pub standby: StandbyArgs,
}

/// Format of exported records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Form {
    /// Comma-separated values, for spreadsheets and databases: key, value, expiry in milliseconds since 1970
    /// (0: none), flags. With collections or several databases also database and type; the value of a
    /// collection is JSON, in several rows if it is large.
    Csv,
    /// A line of JSON for each key, or for each part of a large collection, for `caskctl import` and scripts.
    Jsonl,
    /// Commands for `redis-cli --pipe`.
    Resp,
    /// A file that redis-server loads at its start.
    Rdb,
}

#[derive(Debug, ClapArgs)]
pub struct ImportArgs {
    /// A running server (redis://HOST:PORT, rediss://USER:PASSWORD@HOST:PORT, memcached://HOST:PORT), its
    /// sentinels (redis+sentinel://HOST:PORT,HOST:PORT/NAME), or a file, also compressed by gzip: a dump
    /// (RDB), an append-only file or an `appendonlydir` of Redis or Valkey, or JSON lines of `caskctl
    /// export`; - is standard input. A URL names its certificates by
    /// ?ssl_ca_certs=FILE&ssl_certfile=FILE&ssl_keyfile=FILE.
    #[arg(value_name = "SOURCE")]
    pub source: String,
    /// Overwrite keys that exist. Without this, they stay as they are. Libraries of functions are overwritten
    /// only without --prefix and --database.
    #[arg(long)]
    pub replace: bool,
    /// Delete the keys of the cluster that the source does not have, if the whole source was read. Not for
    /// JSON lines, which have no mark at their end.
    #[arg(long, requires = "replace", conflicts_with = "verify")]
    pub delete: bool,
    /// Write nothing: compare the keys of the source and of the cluster, both ways. Exit code 1: some differ.
    #[arg(long, conflicts_with = "replace")]
    pub verify: bool,
    /// Accept that what the cluster cannot hold is left out: values of modules, functions that
    /// cannot be copied, and further databases of a file. Without this, the command fails at its end.
    #[arg(long)]
    pub skip_types: bool,
    /// Import only this database of the source, into database 0 or that of --db. Without this, each database
    /// keeps its number.
    #[arg(long, value_name = "N")]
    pub database: Option<u64>,
    /// Import, compare and delete only keys that begin with this text.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub prefix: OsString,
    /// File that records the written keys until the import ends: after an interruption, the same command
    /// skips those that are still equal.
    #[arg(long, value_name = "FILE", conflicts_with = "verify")]
    pub state: Option<PathBuf>,
    /// Act as a replica of a Redis server or cluster, and keep the cluster equal to it until --finish. This
    /// directory holds a copy of its keys. A cluster that has keys needs --replace --delete.
    #[arg(long, value_name = "DIR", conflicts_with_all = OF_PASSES)]
    pub follow: Option<PathBuf>,
    /// End --follow for good, after the writers have stopped. Exit code 0: both sides are equal; 1: clients
    /// still write.
    #[arg(long, requires = "follow", conflicts_with_all = OF_PASSES)]
    pub finish: bool,
    /// Finish although a replica has left the source. If it was promoted, the cluster lacks its writes.
    #[arg(long, requires = "finish", conflicts_with_all = OF_PASSES)]
    pub accept_loss: bool,
    /// Name under which the source of --follow offers PSYNC.
    #[arg(long, value_name = "NAME", default_value = "PSYNC", requires = "follow")]
    #[arg(conflicts_with_all = OF_PASSES)]
    pub psync_command: String,
}

#[derive(Debug, ClapArgs)]
pub struct WatchArgs {
    /// Print only keys that begin with this text: in all databases, or that of --db.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub prefix: OsString,
    /// Begin with all keys that exist.
    #[arg(long)]
    pub all: bool,
    /// File that records the position of this reader: the next run with the same file continues there.
    #[arg(long, value_name = "FILE")]
    pub state: Option<PathBuf>,
}

/// Arguments of `restore`.
#[derive(Clone, Debug, ClapArgs)]
pub struct UndoArgs {
    /// Restore only keys that begin with this text; '' means all keys. In all databases, or that of --db.
    #[arg(long, value_name = "TEXT")]
    pub prefix: OsString,
    /// Time of the state to restore: 30s, 10m, 2h or 1d (ago), '2026-01-31 23:59:00' (UTC), or with a
    /// zone: '2026-01-31 23:59:00+09:00', '2026-01-31 23:59:00[Asia/Tokyo]'.
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    pub at: Moment,
    /// Execute the plan. If a time ago leads to no change, the exit code is 1.
    #[arg(long)]
    pub yes: bool,
    /// Restore the keys whose past is known, although that of others is not. Those stay as they are, and the
    /// exit code is 1.
    #[arg(long)]
    pub incomplete: bool,
    #[command(flatten)]
    pub rate: RateOption,
}

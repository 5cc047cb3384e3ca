//! Arguments of `export`, `import` and `watch`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args as ClapArgs, ValueEnum};

#[derive(Debug, ClapArgs)]
pub(crate) struct ExportArgs {
    /// Format of the output.
    #[arg(long, value_enum, default_value_t = Form::Jsonl)]
    pub(crate) format: Form,
    /// File to write; by default standard output.
    #[arg(long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
    /// Export only keys that begin with this text.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub(crate) prefix: OsString,
    /// Read the store in the data directory of a stopped node, instead of a running cluster.
    #[arg(long, value_name = "DIR")]
    pub(crate) store: Option<PathBuf>,
}

/// Format of exported records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Form {
    /// Comma-separated values, for spreadsheets and databases: key, value, expiry in milliseconds since 1970
    /// (0: none), flags.
    Csv,
    /// A line of JSON for each key, for `caskctl import` and scripts.
    Jsonl,
    /// Commands for `redis-cli --pipe`.
    Resp,
    /// A file that redis-server loads at its start.
    Rdb,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct ImportArgs {
    /// A running server (redis://HOST:PORT, rediss://USER:PASSWORD@HOST:PORT, memcached://HOST:PORT), or a
    /// file: of a Redis server (RDB), or JSON lines of `caskctl export`; - is standard input.
    #[arg(value_name = "SOURCE")]
    pub(crate) source: String,
    /// Overwrite keys that exist. Without this, they stay as they are.
    #[arg(long)]
    pub(crate) replace: bool,
    /// Write nothing: compare the keys of the source with those of the cluster. Exit code 1: some differ.
    #[arg(long, conflicts_with = "replace")]
    pub(crate) verify: bool,
    /// Skip lists, sets and other types, which a node cannot hold, instead of failing at the end.
    #[arg(long)]
    pub(crate) skip_types: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct WatchArgs {
    /// Print only keys that begin with this text.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub(crate) prefix: OsString,
    /// Begin with all keys that exist.
    #[arg(long)]
    pub(crate) all: bool,
    /// File that records the position of this reader: the next run with the same file continues there.
    #[arg(long, value_name = "FILE")]
    pub(crate) state: Option<PathBuf>,
}

//! Arguments of `export --follow`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args as ClapArgs;

use super::values::parse_ttl;

/// The flags of an export into a file.
const OF_FILES: [&str; 5] = ["format", "output", "prefix", "store", "exact"];

#[derive(Debug, Default, ClapArgs)]
#[group(conflicts_with_all = OF_FILES)]
pub struct StandbyArgs {
    /// Keep the target of --to equal to a recent consistent snapshot, until --finish. This directory holds a
    /// copy of the keys, with which the same command continues after an interruption.
    #[arg(long, value_name = "DIR", requires = "to")]
    pub follow: Option<PathBuf>,
    /// The target of --follow, a Redis server or a node of a second cluster: redis://HOST:PORT or
    /// rediss://USER:PASSWORD@HOST:PORT.
    #[arg(long, value_name = "URL", requires = "follow")]
    pub to: Option<String>,
    /// Follow only database 0 or that of --db, into this database of the target; /N after the URL does the
    /// same. With --db alone, the database keeps its number. Without both, all databases are followed.
    #[arg(long, value_name = "N", requires = "follow")]
    pub database: Option<u16>,
    /// Time from one snapshot of --follow to the next, such as 500ms or 1m.
    #[arg(long = "every", value_name = "TIME", default_value = "5s", value_parser = parse_ttl)]
    #[arg(requires = "follow")]
    pub every_ms: u64,
    /// Serve the age of the target's snapshot, and the number of its repairs, to Prometheus at this address.
    #[arg(long, value_name = "IP:PORT", requires = "follow")]
    pub metrics_listen: Option<SocketAddr>,
    /// With --delete: accept a target that has keys, and overwrite them.
    #[arg(long, requires_all = ["follow", "delete"])]
    pub replace: bool,
    /// With --replace: delete the keys that only the target has, except in databases in which the source has
    /// none, and except for types that the cluster cannot hold.
    #[arg(long, requires = "replace")]
    pub delete: bool,
    /// End --follow for good, after the writers have stopped. Exit code 0: the target has every write; 1:
    /// clients still write.
    #[arg(long, requires = "follow")]
    pub finish: bool,
    /// Finish without asking the cluster. The target is compared with the last complete snapshot and set back
    /// to it, and lacks later writes.
    #[arg(long, requires = "finish")]
    pub accept_loss: bool,
}

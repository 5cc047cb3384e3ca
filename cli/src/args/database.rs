//! Arguments of `database`.

use caskade_api::capacity::Policy;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum DatabaseCommand {
    /// Print the databases that have keys or a limit, or are kept together.
    ///
    /// A database that is kept together also has its primary, and the size of one copy.
    #[command(after_help = examples!("database list", "database list --json"))]
    List,
    /// Limit the size of a database, which makes it a cache or gives it a quota.
    ///
    /// The limit counts one copy of its keys in the whole cluster. A database that is larger already loses
    /// keys at once, if its policy evicts. Other databases lose nothing.
    #[command(after_help = examples!("database limit 1 20G --policy allkeys-lru", "database limit 1 off"))]
    Limit {
        /// Number of the database.
        number: u16,
        /// A size such as 500M or 20G, at least 64K; off removes the limit.
        size: String,
        /// allkeys-lru evicts the keys that were not used recently, volatile-lru only those with an expiry,
        /// and noeviction rejects writes. Default: the database's present policy, or noeviction.
        #[arg(long)]
        policy: Option<Policy>,
    },
    /// Keep all keys of an empty database in one partition.
    ///
    /// Its transactions and scripts are then faster, but it lives on one set of replicas, however large it
    /// grows. All nodes must be up.
    #[command(after_help = examples!("database together 1", "database together 1 --json"))]
    Together {
        /// Number of the database.
        number: u16,
    },
    /// Spread the keys of an empty database over all partitions again.
    #[command(after_help = examples!("database spread 1", "database spread 1 --json"))]
    Spread {
        /// Number of the database.
        number: u16,
    },
}

//! Arguments of `database`.

use caskade_api::capacity::Policy;
use caskade_transfer::examples;
use clap::{Args, Subcommand};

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
    /// Keep all keys of a database on one primary.
    ///
    /// Its transactions and scripts are then faster, but it lives on one set of replicas, however large it
    /// grows. All nodes must be up. A database that has keys needs --move.
    #[command(after_help = examples!("database together 1", "database together 0 --move"))]
    Together(PlacementArgs),
    /// Spread the keys of a database over all partitions again.
    ///
    /// All nodes must be up. A database that has keys needs --move.
    #[command(after_help = examples!("database spread 1", "database spread 0 --move --spare 9"))]
    Spread(PlacementArgs),
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct PlacementArgs {
    /// Number of the database.
    pub(crate) number: u16,
    /// Copy its keys while its clients continue; they pause once, for at most a few seconds. The nodes need
    /// room for a second copy, and TMPDIR on this machine for a third one. After an interruption, repeat the
    /// command.
    #[arg(long = "move")]
    pub(crate) moves: bool,
    /// The empty, spread database that takes the copy. Its clients get errors until the move ends.
    /// Default: the highest one without keys, clients and a limit.
    #[arg(long, value_name = "NUMBER", requires = "moves")]
    pub(crate) spare: Option<u16>,
}

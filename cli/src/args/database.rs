//! Arguments of `database`.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum DatabaseCommand {
    /// Print the databases that have keys or are kept together.
    #[command(after_help = examples!("database list", "database list --json"))]
    List,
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

//! Arguments of the commands on stores: `snapshot`, `store`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand};

#[derive(Debug, ClapArgs)]
pub struct SnapshotArgs {
    /// Directory for the snapshot, on the node's machine and on the file system of its store; absent or
    /// empty. A relative path starts at the node's data directory.
    #[arg(value_name = "DIR")]
    pub directory: OsString,
}

#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Print the contents of the data files, the dead part, and the damage. Changes nothing.
    #[command(after_help = examples!(
        "store inspect /var/lib/caskade",
        "store inspect /backup/db1 --verify --json"
    ))]
    Inspect {
        /// Data directory of a node that does not run, store of an embedded engine, or snapshot.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Read all data files, check every checksum, and compare every hint file with its data file.
        #[arg(long)]
        verify: bool,
    },
    /// Print the records of one data file as JSON lines, including damaged ranges. Keys and values are text
    /// if they are UTF-8, else {"hex": ...}.
    #[command(after_help = examples!("store dump /var/lib/caskade 7", "store dump /backup/db1 12"))]
    Dump {
        /// Data directory, store or snapshot, as for inspect.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Number of the data file.
        #[arg(value_name = "FILE_ID")]
        file_id: u64,
    },
    /// Copy a snapshot into a new store for the embedded engine, and check the copy.
    ///
    /// Exit codes: 0 the copy is intact, 1 it has damaged records, or writes of open transactions.
    #[command(after_help = examples!(
        "store restore /backup/db1 /var/lib/restored",
        "store restore /backup/db1 ./restored --json"
    ))]
    Restore {
        /// Directory of the snapshot.
        #[arg(value_name = "SNAPSHOT")]
        snapshot: PathBuf,
        /// Directory for the new store; absent or empty.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

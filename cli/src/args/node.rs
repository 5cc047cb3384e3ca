//! Arguments of `node` and `logs`.

use caskade_transfer::examples;
use clap::{Args as ClapArgs, Subcommand};

use super::values::WaitOption;

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Check whether all keys stay available if a node stops now: the exit code is 0 if so, and 1 if not.
    #[command(after_help = examples!("node can-stop db3", "node can-stop 10.0.0.3:7900 --json"))]
    CanStop {
        /// The node: its name, its address HOST:PORT, its id, or the end of that.
        node: String,
    },
    /// Rebuild the copies of a node that is down on other nodes now, without waiting for rebuild_delay_ms.
    #[command(after_help = examples!("node rebuild db3", "node rebuild db3 --wait"))]
    Rebuild {
        /// The node: its name, its address HOST:PORT, its id, or the end of that.
        node: String,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Hand the node's primaries to other nodes; it is primary of nothing until undrain or a restart. The
    /// node stays up and keeps its copies.
    #[command(after_help = examples!("node drain db3", "node drain db3 --wait"))]
    Drain {
        /// The node: its name, its address HOST:PORT, its id, or the end of that.
        node: String,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Allow a drained node to be primary again.
    #[command(after_help = examples!("node undrain db3", "--addr db2:7900 node undrain db3"))]
    Undrain {
        /// The node: its name, its address HOST:PORT, its id, or the end of that.
        node: String,
    },
    /// Compact the data files of a node: rewrite them without their dead records, and apply its setting
    /// `compression`. Nodes also do this by themselves.
    #[command(after_help = examples!("node merge db3", "node merge db3 --now --wait"))]
    Merge(WorkArgs),
    /// Verify the checksums of a node's data files, and restore damaged records. Nodes also do this by
    /// themselves.
    #[command(after_help = examples!("node scrub db3", "node scrub db3 --now"))]
    Scrub(WorkArgs),
    /// Compare the partitions of which a node is primary with their copies, and make them equal. Nodes also
    /// do this by themselves.
    #[command(after_help = examples!("node repair db3", "node repair db3 --now --wait"))]
    Repair(WorkArgs),
}

#[derive(Debug, ClapArgs)]
pub(crate) struct WorkArgs {
    /// The node: its name, its address HOST:PORT, its id, or the end of that.
    pub(crate) node: String,
    /// Begin the work now. Without this, only print how much there is.
    #[arg(long)]
    pub(crate) now: bool,
    #[command(flatten)]
    pub(crate) wait: WaitOption,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct LogsArgs {
    /// The node: its name, its address HOST:PORT, its id, or the end of that.
    pub(crate) node: String,
    /// Print at most this number of lines, the newest ones.
    #[arg(long, short = 'n', default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) max: u32,
}

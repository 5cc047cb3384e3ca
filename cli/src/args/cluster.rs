//! Arguments of the commands on the cluster as a whole, and on its partitions.

use caskade_transfer::examples;
use clap::{Args as ClapArgs, Subcommand};

use super::values::WatchOption;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Print the state of the cluster as one node sees it.
    #[command(after_help = examples!("status", "status --watch"))]
    Status(WatchOption),
    /// Print one row per node: state, load, and the data it holds.
    #[command(after_help = examples!("nodes", "nodes --wide --watch=5"))]
    Nodes {
        /// Print all columns, for a wide terminal.
        #[arg(long)]
        wide: bool,
        #[command(flatten)]
        watch: WatchOption,
    },
    /// Print the share of the partitions that each node holds.
    #[command(after_help = examples!("ring", "ring --partitions"))]
    Ring {
        /// Print one row per partition as well.
        #[arg(long)]
        partitions: bool,
        #[command(flatten)]
        watch: WatchOption,
    },
    /// Print the background work that is running, and the backups and restores.
    #[command(after_help = examples!("tasks --watch --json", "tasks --pause backup/1f3a52c7"))]
    Tasks {
        #[command(flatten)]
        order: OrderArgs,
        #[command(flatten)]
        watch: WatchOption,
    },
    /// Operate on the cluster as a whole.
    #[command(after_help = examples!("cluster takeover", "cluster takeover --yes"))]
    Cluster {
        #[command(subcommand)]
        command: WholeCommand,
    },
}

// Orders to a running backup or restore. No doc comment: clap would take it for that of the command.
#[derive(Debug, ClapArgs)]
#[group(multiple = false)]
pub(crate) struct OrderArgs {
    /// Pause this task of caskctl, such as a backup or a move.
    #[arg(long, value_name = "ID")]
    pub(crate) pause: Option<String>,
    /// Continue this paused task.
    #[arg(long, value_name = "ID")]
    pub(crate) resume: Option<String>,
    /// Cancel this task. The work that is done stays, and the command can be repeated.
    #[arg(long, value_name = "ID")]
    pub(crate) cancel: Option<String>,
}

impl ClusterCommand {
    /// Returns the interval of `--watch`, in milliseconds.
    pub(crate) fn every_ms(&self) -> Option<u64> {
        match self {
            Self::Status(watch) => watch.every_ms,
            Self::Nodes { watch, .. } | Self::Ring { watch, .. } | Self::Tasks { watch, .. } => {
                watch.every_ms
            }
            Self::Cluster { .. } => None,
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum WholeCommand {
    /// Continue without voters that are lost for good: the node at --addr creates a new generation of the
    /// cluster. Also ends a fork of the topology log in which no branch serves. Prints the consequences and
    /// the data at risk; executes only with --yes.
    #[command(after_help = examples!(
        "--addr db2:7900 cluster takeover",
        "--addr db2:7900 cluster takeover --yes"
    ))]
    Takeover {
        /// Execute the takeover.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum PartitionCommand {
    /// Accept the data loss of partitions whose last complete copy is lost for good or damaged. Prints the
    /// loss and the words that confirm it; without these words it changes nothing. Rejects partitions whose
    /// last complete copy can serve.
    #[command(after_help = examples!(
        "partition give-up all",
        "partition give-up 17 --confirm 'lose partition 17'"
    ))]
    GiveUp {
        /// Partitions: 17, or 3,5-9, or all, which means all that are lost or damaged.
        #[arg(value_name = "PARTITIONS")]
        partitions: String,
        /// Execute; WORDS are those that the command prints without this option.
        #[arg(long, value_name = "WORDS")]
        confirm: Option<String>,
    },
}

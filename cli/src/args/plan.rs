//! Arguments of `plan`.

use std::path::PathBuf;

use caskade_transfer::examples;
use clap::{Args as ClapArgs, Subcommand};

use super::values::{Throttle, WatchOption, parse_throttle};

#[derive(Debug, ClapArgs)]
pub(crate) struct PlanArgs {
    #[command(subcommand)]
    pub(crate) command: PlanCommand,
    /// Execute the change instead of only showing it.
    #[arg(long, global = true, visible_alias = "yes")]
    pub(crate) commit: bool,
    /// Add the change to the staged ones, and show all of them: `plan show --commit` executes them together,
    /// so that the data move only once.
    #[arg(long, global = true, conflicts_with = "commit")]
    pub(crate) stage: bool,
    /// Wait until the data have moved; show the progress on standard error.
    #[arg(long, global = true, requires = "commit")]
    pub(crate) wait: bool,
}

impl PlanArgs {
    /// Returns the interval of `--watch`, in milliseconds.
    pub(crate) fn every_ms(&self) -> Option<u64> {
        match &self.command {
            PlanCommand::Status(watch) => watch.every_ms,
            _ => None,
        }
    }
}

/// Operations on the topology. `caskctl nodes` shows the names of the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum PlanCommand {
    /// Print the running plan: progress, rate and time left.
    #[command(after_help = examples!("plan status", "plan status --watch"))]
    Status(WatchOption),
    /// Show the copies that would move if another node joined. A node joins when its caskd starts with
    /// --bootstrap.
    #[command(after_help = examples!("plan join", "plan join --weight 200 --zone rack-b"))]
    Join {
        /// Weight of the node.
        #[arg(long, default_value_t = 100)]
        weight: u32,
        /// Failure zone of the node.
        #[arg(long, default_value = "")]
        zone: String,
    },
    /// Move the copies of a live node to the others, then remove it from the cluster.
    #[command(after_help = examples!("plan leave db3 --json", "plan leave db3 --commit --wait"))]
    Leave {
        /// The node: its name, its address HOST:PORT, its id, or the end of that.
        node: String,
    },
    /// Remove a node that is down; its copies are rebuilt on the others.
    #[command(after_help = examples!("plan remove db3", "plan remove db3 --accept-loss --commit"))]
    Remove {
        /// The node: its name, its address HOST:PORT, its id, or the end of that.
        node: String,
        /// Proceed even if data that only this node holds is lost.
        #[arg(long)]
        accept_loss: bool,
    },
    /// Give a node without data exactly the partitions of another node, which may be up or down.
    #[command(after_help = examples!("plan replace db3 fJ3kQa", "plan replace db3 fJ3kQa --commit"))]
    Replace {
        /// The node to replace: its name, its address HOST:PORT, its id, or the end of that.
        old: String,
        /// The node without data: it was started with --weight 0, or while `plan auto off` was set.
        new: String,
        /// If OLD is down: proceed even if data that only OLD holds is lost.
        #[arg(long)]
        accept_loss: bool,
    },
    /// Set the weight of a node: its share of the data relative to the other nodes.
    #[command(after_help = examples!("plan weight db3 200", "plan weight db3 0 --commit"))]
    Weight {
        /// The node: its name, its address HOST:PORT, its id, or the end of that.
        node: String,
        /// The weight; a node of weight 0 holds no data.
        weight: u32,
    },
    /// Set the failure zone of a node.
    #[command(after_help = examples!("plan zone db3 rack-b", "plan zone db3 rack-b --commit"))]
    Zone {
        /// The node: its name, its address HOST:PORT, its id, or the end of that.
        node: String,
        /// The zone; empty: no zone.
        zone: String,
    },
    /// Set the number of copies of each key.
    #[command(after_help = examples!("plan replicas 3", "plan replicas 3 --commit"))]
    Replicas {
        /// Number of copies, 1 to 5.
        #[arg(value_parser = clap::value_parser!(u8).range(1..=5))]
        copies: u8,
    },
    /// Assign data to nodes that were admitted without data.
    #[command(after_help = examples!("plan rebalance", "plan rebalance --commit"))]
    Rebalance,
    /// Read an operation from a file that `plan ... --json` wrote. Fails if it would now lead to another
    /// plan.
    #[command(after_help = examples!("plan apply leave.json", "plan apply leave.json --commit --wait"))]
    Apply {
        /// The file.
        file: PathBuf,
    },
    /// Show what the staged changes do together.
    #[command(after_help = examples!("plan show", "plan show --commit --wait"))]
    Show,
    /// Discard the staged changes.
    #[command(after_help = examples!("plan unstage", "plan unstage --json"))]
    Unstage,
    /// Suspend the copying of the running plan until it is resumed.
    #[command(after_help = examples!("plan pause", "plan pause --json"))]
    Pause,
    /// Continue the paused plan.
    #[command(after_help = examples!("plan resume", "plan resume --json"))]
    Resume,
    /// Return the copies to the nodes that held them before the running plan.
    #[command(after_help = examples!("plan abort", "plan abort --json"))]
    Abort,
    /// Limit the rate at which each node sends copies, from now on: 64K to 64G bytes per second.
    #[command(after_help = examples!("plan throttle 10M", "plan throttle default"))]
    Throttle {
        /// Bytes per second, such as 10M; `default`: each node's own setting.
        #[arg(value_name = "BYTES", value_parser = parse_throttle)]
        bytes_per_s: Throttle,
    },
    /// Set whether nodes receive data as soon as they join.
    #[command(after_help = examples!("plan auto off", "plan auto on"))]
    Auto {
        /// on: at once; off: only after `plan rebalance` or `plan replace`.
        #[arg(value_parser = ["on", "off"])]
        switch: String,
    },
}

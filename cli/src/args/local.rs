//! Arguments of the commands that need no running node: `cert`, `playground`.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use caskade_transfer::examples;
use clap::{Args as ClapArgs, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Create a CA: ca.crt and ca.key in a directory.
    #[command(after_help = examples!("cert ca --dir certs", "cert ca --dir certs --json"))]
    Ca {
        /// The directory; keep ca.key on a machine without a node.
        #[arg(long)]
        dir: PathBuf,
    },
    /// Create a node certificate signed by the CA in the directory: NAME.crt and NAME.key.
    #[command(after_help = examples!(
        "cert node --dir certs --name db1.example",
        "cert node --dir certs --name db1.example --name 10.0.0.1 --days 365"
    ))]
    Node {
        /// The directory with ca.crt and ca.key.
        #[arg(long)]
        dir: PathBuf,
        /// A host name or address at which clients reach the node; the first one names the files.
        #[arg(long = "name", required = true, value_name = "HOST")]
        names: Vec<String>,
        /// Validity in days.
        #[arg(long, default_value_t = 825, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
    },
    /// Create a client certificate signed by the CA in the directory: NAME.crt and NAME.key.
    #[command(after_help = examples!(
        "cert client --dir certs",
        "cert client --dir certs --name backup --days 90"
    ))]
    Client {
        /// The directory with ca.crt and ca.key.
        #[arg(long)]
        dir: PathBuf,
        /// The client's name.
        #[arg(long, default_value = "client")]
        name: String,
        /// Validity in days.
        #[arg(long, default_value_t = 825, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
    },
}

#[derive(Debug, ClapArgs)]
pub(crate) struct PlaygroundArgs {
    /// Number of nodes [default: 3, or the number stored in DIR].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(PlaygroundArgs::NODES_MAX)))]
    pub(crate) nodes: Option<u16>,
    /// Keep data, logs and ports in this directory; the next run with it starts the same cluster again.
    #[arg(long, value_name = "DIR")]
    pub(crate) keep: Option<PathBuf>,
    /// Loopback address of the nodes, such as 127.0.0.2 for a second playground [default: 127.0.0.1, or the
    /// address stored in DIR].
    #[arg(long, value_parser = loopback)]
    pub(crate) ip: Option<Ipv4Addr>,
    /// Kind of server that Redis clients see: a single server (standalone), or a cluster whose nodes
    /// forward commands (proxy) [default: standalone].
    #[arg(long, value_name = "MODE", value_parser = ["standalone", "proxy"])]
    pub(crate) redirect: Option<String>,
    /// Keep database 0 of a new cluster together, so that one primary serves all its keys.
    #[arg(long)]
    pub(crate) together: bool,
    /// Start only the nodes: no dashboard, no sample keys, no load. --json and a pipe imply it.
    #[arg(long)]
    pub(crate) no_dashboard: bool,
}

impl PlaygroundArgs {
    /// Nodes of one playground, those added in the dashboard included.
    pub(crate) const NODES_MAX: u16 = 16;
}

fn loopback(text: &str) -> Result<Ipv4Addr, &'static str> {
    let ip = text.parse().ok().filter(Ipv4Addr::is_loopback);
    ip.ok_or("a playground has no password and serves only this machine; name an address such as 127.0.0.2")
}

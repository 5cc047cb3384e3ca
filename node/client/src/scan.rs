//! SCAN over the whole cluster, also at a node that shows only its own keys (`redirect = cluster`).
//!
//! Nodes of release 8164da6 reject the option for that. They always show all keys, so a tool then sends the
//! plain command.

use redis::Cmd;

/// Returns the SCAN for the keys of all nodes.
pub fn of_all_nodes(scan: &Cmd) -> Cmd {
    scan.clone().arg("NODES").arg("ALL").to_owned()
}

/// Returns whether this error of a node means that it lacks the option.
pub fn lacks_option(error: &str) -> bool {
    error.ends_with("syntax error")
}

//! SCAN over the whole cluster, also at a node that shows only its own keys (`redirect = cluster`).

use redis::Cmd;

/// Returns the SCAN for the keys of all nodes.
pub fn of_all_nodes(scan: &Cmd) -> Cmd {
    scan.clone().arg("NODES").arg("ALL").to_owned()
}

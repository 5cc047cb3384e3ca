//! Keeps the cluster's users in a file, so that a node can answer AUTH before it has opened its store.
//!
//! The file admits nobody: each log-in is checked again when the start ends.

use std::path::Path;

use caskade_base::durable;
use caskade_frontend::access::Access;

const FILE: &str = "users.known";

/// Returns the users that the node had when it last ran. Blocks.
pub(crate) fn read(data_dir: &Path) -> Vec<u8> {
    std::fs::read(data_dir.join(FILE)).unwrap_or_default()
}

/// Writes the file whenever the users differ from it.
pub(crate) async fn keep(data_dir: &Path, access: &Access) -> ! {
    let mut changes = access.changes();
    loop {
        let users = access.users_of_cluster();
        let data_dir = data_dir.to_owned();
        let write =
            move || (read(&data_dir) != users).then(|| durable::replace(&data_dir.join(FILE), &users));
        if let Ok(Some(Err(error))) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(%error, "cannot store the users; log-ins may wait for the end of the next start");
        }
        // The sender lives as long as `access`.
        drop(changes.changed().await);
    }
}

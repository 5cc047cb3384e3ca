//! Disks that are slow or hang: a small library, preloaded before the C library of a node, delays its syncs
//! and reads while its process and its network stay sound.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::cluster::Builder;
use crate::preload;

const SOURCE: &str = include_str!("slow_disk.c");

/// The disks of the nodes of one cluster.
#[derive(Debug)]
pub struct SlowDisks {
    folder: TempDir,
    library: PathBuf,
}

impl SlowDisks {
    /// A delay that no test outlasts.
    pub const HUNG: Duration = Duration::from_secs(3600);

    /// Compiles the library.
    ///
    /// # Errors
    /// The C compiler fails.
    pub async fn new() -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("caskade-").tempdir()?;
        Ok(Self { library: preload::compile(SOURCE, folder.path()).await?, folder })
    }

    fn control(&self, node: usize) -> PathBuf {
        self.folder.path().join(format!("node-{node}"))
    }

    /// Puts the nodes of a cluster on these disks, which are quick at first.
    pub fn under(&self, builder: Builder) -> Builder {
        let builder = builder.variable("LD_PRELOAD", &self.library.display().to_string());
        (0..builder.nodes).fold(builder, |builder, node| {
            builder.node_variable(node, "SLOW_DISK_CONTROL", &self.control(node).display().to_string())
        })
    }

    /// Sets the delays of a node's syncs and reads, also of those that wait already.
    ///
    /// # Errors
    /// The control file cannot be written.
    pub fn delay(&self, node: usize, syncs: Duration, reads: Duration) -> Result<()> {
        let new = self.control(node).with_extension("new");
        std::fs::write(&new, format!("{} {}", syncs.as_millis(), reads.as_millis()))?;
        std::fs::rename(new, self.control(node)).context("setting the delays of a disk")
    }
}

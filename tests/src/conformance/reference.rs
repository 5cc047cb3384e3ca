//! Starts the `redis-server` of this machine: as a cluster of one node, or with the keys of a file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use tempfile::TempDir;

use super::reply::Reply;
use super::wire::Wire;
use crate::ports::free_port;
use crate::program::Program;
use crate::tools;

const PROGRAM: &str = "redis-server";
/// A `redis-server` of version 8.8, under a name of its own.
const NEWER_PROGRAM: &str = "redis-server-8";
const READY_MAX: Duration = Duration::from_secs(20);

/// The server that Caskade is compared with. Dropping it ends the process. Without the program, every
/// start skips the test.
#[derive(Debug)]
pub struct Reference {
    program: Program,
    address: String,
    bus_port: u16,
    folder: TempDir,
}

impl Reference {
    /// Returns whether `redis-server` is installed; if not, prints `SKIPPED` outside the captured output of
    /// the test.
    ///
    /// # Errors
    /// It is not installed and `CASKADE_REQUIRE_TOOLS` is set.
    pub fn available() -> Result<bool> {
        Ok(tools::optional(tools::command(PROGRAM))?.is_some())
    }

    /// Starts a cluster of one server, with the maximum value size of a node.
    ///
    /// # Errors
    /// The server does not serve in time.
    pub async fn start() -> Result<Self> {
        Self::start_with(&[]).await
    }

    /// Starts a cluster as [`Reference::start`] does, with further flags.
    ///
    /// # Errors
    /// The server does not serve in time.
    pub async fn start_with(flags: &[&str]) -> Result<Self> {
        let started = Self::launch(PROGRAM, None, &[&["--cluster-enabled", "yes"], flags].concat()).await?;
        started.take_all_slots().await?;
        Ok(started)
    }

    /// Starts a server that is no cluster, and so executes commands with keys of any slots.
    ///
    /// # Errors
    /// The server does not serve in time.
    pub async fn start_alone() -> Result<Self> {
        Self::launch(PROGRAM, None, &[]).await
    }

    /// Starts Redis 8 as [`Reference::start_alone`] starts Debian's server.
    ///
    /// # Errors
    /// The server does not serve in time.
    pub async fn start_newer() -> Result<Self> {
        Self::launch(NEWER_PROGRAM, None, &[]).await
    }

    /// Starts a server that is no cluster and loads this file (RDB).
    ///
    /// # Errors
    /// The server does not serve in time, as when it rejects the file.
    pub async fn start_from(file: &Path) -> Result<Self> {
        Self::launch(PROGRAM, Some(file), &[]).await
    }

    async fn launch(program: &str, file: Option<&Path>, flags: &[&str]) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("redis-").tempdir()?;
        // By default the bus has the client port plus 10,000, which an outgoing connection may use.
        let (port, bus_port) = (free_port()?, free_port()?);
        let mut command = tools::command(program)?;
        command.args(["--port", &port.to_string(), "--cluster-port", &bus_port.to_string()]);
        command.args(["--bind", "127.0.0.1", "--save", "", "--appendonly", "no"]);
        command.args(["--proto-max-bulk-len", "64mb"]).args(flags).current_dir(folder.path());
        if let Some(file) = file {
            std::fs::copy(file, folder.path().join("dump.rdb"))?;
        }
        let program = Program::start(command, &folder.path().join("redis"))?;
        let mut started = Self { program, address: format!("127.0.0.1:{port}"), bus_port, folder };
        let ready = started.program.wait_for_line(READY_MAX, |line| line.contains("Ready to accept"));
        ready.await.context("starting redis-server")?;
        Ok(started)
    }

    /// Returns the port on which a server of a cluster listens for other servers.
    pub fn bus_port(&self) -> u16 {
        self.bus_port
    }

    /// Returns the listening address, `IP:PORT`.
    pub fn addr(&self) -> &str {
        &self.address
    }

    /// Writes all keys into a file (RDB), and returns its path.
    ///
    /// # Errors
    /// The server does not write it.
    pub fn save(&self) -> Result<PathBuf> {
        let saved = Wire::connect(&self.address)?.ask(&["SAVE"])?;
        ensure!(saved == Reply::Status(b"OK".to_vec()), "saving the keys: {saved:?}");
        Ok(self.folder.path().join("dump.rdb"))
    }

    async fn take_all_slots(&self) -> Result<()> {
        let mut wire = Wire::connect(&self.address)?;
        let taken = wire.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
        ensure!(taken == Reply::Status(b"OK".to_vec()), "taking the slots: {taken:?}");
        crate::eventually("redis-server serves its slots", READY_MAX, async || {
            match wire.ask(&["GET", "k"])? {
                reply if reply.is_null() => Ok(()),
                reply => bail!("it answers {reply:?}"),
            }
        })
        .await
    }
}

impl Drop for Reference {
    fn drop(&mut self) {
        // `Program` kills the process on drop; SIGTERM first lets it end in order.
        let _ = self.program.signal(Signal::TERM);
    }
}

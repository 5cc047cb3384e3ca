//! Compares Caskade with a real memcached: the same commands to both, the answers compared.
//!
//! [`steps`] draws commands, [`compare`] sends them and compares the answers, [`differences`] lists known
//! differences with reasons and commands that show them, and [`document`] renders `docs/memcached.md` from
//! these. [`binary`] draws and compares requests of the binary protocol.

pub mod binary;
pub mod compare;
pub mod differences;
pub mod document;
mod line;
pub mod steps;

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
pub use line::Line;

use crate::ports::free_port;
use crate::program::Program;
use crate::tools;

const START_MAX: Duration = Duration::from_secs(10);

/// A running memcached. Dropping it kills the process.
#[derive(Debug)]
pub struct Memcached {
    addr: String,
    _program: Program,
    _folder: tempfile::TempDir,
}

impl Memcached {
    /// Starts memcached. If it is not installed, prints `SKIPPED` and returns `None`.
    ///
    /// # Errors
    /// It does not start, or it is not installed and `CASKADE_REQUIRE_TOOLS` is set.
    pub fn start() -> Result<Option<Self>> {
        let Some(mut command) = tools::optional(tools::command("memcached"))? else { return Ok(None) };
        let (port, folder) = (free_port()?, tempfile::tempdir()?);
        // memcached requires -u if it runs as root, and ignores it otherwise.
        command.args(["-l", "127.0.0.1", "-p", &port.to_string(), "-U", "0", "-u", "nobody", "-t", "1"]);
        // Only commands may change an item.
        command.args(["-m", "1024", "-M"]);
        command.args(["-o", "no_lru_maintainer,no_lru_crawler"]);
        let mut program = Program::start(command, &folder.path().join("memcached"))?;
        let addr = format!("{}:{port}", Ipv4Addr::LOCALHOST);
        let began = Instant::now();
        while Line::connect(&addr).is_err() {
            if program.ended()?.is_some() || began.elapsed() > START_MAX {
                bail!("memcached does not serve {addr}:\n{}", program.output());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(Some(Self { addr, _program: program, _folder: folder }))
    }

    /// Returns the client address.
    pub fn addr(&self) -> &str {
        &self.addr
    }
}

//! `caskctl import` accounts for its whole source, and `caskctl export` leaves a whole file or none.

mod append_only;
mod collections;
mod contents;
mod cutter;
mod edges;
mod elements;
mod exports;
mod files;
mod follower;
mod following;
mod generated;
mod memcached;
mod patches;
mod queue;
mod redis_6;
mod servers;
mod sources;
mod standby;
mod way_back;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::{Builder, Client, Finished, Program, binary, free_port, run_for, tools, with_cluster};
use redis::{FromRedisValue, cmd};
use serde_json::Value;
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(240);

/// Value of each string, and its expiry in milliseconds since 1970; -1: none.
type Strings = BTreeMap<Vec<u8>, (Vec<u8>, i64)>;

/// A connection to a node or a `redis-server`.
struct Server {
    addr: String,
    client: Client,
}

impl Server {
    async fn connect(addr: String) -> Result<Self> {
        Ok(Self { client: Client::connect(&addr).await?, addr })
    }

    /// Sends a command whose words are separated by blanks.
    async fn ask<T: FromRedisValue>(&mut self, line: &str) -> Result<T> {
        let command = redis::Cmd::new().arg(line.split(' ').collect::<Vec<_>>()).to_owned();
        self.client.ask(&command).await.with_context(|| line.chars().take(100).collect::<String>())
    }

    /// Sends commands that are separated by semicolons.
    async fn run(&mut self, lines: &str) -> Result<()> {
        for line in lines.split("; ") {
            self.ask::<redis::Value>(line).await?;
        }
        Ok(())
    }

    async fn strings(&mut self) -> Result<Strings> {
        let mut strings = Strings::new();
        for key in self.ask::<Vec<Vec<u8>>>("KEYS *").await? {
            if self.client.ask::<String>(cmd("TYPE").arg(&key)).await? == "string" {
                let value = self.client.ask(cmd("GET").arg(&key)).await?;
                let expiry_ms = self.client.ask(cmd("PEXPIRETIME").arg(&key)).await?;
                strings.insert(key, (value, expiry_ms));
            }
        }
        Ok(strings)
    }

    /// Checks all strings against a text such as `a=1 b=2`.
    async fn has(&mut self, expected: &str) -> Result<()> {
        let pair = |(key, (value, _)): (Vec<u8>, (Vec<u8>, i64))| {
            format!("{}={}", key.escape_ascii(), value.escape_ascii())
        };
        let found = self.strings().await?.into_iter().map(pair).collect::<Vec<_>>().join(" ");
        ensure!(found == expected, "the keys are {found:?} instead of {expected:?}");
        Ok(())
    }

    fn command(&self, args: &[&str]) -> Result<Command> {
        let mut command = Command::new(binary("caskctl")?);
        command.args(["--addr", &self.addr]).args(args);
        Ok(command)
    }

    /// Runs `caskctl` against this node, and checks its exit code.
    async fn caskctl(&self, code: i32, args: &[&str]) -> Result<Finished> {
        let done = run_for(self.command(args)?, LIMIT).await?;
        ensure!(done.code == Some(code), "{args:?} should end with {code}: {done:?}");
        Ok(done)
    }

    /// Runs an import that ends with a report, and returns the report.
    async fn import(&self, code: i32, args: &[&str]) -> Result<Value> {
        let done = self.caskctl(code, &[&["--json", "import"], args].concat()).await?;
        serde_json::from_str(&done.stdout).with_context(|| format!("{done:?}"))
    }

    /// Runs `caskctl`, and checks that it fails with an error that contains `reason`.
    async fn refuses(&self, args: &[&str], reason: &str) -> Result<String> {
        let error = self.caskctl(2, args).await?.stderr;
        ensure!(error.contains(reason), "{args:?} should fail with {reason:?}: {error}");
        Ok(error)
    }
}

/// A directory for the files of a test.
struct Folder(TempDir);

impl Folder {
    fn new() -> Result<Self> {
        Ok(Self(tempfile::tempdir()?))
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Writes a file, and returns its path.
    fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> Result<String> {
        std::fs::write(self.path(name), bytes)?;
        Ok(self.path(name))
    }
}

/// A `redis-server`, which ends when it is dropped.
pub(crate) struct Redis {
    program: Program,
    server: Server,
    pub(crate) url: String,
    bus_port: u16,
    folder: Folder,
}

impl Redis {
    /// Starts a server with flags that are separated by blanks.
    async fn start(flags: &str) -> Result<Self> {
        Self::start_as("redis-server", flags).await
    }

    pub(crate) async fn start_as(program: &str, flags: &str) -> Result<Self> {
        Self::start_at(program, free_port()?, flags).await
    }

    /// Kills the server, and starts one without keys at its port.
    async fn restart_empty(&mut self, flags: &str) -> Result<()> {
        self.program.kill9()?;
        *self = Self::start_at("redis-server", self.server.addr.parse::<SocketAddr>()?.port(), flags).await?;
        Ok(())
    }

    async fn start_at(program: &str, port: u16, flags: &str) -> Result<Self> {
        let (folder, bus_port) = (Folder::new()?, free_port()?);
        let mut command = tools::command(program)?;
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""]);
        if program != collections::REDIS_6 {
            command.args(["--cluster-port", &bus_port.to_string()]);
        }
        command.args(flags.split_whitespace());
        command.current_dir(folder.0.path());
        let mut program = Program::start(command, folder.path("redis").as_ref())?;
        program.wait_for_line(LIMIT, |line| line.contains("Ready to accept")).await?;
        let server = Server::connect(format!("127.0.0.1:{port}")).await?;
        Ok(Self { program, url: format!("redis://{}", server.addr), server, bus_port, folder })
    }
}

/// Runs a test against the single node that `builder` describes.
fn with_built(builder: Builder, test: impl AsyncFnOnce(&mut Server, &Folder) -> Result<()>) {
    with_cluster(builder.sync("never"), LIMIT, async |cluster| {
        test(&mut Server::connect(cluster.node(0)?.addr()).await?, &Folder::new()?).await
    });
}

fn with_node(test: impl AsyncFnOnce(&mut Server, &Folder) -> Result<()>) {
    with_built(Builder::new(1), test);
}

//! A `caskctl import --follow` or `export --follow` that runs beside a test.

use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use caskade_tests::{Program, binary, eventually, run_for};
use rustix::process::Signal;
use serde_json::Value;

use super::{Folder, LIMIT, Server};

/// Flags by which a Redis server sends its dump at once.
pub(super) const PROMPT: &str = "--repl-diskless-sync-delay 0";

pub(super) struct Follower {
    args: Vec<String>,
    /// The file with the CA that it trusts.
    pub(super) ca: Option<String>,
    pub(super) folder: Folder,
    program: Option<Program>,
}

impl Follower {
    /// Prepares a command with a new directory. `words` are separated by blanks.
    pub(super) fn new(addr: &str, words: &str) -> Result<Self> {
        let folder = Folder::new()?;
        let mut args =
            Vec::from_iter(format!("--json --addr {addr} {words} --follow").split(' ').map(str::to_owned));
        args.push(folder.path("follow"));
        Ok(Self { args, ca: None, folder, program: None })
    }

    /// Prepares a command with the directory of a follower that was killed before it had copied anything.
    pub(super) fn killed_at_start(addr: &str, words: &str) -> Result<Self> {
        let (follower, command) = (Self::new(addr, words)?, words.split(' ').next().unwrap_or_default());
        std::fs::create_dir(follower.folder.path("follow"))?;
        std::fs::write(follower.folder.path(&format!("follow/caskade-{command}.lock")), "")?;
        Ok(follower)
    }

    /// Starts a command with a new directory, and waits until it has pushed all keys.
    pub(super) async fn following(addr: &str, words: &str) -> Result<Self> {
        let mut follower = Self::new(addr, words)?;
        follower.start().await?;
        Ok(follower)
    }

    pub(super) fn command(&self, flags: &str) -> Result<Command> {
        let mut command = Command::new(binary("caskctl")?);
        command
            .args(&self.args)
            .args(flags.split_whitespace())
            .envs(self.ca.iter().map(|ca| ("SSL_CERT_FILE", ca)));
        Ok(command)
    }

    pub(super) fn spawn(&mut self) -> Result<()> {
        self.kill9();
        self.program = Some(Program::start(self.command("")?, self.folder.path("caskctl").as_ref())?);
        Ok(())
    }

    /// Kills the process if it runs, starts another one, and waits until that has pushed all keys.
    pub(super) async fn start(&mut self) -> Result<()> {
        self.spawn()?;
        self.program()?.wait_for_line(LIMIT, |line| line.contains("\"following\"")).await.map(drop)
    }

    pub(super) fn kill9(&mut self) {
        self.program = None;
    }

    pub(super) fn program(&mut self) -> Result<&mut Program> {
        self.program.as_mut().context("no follower was started")
    }

    /// Runs the command with further flags to its end, and checks its exit code and a part of its output.
    pub(super) async fn run(&self, flags: &str, code: i32, part: &str) -> Result<String> {
        let done = run_for(self.command(flags)?, LIMIT).await?;
        let has_part = done.stdout.contains(part) || done.stderr.contains(part);
        let output = self.program.as_ref().map(Program::output);
        ensure!(
            done.code == Some(code) && has_part,
            "{flags} should end with {code} and {part:?}: {done:?} {output:?}"
        );
        Ok(done.stdout)
    }

    /// Runs `--finish`, which must also end the process that follows. Returns the report.
    pub(super) async fn finish(&mut self, flags: &str) -> Result<Value> {
        let report = self.run(&format!("--finish {flags}"), 0, "\"finished\":true").await?;
        if self.program.is_some() {
            self.ends(0, "\"finished\":true").await?;
        }
        Ok(serde_json::from_str(&report)?)
    }

    /// Waits for the end of the process, and checks its exit code and a part of its output.
    pub(super) async fn ends(&mut self, code: i32, part: &str) -> Result<()> {
        let program = self.program()?;
        let (status, output) = (program.wait(LIMIT).await?, program.output());
        ensure!(
            status.code() == Some(code) && output.contains(part),
            "{status} instead of {code}, or no {part:?}: {output}"
        );
        self.program = None;
        Ok(())
    }

    /// Waits until a probe succeeds. Fails at once if the process ends.
    pub(super) async fn achieves(&mut self, mut probe: impl AsyncFnMut() -> Result<()>) -> Result<()> {
        let program = self.program()?;
        let probe =
            async || if program.ended()?.is_some() { Ok(false) } else { probe().await.map(|()| true) };
        match eventually("the follower's work", LIMIT / 2, probe).await {
            Ok(true) => Ok(()),
            Ok(false) => bail!("the follower has ended: {}", program.output()),
            Err(error) => Err(error.context(program.output())),
        }
    }

    /// Waits until two servers are equal.
    pub(super) async fn levels(&mut self, target: &Server, source: &Server) -> Result<()> {
        self.achieves(async || target.mirrors(source).await).await
    }

    /// Stops the process of a standby by SIGSTOP, at an instant of this phase at which `fits` holds.
    pub(super) async fn freeze(
        &mut self,
        phase: &str,
        mut fits: impl AsyncFnMut() -> Result<bool>,
    ) -> Result<()> {
        let (path, field) = (self.folder.path("follow/state.json"), format!("\"phase\":\"{phase}\""));
        let program = self.program()?;
        loop {
            ensure!(program.ended()?.is_none(), "the follower has ended: {}", program.output());
            program.signal(Signal::STOP)?;
            if std::fs::read_to_string(&path)?.contains(&field) && fits().await? {
                return Ok(());
            }
            program.signal(Signal::CONT)?;
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
    }
}

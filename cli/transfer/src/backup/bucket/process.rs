//! Runs the `credential_process` of a profile.
//!
//! AWS's tools split that line as a shell does. The library knows only double quotes, so it reads the output,
//! and never sees the words. Rejects a line whose quote is not closed.

use std::io;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use reqsign_core::{CommandExecute, CommandOutput, Error};

/// Longest run of a profile's `credential_process`. Then it is killed.
const PROCESS_TIME_MAX: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Process {
    program: String,
    args: Vec<String>,
}

impl Process {
    /// Splits a line; `None` if it names no program, or ends within a quote.
    pub(super) fn of(line: &str) -> Option<Self> {
        let mut words = shlex::split(line)?.into_iter();
        Some(Self { program: words.next()?, args: words.collect() })
    }

    /// Runs the program, which may ask the user on the terminal.
    fn run(&self) -> io::Result<CommandOutput> {
        let mut child = Command::new(&self.program).args(&self.args).stdout(Stdio::piped()).spawn()?;
        let began = Instant::now();
        while child.try_wait()?.is_none() {
            if began.elapsed() > PROCESS_TIME_MAX {
                child.kill()?;
                child.wait()?;
                return Err(io::ErrorKind::TimedOut.into());
            }
            thread::sleep(POLL);
        }
        let output = child.wait_with_output()?;
        Ok(CommandOutput {
            status: output.status.code().unwrap_or(-1),
            stdout: output.stdout,
            stderr: Vec::new(),
        })
    }
}

impl CommandExecute for Process {
    async fn command_execute(&self, _program: &str, _args: &[&str]) -> reqsign_core::Result<CommandOutput> {
        self.run().map_err(|error| Error::config_invalid(format!("cannot run {}: {error}", self.program)))
    }
}

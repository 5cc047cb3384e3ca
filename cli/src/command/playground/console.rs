//! The commands of the dashboard's prompt: a `caskctl shell` runs them, and its output forms the transcript.
//!
//! One shell runs all lines, so SELECT and MULTI last. If it has ended, the next line starts another.

use std::collections::VecDeque;
use std::io::{PipeReader, PipeWriter};
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use caskade_api::escape;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::watch;
use tokio::time::error::Elapsed;

use super::ask::caskctl;

/// Number of the newest lines that the transcript keeps.
const TRANSCRIPT_LINES: usize = 500;
/// Length after which a line of output continues as the next one.
const LINE_BYTES: u64 = 512;
/// Time for which a full pipe to the shell may delay the playground.
const INPUT_WAIT: Duration = Duration::from_millis(100);

/// Commands and their output, oldest line first.
type Transcript = watch::Sender<VecDeque<String>>;

/// The shell behind the prompt. Dropping the value ends it.
#[derive(Default)]
pub(super) struct Console {
    shell: Option<Child>,
    transcript: Transcript,
}

impl Console {
    pub(super) fn transcript(&self) -> Vec<String> {
        self.transcript.borrow().iter().cloned().collect()
    }

    /// Passes a line to the shell, without waiting for its output. A new shell connects to `addrs`.
    pub(super) async fn run(&mut self, line: &str, addrs: &[String]) {
        append(&self.transcript, format!("> {line}").as_bytes());
        if let Err(error) = self.pass_on(line, addrs).await {
            append(&self.transcript, format!("not sent: {error:#}").as_bytes());
            self.end_shell();
        }
    }

    /// Ends the running command, and the connection with it.
    pub(super) fn interrupt(&mut self) {
        self.end_shell();
        append(&self.transcript, b"^C: the next command gets a new connection; a second Ctrl-C quits");
    }

    async fn pass_on(&mut self, line: &str, addrs: &[String]) -> anyhow::Result<()> {
        self.shell.take_if(|shell| !matches!(shell.try_wait(), Ok(None)));
        if self.shell.is_none() {
            self.shell = Some(self.start_shell(addrs)?);
        }
        let input: &mut ChildStdin =
            self.shell.as_mut().and_then(|shell| shell.stdin.as_mut()).context("the shell has no input")?;
        let line: String = format!("{line}\n");
        let written: Result<std::io::Result<()>, Elapsed> =
            tokio::time::timeout(INPUT_WAIT, input.write_all(line.as_bytes())).await;
        Ok(written.context("too many commands were waiting, and are dropped")??)
    }

    fn start_shell(&self, addrs: &[String]) -> anyhow::Result<Child> {
        anyhow::ensure!(!addrs.is_empty(), "no node runs; Esc, then B brings one back");
        // One pipe keeps replies and error messages in their order.
        let (reader, writer): (PipeReader, PipeWriter) = std::io::pipe()?;
        let mut command: Command = caskctl(addrs)?;
        command.args(["shell", "--no-raw", "--relayed"]).kill_on_drop(false);
        command.stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer);
        tokio::spawn(record(Receiver::from_owned_fd(reader.into())?, self.transcript.clone()));
        command.spawn().context("cannot start caskctl shell")
    }

    /// Sends SIGTERM to the shell's whole group, because it runs each command of caskctl as a process.
    fn end_shell(&mut self) {
        // A child has an id only until it is waited for, so the id cannot belong to another group.
        if let Some(shell) = self.shell.take()
            && let Some(group) = shell.id().and_then(|id| Pid::from_raw(id.cast_signed()))
        {
            let _ = kill_process_group(group, Signal::TERM);
        }
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        self.end_shell();
    }
}

/// Appends the output of a shell until it ends.
async fn record(output: Receiver, transcript: Transcript) {
    let mut output: BufReader<Receiver> = BufReader::new(output);
    let mut line: Vec<u8> = Vec::new();
    while let Ok(1..) = (&mut output).take(LINE_BYTES).read_until(b'\n', &mut line).await {
        append(&transcript, line.strip_suffix(b"\n").unwrap_or(&line));
        line.clear();
    }
}

fn append(transcript: &Transcript, line: &[u8]) {
    transcript.send_modify(|lines| {
        if lines.len() == TRANSCRIPT_LINES {
            lines.pop_front();
        }
        lines.push_back(escape::line(line).into_owned());
    });
}

//! A program in a pseudo-terminal: a test types keys and reads the screen, as a person does.

use std::io::{Read as _, Write as _};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use pty_process::Size;
use pty_process::blocking::{self, Pty};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::program::{keep_from_aws, keep_from_home};
use crate::{eventually, lock};

/// A program and its terminal. Dropping it kills the program's process group.
pub struct Terminal {
    child: Child,
    pty: Arc<Pty>,
    emulator: Arc<Mutex<vt100::Parser>>,
}

impl Terminal {
    /// Starts `command` in a session of its own, on a terminal of this size.
    ///
    /// # Errors
    /// The machine has no pseudo-terminal, or the program cannot be started.
    pub fn start(mut command: Command, columns: u16, rows: u16) -> Result<Self> {
        keep_from_aws(&mut command);
        keep_from_home(&mut command)?;
        command.env("TERM", "xterm-256color");
        let (pty, pts) = blocking::open().context("opening a pseudo-terminal")?;
        pty.resize(Size::new(rows, columns))?;
        let child =
            blocking::Command::from(command).spawn(pts).context("starting a program in a terminal")?;
        let emulator = vt100::Parser::new(rows.try_into()?, columns.try_into()?, 0);
        let (pty, emulator) = (Arc::new(pty), Arc::new(Mutex::new(emulator)));
        let (reader, screen) = (Arc::clone(&pty), Arc::clone(&emulator));
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(length @ 1..) = (&*reader).read(&mut bytes) {
                lock(&screen).process(&bytes[..length]);
            }
        });
        Ok(Self { child, pty, emulator })
    }

    /// Types these keys; Enter is `\r`.
    ///
    /// # Errors
    /// The terminal is closed.
    pub fn type_keys(&self, keys: &str) -> Result<()> {
        (&*self.pty).write_all(keys.as_bytes()).context("typing into the terminal")
    }

    /// Returns the text of the screen.
    pub fn screen(&self) -> String {
        lock(&self.emulator).screen().contents()
    }

    /// Waits until the screen shows `text`, and returns the screen.
    ///
    /// # Errors
    /// `limit` passes; the error has the screen.
    pub async fn wait_for(&self, text: &str, limit: Duration) -> Result<String> {
        eventually(&format!("the screen shows {text:?}"), limit, async || {
            let screen = self.screen();
            ensure!(screen.contains(text), "the screen is:\n{screen}");
            Ok(screen)
        })
        .await
    }

    /// Waits for the end of the program, and returns its exit code; `None` after a signal.
    ///
    /// # Errors
    /// `limit` passes; the error has the screen.
    pub async fn ended(&mut self, limit: Duration) -> Result<Option<i32>> {
        eventually("the program ends", limit, async || {
            let status = self.child.try_wait()?;
            status.map(|status| status.code()).with_context(|| format!("the screen is:\n{}", self.screen()))
        })
        .await
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Once the program has been waited for, its id may belong to another process.
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
            let _ = self.child.wait();
        }
    }
}

//! Runs `caskctl`, and interrupts it at a point of its progress.
//!
//! Every run checks that the command has changed no foreign file, and no file outside of its target. A
//! command may end before its interruption: the callers accept both outcomes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use caskade_tests::{Program, eventually};
use rand::RngExt;
use rustix::process::Signal;
use serde_json::Value;

use super::storage::{self, Files};
use super::{Effect, WAIT_MAX, World, keys};

const POLL: Duration = Duration::from_millis(2);
/// Progress at which an interruption comes at the latest.
const PROGRESS_MAX: usize = 12;

/// An interruption.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stop {
    signal: Signal,
    /// Number of changed files or keys before the signal; a third of it for requests that change a bucket.
    progress: usize,
}

/// The data that a command may change.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    Nothing,
    /// The keys of the cluster.
    Keys,
    /// The keys of the spare cluster, to which the command connects.
    Spare,
    /// The files whose names begin so.
    Files(&'a str),
    /// These files; the command connects to the spare cluster.
    FilesFromSpare(&'a str),
}

/// The outcome of a command.
pub(super) struct Ended {
    /// `None`: an interruption ended it before its success.
    pub(super) code: Option<i32>,
    pub(super) answer: Value,
    output: String,
}

impl Ended {
    pub(super) fn is_done(&self) -> bool {
        self.code == Some(0)
    }

    /// Checks that the command was interrupted or has one of these exit codes.
    pub(super) fn ensure_code(&self, codes: &[i32]) -> Result<()> {
        let fits = self.code.is_none_or(|code| codes.contains(&code));
        ensure!(fits, "exit code {:?} instead of {codes:?}: {}", self.code, self.output);
        Ok(())
    }
}

/// Holds up the requests that change the bucket, from a certain one on.
#[derive(Default)]
struct Gate {
    arrived: AtomicUsize,
    is_reached: AtomicBool,
    is_open: AtomicBool,
}

/// Returns the value of `--rate`: a command that awaits an interruption works in small portions.
pub(super) fn rate(stop: Option<Stop>) -> &'static str {
    if stop.is_some() { "40K" } else { "full" }
}

impl World<'_> {
    pub(super) fn draw_stop(&mut self) -> Stop {
        let signal = if self.rng.random_ratio(1, 3) { Signal::INT } else { Signal::KILL };
        Stop { signal, progress: self.rng.random_range(1..=PROGRESS_MAX) }
    }

    /// Runs `caskctl` with these words to its end.
    pub(super) async fn run(&self, words: &str, target: Target<'_>) -> Result<Ended> {
        self.supervise(words, target, None).await
    }

    /// Runs `caskctl` with these words until `stop`, or to its end.
    pub(super) async fn run_until(
        &mut self,
        words: &str,
        target: Target<'_>,
        stop: Option<Stop>,
    ) -> Result<Ended> {
        let ended = self.supervise(words, target, stop).await?;
        self.effects.extend(ended.code.is_none().then_some(Effect::CommandInterrupted));
        Ok(ended)
    }

    async fn supervise(&self, words: &str, target: Target<'_>, stop: Option<Stop>) -> Result<Ended> {
        let is_spare = matches!(target, Target::Spare | Target::FilesFromSpare(_));
        let addrs = if is_spare { self.spare.addrs() } else { self.cluster.addrs() };
        let mut command = self.storage.caskctl()?;
        command.args(["--json", "--addr", &addrs.join(",")]).args(words.split_whitespace());
        let (before, gate) = (self.storage.files(), self.close_gate(stop));
        let began = Instant::now();
        let mut program = Program::start(command, &self.storage.output_prefix())?;
        let mut sent = None;
        if let Some(stop) = stop {
            while sent.is_none() && program.ended()?.is_none() && began.elapsed() < WAIT_MAX {
                if gate.is_reached.load(Ordering::SeqCst)
                    || self.progress(target, &before).await? >= stop.progress
                {
                    program.signal(stop.signal)?;
                    sent = Some(stop);
                }
                tokio::time::sleep(POLL).await;
            }
        }
        gate.is_open.store(true, Ordering::SeqCst);
        let status = program.wait(WAIT_MAX).await;
        let sent_text = sent.map(|stop| format!(" after {stop:?}")).unwrap_or_default();
        let code = status.as_ref().ok().and_then(|status| status.code());
        println!("  caskctl {words}: {code:?}{sent_text} in {} ms", began.elapsed().as_millis());
        let (status, output) = (status?, program.output());
        let is_interrupted = sent.is_some() && !status.success();
        ensure!(code != Some(101) && (is_interrupted || matches!(code, Some(0..=2))), "{status}: {output}");
        // The store may still execute a request of a killed command.
        let is_idle =
            async || self.storage.store.is_idle().then_some(()).ok_or(anyhow::anyhow!("it is busy"));
        eventually("the store is idle", WAIT_MAX, is_idle).await?;
        self.check_files(target, &before)?;
        let answer = serde_json::from_str(&program.stdout()).unwrap_or_default();
        Ok(Ended { code: code.filter(|_| !is_interrupted), answer, output })
    }

    fn close_gate(&self, stop: Option<Stop>) -> Arc<Gate> {
        let (gate, passing) = (Arc::new(Gate::default()), stop.map_or(usize::MAX, |stop| stop.progress / 3));
        let shared = Arc::clone(&gate);
        self.storage.store.requests();
        self.storage.store.disturb(move |request| {
            let changes = !["GET", "HEAD"].contains(&request.method.as_str());
            if changes && shared.arrived.fetch_add(1, Ordering::SeqCst) >= passing {
                shared.is_reached.store(true, Ordering::SeqCst);
                let began = Instant::now();
                while !shared.is_open.load(Ordering::SeqCst) && began.elapsed() < WAIT_MAX {
                    std::thread::sleep(POLL);
                }
            }
            None
        });
        gate
    }

    /// Returns the number of local files or keys that the running command has changed.
    async fn progress(&self, target: Target<'_>, before: &Files) -> Result<usize> {
        Ok(match target {
            Target::Keys => keys::differences(&keys::read(self.cluster).await?, &self.keys).len(),
            Target::Files(name) if !storage::is_object(name) => {
                storage::changed(before, &self.storage.files()).len()
            }
            _ => 0,
        })
    }

    fn check_files(&self, target: Target<'_>, before: &Files) -> Result<()> {
        let after = self.storage.files();
        for name in storage::changed(before, &after) {
            let verb = if after.contains_key(name) { "written" } else { "removed" };
            ensure!(!self.storage.foreign.contains_key(name), "the command has {verb} the foreign {name}");
            let is_target =
                matches!(target, Target::Files(it) | Target::FilesFromSpare(it) if name.starts_with(it));
            ensure!(is_target, "the command has {verb} {name}, which is not its target");
        }
        Ok(())
    }
}

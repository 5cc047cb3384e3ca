//! A running BullMQ queue moves from Redis into a cluster, and back.

use std::path::Path;

use anyhow::{Result, ensure};
use caskade_tests::{Builder, NodeJs, Program, eventually, run_for};
use rustix::process::Signal;

use super::follower::{Follower, PROMPT};
use super::{LIMIT, Redis, with_built};

/// Jobs that a shift does before its follower starts, and again afterwards.
const JOBS: usize = 100;

/// Returns the sorted jobs of the lines that begin with a word.
fn jobs<'a>(output: &'a str, word: &str) -> Vec<&'a str> {
    let mut jobs = Vec::from_iter(output.lines().filter_map(|line| line.strip_prefix(word)));
    jobs.sort_unstable();
    jobs
}

async fn await_more_jobs(shift: &Program) -> Result<()> {
    let done = || jobs(&shift.stdout(), "done ").len();
    let goal = done() + JOBS;
    eventually("jobs are done", LIMIT, async || {
        ensure!(done() >= goal, "{}", shift.output());
        Ok(())
    })
    .await
}

#[test]
fn every_job_of_a_queue_that_moves_in_and_back_is_done_once() {
    with_built(Builder::new(3), async |node, folder| {
        let node_js = NodeJs::install().await?;
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/queues/bullmq_shift.js");
        let application = |args: &[&str]| {
            let mut command = node_js.command(&script);
            command.args(args);
            command
        };
        let (redis, mut output) = (Redis::start(PROMPT).await?, String::new());
        for (name, addr, command) in [
            ("in", &redis.server.addr, format!("import {}", redis.url)),
            ("back", &node.addr, format!("export --to {} --every 500ms --replace --delete", redis.url)),
        ] {
            let mut shift = Program::start(application(&[addr, name]), folder.path(name).as_ref())?;
            await_more_jobs(&shift).await?;
            let mut follower = Follower::following(&node.addr, &command).await?;
            await_more_jobs(&shift).await?;
            shift.signal(Signal::TERM)?;
            ensure!(shift.wait(LIMIT).await?.success(), "{}", shift.output());
            follower.finish("").await?;
            output += &shift.stdout();
            ensure!(jobs(&output, "added ").len() > jobs(&output, "done ").len(), "no job has moved {name}");
        }
        output += &run_for(application(&[&redis.server.addr]), LIMIT).await?.success()?;
        let added = jobs(&output, "added ");
        ensure!(added == jobs(&output, "done ") && added == jobs(&output, "stored "), "{output}");
        Ok(())
    });
}

//! Input as people type and save it; text stays text, and secrets stay secret.

mod input;
mod output;
mod rights;
mod secrets;

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use caskade_tests::{Client, Cluster, Finished, binary, run};
use redis::{RedisResult, Value};

const LIMIT: Duration = Duration::from_secs(180);
/// Time limit for a line to reach the log, and for other effects that follow a reply.
const SOON: Duration = Duration::from_secs(30);

/// Returns a command of `program` for the first node.
fn program(program: &str, cluster: &Cluster, args: &[&str]) -> Result<Command> {
    let mut command = Command::new(binary(program)?);
    command.args(["--addr", &cluster.node(0)?.addr()]).args(args);
    Ok(command)
}

async fn caskctl(cluster: &Cluster, args: &[&str]) -> Result<Finished> {
    run(program("caskctl", cluster, args)?).await
}

/// Sends the words of a text, which blanks separate.
async fn ask(client: &mut Client, words: &str) -> RedisResult<Value> {
    client.ask(redis::Cmd::new().arg(words.split(' ').collect::<Vec<_>>())).await
}

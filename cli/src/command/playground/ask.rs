//! Requests of the playground to its own nodes, and the pace of its waits for them.

use std::time::Duration;

use anyhow::Context as _;
use caskade_api::Status;
use caskade_client::login::Login;
use redis::{Cmd, Pipeline, Value};
use tokio::process::Command;

use crate::client::{Addr, Client};
use crate::members;

/// Time limit until all nodes serve.
pub(super) const START_MAX: Duration = Duration::from_secs(60);
/// Interval of the checks of the nodes.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(100);

pub(super) async fn connect(addr: &str) -> anyhow::Result<Client> {
    let addr = Addr::new(addr.parse().map_err(anyhow::Error::msg)?, Login::default());
    Ok(Client::connect(&addr).await?)
}

pub(super) async fn status(addr: &str) -> anyhow::Result<Status> {
    Ok(members::status(&mut connect(addr).await?).await?)
}

/// Returns a command that runs caskctl at these nodes. It is a process, because its messages and progress
/// bars would destroy the dashboard.
pub(super) fn caskctl(addrs: &[String]) -> anyhow::Result<Command> {
    let mut command: Command = Command::new(std::env::current_exe().context("cannot find caskctl")?);
    command.arg("--addr").arg(addrs.join(","));
    // The user's login and profile belong to another cluster.
    command.env_remove("CASKADE_PROFILE").env_remove("CASKADE_USER").env_remove("CASKADE_PASSWORD");
    command.process_group(0).kill_on_drop(true);
    Ok(command)
}

/// Sends the commands, if there are any, in one pipeline.
pub(super) async fn ask_all(
    client: &mut Client,
    commands: impl Iterator<Item = Cmd>,
) -> anyhow::Result<Vec<Value>> {
    let mut pipeline = Pipeline::new();
    for command in commands {
        pipeline.add_command(command);
    }
    Ok(if pipeline.is_empty() { Vec::new() } else { client.ask_all(&pipeline).await? })
}

//! `health` and `wait`: the condition of a cluster, for people and scripts.

mod awaited;

use std::io::{self, Write as _};
use std::time::Duration;

use caskade_api::{Condition, Health, Nodes, Status, escape};
use redis::cmd;
use serde_json::json;

use self::awaited::Answers;
use crate::advice;
use crate::args::WaitCommand;
use crate::client::{Addr, Client, ClientError};
use crate::exit::Exit;
use crate::output::{Output, note};
use crate::waiting::{self, Present};

/// Time limit of `wait` without `--timeout`.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// Runs `caskctl health`.
pub(crate) async fn health(addr: &Addr, out: &mut Output) -> anyhow::Result<Exit> {
    let mut remedy = None;
    let (health, answered) = match ask(addr).await {
        Ok((status, nodes)) => {
            let health = Health::of(&status, &nodes);
            if health.condition != Condition::Whole {
                let obstacle = Answers { status, nodes, ..Answers::default() }.against_health();
                remedy = obstacle.map(|obstacle| advice::for_this_cluster(&obstacle.remedy));
            }
            (health, true)
        }
        Err(error) if error.is_silence() => {
            (Health { condition: Condition::Unavailable, text: error.to_string() }, false)
        }
        Err(error) => return Err(error.into()),
    };
    print(&health, remedy.as_deref(), out)?;
    Ok(match health.condition {
        _ if !answered => Exit::NoAnswer,
        Condition::Whole | Condition::Moving => Exit::Done,
        Condition::Starting | Condition::Degraded => Exit::No,
        Condition::Unavailable => Exit::Unavailable,
    })
}

fn print(health: &Health, remedy: Option<&str>, out: &mut Output) -> anyhow::Result<()> {
    if out.json {
        let mut json = serde_json::to_value(health)?;
        if let Some(remedy) = remedy {
            json["remedy"] = remedy.into();
        }
        out.line(&json.to_string())?;
        return Ok(out.flush()?);
    }
    out.report(&format!("{}: {}", health.condition.label(), health.text))?;
    let steps = remedy.map(advice::indented);
    if let Some(steps) = steps.as_ref().filter(|_| out.is_terminal) {
        out.line(steps)?;
    }
    out.flush()?;
    // Scripts read the condition as the only line of the standard output.
    if let Some(steps) = steps.filter(|_| !out.is_terminal) {
        let _ = writeln!(io::stderr(), "{}", escape::lines(&steps));
    }
    Ok(())
}

/// Returns the cluster and its nodes as the node at `addr` sees them.
pub(crate) async fn ask(addr: &Addr) -> Result<(Status, Nodes), ClientError> {
    let mut client = Client::connect(addr).await?;
    let status = client.question(&cmd("CASK.STATUS")).await?;
    let nodes = client.question(&cmd("CASK.NODES")).await?;
    Ok((client.read(&status)?, client.read(&nodes)?))
}

/// Runs `caskctl wait`. Prints each new condition until the awaited one holds. With a time limit of the user
/// it also waits for what only an operator can do, such as the start of further nodes.
pub(crate) async fn wait(
    addr: &Addr,
    command: &WaitCommand,
    limit: Option<Duration>,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let mut advised = String::new();
    let show = |Present { holds, text, remedy, .. }: &Present| {
        let remedy = advice::for_this_cluster(remedy);
        let mut json = json!({ "holds": holds, "text": text });
        let mut text = text.clone();
        if !remedy.is_empty() {
            json["remedy"] = remedy.as_str().into();
            // The counts in the condition change more often than the remedy.
            if remedy != advised {
                text = format!("{text}\n{}", advice::indented(&remedy));
            }
        }
        advised = remedy;
        out.either(&text, &json)?;
        out.flush()
    };
    let mut has_seen_work = false;
    let ask = async || {
        let answers = answers(addr).await?;
        let present = answers.judge(command);
        // An operator who pauses the awaited work is there to resume it.
        has_seen_work |= present.left > 0 && !answers.is_paused();
        let is_patient = limit.is_some() || (has_seen_work && answers.is_paused());
        Ok(Present { is_stuck: present.is_stuck && !is_patient, ..present })
    };
    let last = waiting::until(Some(limit.unwrap_or(WAIT_MAX)), ask, show).await?;
    if last.is_stuck {
        note("this does not change by itself; --timeout waits regardless");
    }
    Ok(Exit::yes(last.holds))
}

/// Waits until no plan is running, also through a pause; shows the progress on standard error.
pub(crate) async fn wait_for_plan(addr: &Addr) -> anyhow::Result<()> {
    let ask = async || {
        let answers = answers(addr).await?;
        let present = answers.judge(&WaitCommand::Plan);
        Ok(Present { is_stuck: present.is_stuck && !answers.is_paused(), ..present })
    };
    waiting::with_progress(ask).await
}

/// Lets a wait continue at the other members, once the asked node has left.
pub(crate) fn outlive_node(addr: &Addr, status: &Status) {
    addr.learn(status.members.iter().filter_map(|member| member.client_addr.parse().ok()));
}

async fn answers(addr: &Addr) -> Result<Answers, ClientError> {
    let (status, nodes) = ask(addr).await?;
    if status.members.iter().any(|member| member.id == status.node_id && member.leaving) {
        outlive_node(addr, &status);
    }
    let mut answers = Answers { status, nodes, ..Answers::default() };
    if answers.needs_ring() {
        let mut client = Client::connect(addr).await?;
        let ring = client.question(&cmd("CASK.RING")).await?;
        answers.ring = client.read(&ring)?;
    }
    Ok(answers)
}

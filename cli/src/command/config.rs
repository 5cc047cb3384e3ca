//! `config`: the settings of running nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::bail;
use caskade_api::SettingValue;
use redis::cmd;
use serde_json::json;

use crate::args::ConfigCommand;
use crate::client::{Addr, Client, ClientError};
use crate::exit::Exit;
use crate::members::{self, Answer};
use crate::output::{Output, table};

/// Time for which a change of the cluster's settings may be on its way to a node.
const FOLLOW_MAX: Duration = Duration::from_secs(2);
/// Pause between two questions whether it has arrived.
const FOLLOW_PAUSE: Duration = Duration::from_millis(20);

type Settings = BTreeMap<String, SettingValue>;

/// Runs one command.
pub(crate) async fn run(addr: &Addr, command: &ConfigCommand, out: &mut Output) -> anyhow::Result<Exit> {
    match command {
        ConfigCommand::Get { pattern } => {
            let settings = ask(Client::connect(addr).await?, pattern.clone()).await?;
            print(&settings, out)?;
            Ok(Exit::yes(!settings.is_empty()))
        }
        ConfigCommand::Set { name, value, save: true, .. } => {
            change(addr, cmd("CASK.CONFIG").arg("SAVE").arg(name).arg(value)).await?;
            report_own(addr, std::slice::from_ref(name), out).await
        }
        ConfigCommand::Reset { names, saved: true } => {
            change(addr, cmd("CASK.CONFIG").arg("UNSAVE").arg(names)).await?;
            report_own(addr, names, out).await
        }
        ConfigCommand::Set { name, value, all: false, .. } => {
            let command = cmd("CONFIG").arg("SET").arg(name).arg(value).to_owned();
            let done: String = Client::connect(addr).await?.ask(&command).await?;
            out.either(&done, &json!({ "set": 1 }))?;
            Ok(Exit::Done)
        }
        ConfigCommand::Set { name, value, all: true, .. } => {
            change(addr, cmd("CASK.CONFIG").arg("SET").arg(name).arg(value)).await?;
            report(addr, std::slice::from_ref(name), out).await
        }
        ConfigCommand::Reset { names, saved: false } => {
            change(addr, cmd("CASK.CONFIG").arg("RESET").arg(names)).await?;
            report(addr, names, out).await
        }
        ConfigCommand::Diff { pattern } => diff(addr, pattern, out).await,
    }
}

/// Returns the settings of a node whose names match.
async fn ask(mut client: Client, pattern: String) -> Result<Settings, ClientError> {
    let json = client.question(cmd("CASK.CONFIG").arg("GET").arg(pattern)).await?;
    client.read(&json)
}

/// Asks all nodes that are up for the settings whose names match.
pub(super) async fn ask_all(addr: &Addr, pattern: &str) -> anyhow::Result<Vec<Answer<Settings>>> {
    let pattern = pattern.to_owned();
    let question = move |client: Client| ask(client, pattern.clone());
    Ok(members::ask(addr, members::up(addr).await?, question).await)
}

/// Sends a change of the shared or the saved settings.
async fn change(addr: &Addr, command: &redis::Cmd) -> anyhow::Result<()> {
    let done: String = Client::connect(addr).await?.ask(command).await?;
    debug_assert_eq!(done, "OK");
    Ok(())
}

/// Prints the values that one node uses after a change.
async fn report_own(addr: &Addr, names: &[String], out: &mut Output) -> anyhow::Result<Exit> {
    let mut settings = ask(Client::connect(addr).await?, "*".to_owned()).await?;
    settings.retain(|found, _| names.iter().any(|name| name.eq_ignore_ascii_case(found)));
    print(&settings, out)?;
    Ok(Exit::Done)
}

fn print(settings: &Settings, out: &mut Output) -> anyhow::Result<()> {
    if out.json {
        out.line(&json!(settings).to_string())?;
        return Ok(());
    }
    for (name, SettingValue { value, source }) in settings {
        out.line(&format!("{name} = {value}  # {source}"))?;
    }
    Ok(())
}

/// Waits until the nodes that are up have the committed state of the asked one, at most [`FOLLOW_MAX`].
async fn wait_for_others(addr: &Addr) -> anyhow::Result<()> {
    let epoch = members::status(&mut Client::connect(addr).await?).await?.epoch;
    let began = Instant::now();
    let follow = move |mut client: Client| async move {
        while members::status(&mut client).await?.epoch < epoch && began.elapsed() < FOLLOW_MAX {
            tokio::time::sleep(FOLLOW_PAUSE).await;
        }
        Ok(())
    };
    // The report that follows names the nodes that do not answer.
    members::ask(addr, members::up(addr).await?, follow).await;
    Ok(())
}

/// Prints the values that the nodes use after a change for the whole cluster.
async fn report(addr: &Addr, names: &[String], out: &mut Output) -> anyhow::Result<Exit> {
    wait_for_others(addr).await?;
    let mut all = serde_json::Map::new();
    for name in names {
        let mut nodes = serde_json::Map::new();
        for Answer { member, answer } in ask_all(addr, name).await? {
            let value = answer.map(|mut settings| settings.remove(&name.to_ascii_lowercase()));
            let text = match &value {
                Ok(Some(SettingValue { value, source })) => format!("{name} = {value}  # {source}"),
                Ok(None) => format!("{name} is unknown to this version"),
                Err(why) => format!("no answer ({why}): it takes the value when it is reachable"),
            };
            if !out.json {
                out.line(&format!("{}: {text}", member.client_addr))?;
            }
            nodes.insert(member.id, json!(value.unwrap_or_default()));
        }
        all.insert(name.clone(), nodes.into());
    }
    if out.json {
        out.line(&serde_json::Value::from(all).to_string())?;
    }
    out.flush()?;
    Ok(Exit::Done)
}

pub(super) fn failure<T>(answer: &Answer<T>) -> Option<String> {
    answer.answer.as_ref().err().map(|why| format!("{} ({why})", answer.member.client_addr))
}

/// Prints the settings that are not the same on all nodes.
async fn diff(addr: &Addr, pattern: &str, out: &mut Output) -> anyhow::Result<Exit> {
    let answers = ask_all(addr, pattern).await?;
    let failed: Vec<String> = answers.iter().filter_map(failure).collect();
    if !failed.is_empty() {
        bail!("cannot compare the settings, because nodes do not answer: {}", failed.join("; "));
    }
    let labels: Vec<String> = answers.iter().map(|answer| answer.member.label().to_owned()).collect();
    let nodes: Vec<(String, Settings)> =
        answers.into_iter().filter_map(|answer| Some((answer.member.id, answer.answer.ok()?))).collect();
    let different = different(&nodes);
    if out.json {
        let of_node = |name: &String| {
            nodes
                .iter()
                .map(|(id, settings)| (id.clone(), json!(settings.get(name))))
                .collect::<serde_json::Map<_, _>>()
        };
        let all: BTreeMap<&String, _> = different.iter().map(|name| (name, of_node(name))).collect();
        out.line(&json!(all).to_string())?;
    } else if different.is_empty() {
        out.line(&format!("the settings of {} nodes are equal", nodes.len()))?;
    } else {
        let header: Vec<&str> = std::iter::once("SETTING").chain(labels.iter().map(String::as_str)).collect();
        let row = |name: &String| {
            let value = |(_, settings): &(String, Settings)| {
                settings.get(name).map(|SettingValue { value, source }| format!("{value} ({source})"))
            };
            let values = nodes.iter().map(|node| value(node).unwrap_or_default());
            std::iter::once(name.clone()).chain(values).collect()
        };
        out.line(&table(&header, different.iter().map(row)))?;
    }
    Ok(Exit::Done)
}

/// Returns the names of the settings that differ between two nodes.
fn different(nodes: &[(String, Settings)]) -> BTreeSet<String> {
    let names = nodes.iter().flat_map(|(_, settings)| settings.keys());
    let differs = |name: &&String| {
        let mut values = nodes.iter().map(|(_, settings)| settings.get(*name).map(|setting| &setting.value));
        let first = values.next();
        values.any(|value| Some(value) != first)
    };
    names.filter(differs).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_differ_or_lack_on_a_node_are_found() {
        let settings = |pairs: &[(&str, &str)]| {
            let value = |value: &str| SettingValue { value: value.to_owned(), source: String::new() };
            pairs.iter().map(|(name, of)| ((*name).to_owned(), value(of))).collect::<Settings>()
        };
        let nodes = [
            ("a".to_owned(), settings(&[("same", "1"), ("other", "1"), ("new", "1")])),
            ("b".to_owned(), settings(&[("same", "1"), ("other", "2")])),
        ];
        assert_eq!(different(&nodes).into_iter().collect::<Vec<_>>(), ["new", "other"]);
        assert!(different(&nodes[..1]).is_empty());
    }
}

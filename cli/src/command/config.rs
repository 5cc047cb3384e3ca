//! `config`: the settings of running nodes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use caskade_api::SettingValue;
use caskade_client::units::short;
use redis::cmd;
use serde_json::json;

use crate::args::ConfigCommand;
use crate::client::{Addr, Client, ClientError};
use crate::exit::Exit;
use crate::members::{self, Answer};
use crate::output::{Output, table};

type Settings = BTreeMap<String, SettingValue>;

/// Runs one command.
pub(crate) async fn run(addr: &Addr, command: &ConfigCommand, out: &mut Output) -> anyhow::Result<Exit> {
    match command {
        ConfigCommand::Get { pattern } => {
            let settings = ask(Client::connect(addr).await?, pattern.clone()).await?;
            if out.json {
                out.line(&json!(settings).to_string())?;
            } else {
                let line = |(name, SettingValue { value, source }): (&String, &SettingValue)| {
                    out.line(&format!("{name} = {value}  # {source}"))
                };
                settings.iter().try_for_each(line)?;
            }
            Ok(Exit::yes(!settings.is_empty()))
        }
        ConfigCommand::Set { name, value, all: false } => {
            let command = cmd("CONFIG").arg("SET").arg(name).arg(value).to_owned();
            let done: String = Client::connect(addr).await?.ask(&command).await?;
            out.either(&done, &json!({ "set": 1 }))?;
            Ok(Exit::Done)
        }
        ConfigCommand::Set { name, value, all: true } => {
            share(addr, cmd("CASK.CONFIG").arg("SET").arg(name).arg(value)).await?;
            report(addr, std::slice::from_ref(name), out).await
        }
        ConfigCommand::Reset { names } => {
            share(addr, cmd("CASK.CONFIG").arg("RESET").arg(names)).await?;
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
async fn ask_all(addr: &Addr, pattern: &str) -> anyhow::Result<Vec<Answer<Settings>>> {
    let pattern = pattern.to_owned();
    let question = move |client: Client| ask(client, pattern.clone());
    Ok(members::ask(addr, members::up(addr).await?, question).await)
}

/// Changes the settings that all nodes share.
async fn share(addr: &Addr, command: &redis::Cmd) -> anyhow::Result<()> {
    let done: String = Client::connect(addr).await?.ask(command).await?;
    debug_assert_eq!(done, "OK");
    Ok(())
}

/// Prints the values that the nodes use after a change for the whole cluster.
async fn report(addr: &Addr, names: &[String], out: &mut Output) -> anyhow::Result<Exit> {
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

fn failure<T>(answer: &Answer<T>) -> Option<String> {
    answer.answer.as_ref().err().map(|why| format!("{} ({why})", answer.member.client_addr))
}

/// Prints the settings that are not the same on all nodes.
async fn diff(addr: &Addr, pattern: &str, out: &mut Output) -> anyhow::Result<Exit> {
    let answers = ask_all(addr, pattern).await?;
    let failed: Vec<String> = answers.iter().filter_map(failure).collect();
    if !failed.is_empty() {
        bail!("cannot compare the settings, because nodes do not answer: {}", failed.join("; "));
    }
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
        let header: Vec<&str> =
            std::iter::once("SETTING").chain(nodes.iter().map(|(id, _)| short(id))).collect();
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

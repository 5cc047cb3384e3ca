//! Collects what an expert asks for after an incident, from all nodes, in one file.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;
use caskade_client::collected::{Collected, CollectedNode};
use caskade_client::private;
use redis::Cmd;
use serde_json::{Value, json};

use crate::client::{Addr, Client, ClientError};
use crate::clock::now_ms;
use crate::command::redact::{redact, remove_passwords_and_keys};
use crate::exit::Exit;
use crate::members::{self, Answer};
use crate::output::{Output, json_of};

/// The commands whose answers are collected. None of them returns a value; the hashes of passwords are
/// left out.
const QUESTIONS: [&str; 16] = [
    "CASK.STATUS",
    "CASK.NODES",
    "CASK.RING",
    "CASK.PARTITIONS",
    "CASK.FILES",
    "CASK.TASKS",
    "CASK.DIGESTS",
    "CASK.EVENTS 10000",
    "CASK.PLAN STATUS",
    "INFO everything",
    "CONFIG GET *",
    "SLOWLOG GET 128",
    "LATENCY HISTOGRAM",
    "CLIENT LIST",
    "CASK.LOGS 1000",
    USERS,
];
const USERS: &str = "ACL LIST";

/// Asks all nodes that are up, and writes their answers into a new file.
pub(crate) async fn collect(
    addr: &Addr,
    path: &Path,
    redacts: bool,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    // Before the file exists: a failure must leave no empty file in the way of the next attempt.
    let up = members::up(addr).await?;
    let mut file = private::create_new(path).with_context(|| format!("cannot create {}", path.display()))?;
    let answers = members::ask(addr, up, ask).await;
    let node = |Answer { member, answer }: Answer<BTreeMap<String, Value>>| {
        let (answers, error) = match answer {
            Ok(answers) => (answers, None),
            Err(error) => (BTreeMap::new(), Some(error)),
        };
        CollectedNode { id: member.id, address: member.client_addr, answers, error }
    };
    let mut collected = Collected {
        caskctl: env!("CARGO_PKG_VERSION").to_owned(),
        time_ms: now_ms(),
        nodes: answers.into_iter().map(node).collect(),
    };
    remove_passwords_and_keys(&mut collected);
    if redacts {
        redact(&mut collected);
    }
    let text = serde_json::to_vec(&collected)?;
    file.write_all(&text).with_context(|| format!("cannot write {}", path.display()))?;
    let nodes = collected.nodes.len();
    let failed = collected.nodes.iter().filter(|node| node.error.is_some()).count();
    let line = format!("{}: {nodes} nodes, {failed} did not answer", path.display());
    out.either(&line, &json!({ "file": path, "nodes": nodes, "failed": failed, "bytes": text.len() }))?;
    out.flush()?;
    Ok(Exit::yes(failed == 0))
}

/// Returns the answers of one node. An error of the node is an answer, too: the user may lack a permission.
async fn ask(mut client: Client) -> Result<BTreeMap<String, Value>, ClientError> {
    let mut answers = BTreeMap::new();
    for question in QUESTIONS {
        let mut command = Cmd::new();
        for word in question.split(' ') {
            command.arg(word);
        }
        let answer = match client.ask::<redis::Value>(&command).await {
            Ok(answer) => readable(json_of(&answer)),
            Err(error @ ClientError::Refused { .. }) => json!({ "error": error.cause() }),
            Err(error) => return Err(error),
        };
        let answer = if question == USERS { without_hashes(&answer) } else { answer };
        answers.insert(question.to_owned(), answer);
    }
    Ok(answers)
}

/// Returns the lines of ACL LIST without the hashes of passwords.
fn without_hashes(users: &Value) -> Value {
    let line = |user: &Value| {
        let words = user.as_str().unwrap_or_default().split(' ');
        Value::from(words.filter(|word| !word.starts_with(['#', '$'])).collect::<Vec<_>>().join(" "))
    };
    users.as_array().map_or_else(|| users.clone(), |users| users.iter().map(line).collect())
}

/// Returns an answer that is JSON in a text as that JSON.
fn readable(answer: Value) -> Value {
    let parsed = answer.as_str().and_then(|text| serde_json::from_slice(text.as_bytes()).ok());
    parsed.unwrap_or(answer)
}

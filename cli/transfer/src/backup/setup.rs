//! The setup of a cluster in the description of a backup, and its restore: users, libraries of functions,
//! shared settings and the limits of databases.
//!
//! A restore removes nothing that the backup lacks. Like a key, an item that the cluster has with another
//! content stays, unless it is to be replaced.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use caskade_api::capacity::DatabaseLimit;
use caskade_api::sorting::IndexSort;
use caskade_api::{SettingValue, Status};
use caskade_client::slots;
use redis::{Cmd, cmd};
use serde_json::{Map, Value, json};

use crate::client::{Addr, Client, ClientError};
use crate::members;
use crate::output::json_of;

const USERS: &[&str] = &["ACL", "LIST"];
const FUNCTIONS: &[&str] = &["FUNCTION", "LIST", "WITHCODE"];
/// The parts of a setup that one node answers, and their commands.
const ANSWERED: [(&str, &[&str]); 4] = [
    ("settings", &["CONFIG", "GET", "*"]),
    ("users", USERS),
    ("functions", FUNCTIONS),
    ("ring", &["CLUSTER", "NODES"]),
];
/// The part with the settings that all nodes share.
pub(super) const SHARED: &str = "shared_settings";
/// The part with the limits of databases. A backup of a cluster without any lacks it.
pub(super) const LIMITS: &str = "limits";
/// The settings that nodes of release 8164da6 can share. Its backups have their values, not their sources.
const SHAREABLE_IN_8164DA6: [&str; 8] = [
    "history_bytes",
    "history_keep_s",
    "latency-monitor-threshold",
    "maxclients",
    "notify-keyspace-events",
    "timeout",
    "slowlog-log-slower-than",
    "slowlog-max-len",
];
/// The default user of a new cluster, which counts as absent.
const NEW_DEFAULT_USER: &[u8] = b"user default on nopass ~* &* +@all";

/// Contents by name: the line of a user, the code of a library, or the value of a setting.
pub(super) type Items = BTreeMap<Vec<u8>, Vec<u8>>;
/// Name and content of each item, in a form that JSON can hold.
pub(crate) type Saved = Vec<(Vec<u8>, Vec<u8>)>;
type Settings = BTreeMap<String, SettingValue>;

/// Returns the setup of a cluster. A part that the node refuses to this user has the error in its place.
pub(super) async fn read(client: &mut Client, status: &Status) -> Result<Map<String, Value>, ClientError> {
    let or_refusal = |answer: Result<Value, ClientError>| match answer {
        Err(error @ ClientError::Refused { .. }) => Ok(json!({ "error": error.to_string() })),
        answer => answer,
    };
    let mut setup = Map::new();
    for (name, words) in ANSWERED {
        let answer = match ask(client, words).await {
            Err(ClientError::Refused { answer, .. }) if slots::is_standalone(&answer) => {
                ask(client, &[slots::OF_STANDALONE, "NODES"]).await
            }
            answer => answer,
        };
        setup.insert(name.to_owned(), or_refusal(answer)?);
    }
    setup.insert(SHARED.to_owned(), or_refusal(read_shared(client, status).await)?);
    if !status.limits.is_empty() {
        setup.insert(LIMITS.to_owned(), status.limits.iter().map(limit_item).collect());
    }
    Ok(setup)
}

/// Returns the number of a database, and the words that set its limit.
fn limit_item(limit: &DatabaseLimit) -> (String, String) {
    (limit.database.to_string(), format!("{} {}", limit.limit_bytes, limit.policy))
}

/// Returns a warning for each part of a setup that no restore can bring back, because the node refused it.
pub(super) fn omissions(setup: &Map<String, Value>) -> impl Iterator<Item = String> {
    let parts = [("users", "+acl|list"), ("functions", "+function|list"), (SHARED, "+cask.config")];
    parts.into_iter().filter_map(|(name, rule)| {
        let is_denied = setup.get(name)?["error"].as_str()?.contains("NOPERM");
        let name = name.replace('_', " ");
        is_denied.then(|| format!("this backup has all keys, but not the {name}; allow the user {rule}"))
    })
}

/// Returns the shared settings. Asks all nodes, because a setting of its own hides the shared one on a node.
async fn read_shared(client: &Client, status: &Status) -> Result<Value, ClientError> {
    let own = settings(client.clone()).await?;
    let others = status.members.iter().filter(|member| member.state == "up" && member.id != status.node_id);
    let others = members::ask(client.addr(), others.cloned().collect(), settings).await;
    let all = others.into_iter().filter_map(|other| other.answer.ok()).chain([own]).flatten();
    let shared = all.filter(|(_, setting)| setting.source == "cluster");
    Ok(shared.map(|(name, setting)| (name, setting.value)).collect())
}

async fn settings(mut client: Client) -> Result<Settings, ClientError> {
    let json = client.question(cmd("CASK.CONFIG").arg("GET")).await?;
    client.read(&json)
}

async fn ask(client: &mut Client, words: &[&str]) -> Result<Value, ClientError> {
    Ok(json_of(&client.ask(Cmd::new().arg(words)).await?))
}

/// A part of the setup that a restore can bring back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Settings,
    Limits,
    Functions,
    Users,
}

impl Part {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Settings => "settings",
            Self::Limits => LIMITS,
            Self::Functions => "functions",
            Self::Users => "users",
        }
    }

    /// Returns the items that a node or a Redis server has, except the defaults of a new cluster.
    pub(crate) async fn save(self, client: &mut Client) -> Result<Saved, ClientError> {
        let items = self.present(client).await?.into_iter().filter(|(_, (_, is_default))| !is_default);
        Ok(items.map(|(name, (content, _))| (name, content)).collect())
    }

    /// Writes items into a cluster or a Redis server. Returns the names of those that have another content
    /// there afterwards.
    pub(crate) async fn load(self, addr: &Addr, items: &Saved, replace: bool) -> anyhow::Result<Vec<String>> {
        if items.is_empty() {
            return Ok(Vec::new());
        }
        let outcome = restore(addr, self, &items.iter().cloned().collect(), (replace, false)).await;
        Ok(outcome.with_context(|| format!("cannot copy the {}", self.name()))?.different)
    }

    /// Returns the items of this part in the setup of a backup.
    pub(super) fn of(self, setup: &Map<String, Value>) -> anyhow::Result<Items> {
        let shared = setup.get(SHARED).filter(|_| self == Self::Settings);
        let part = shared.or_else(|| setup.get(self.name())).context("its description has no such part")?;
        if let Some(error) = part["error"].as_str() {
            bail!("the node refused them to the user who made it ({error})");
        }
        self.items(part).context("its description has them in an unknown form")
    }

    /// Returns the items like [`Part::of`], without those that every new cluster has.
    pub(super) fn defined_in(self, setup: &Map<String, Value>) -> anyhow::Result<Items> {
        let mut items = self.of(setup)?;
        items.retain(|_, content| !self.is_same(content, NEW_DEFAULT_USER));
        Ok(items)
    }

    /// Returns the names of the items that a cluster lacks, or has with another content.
    pub(super) async fn compare(
        self,
        client: &mut Client,
        items: &Items,
    ) -> Result<Vec<String>, ClientError> {
        let present = self.present(client).await?;
        let is_equal =
            |name, content| present.get(name).is_some_and(|(there, _)| self.is_same(there, content));
        let different = items.iter().filter(|&(name, content)| !is_equal(name, content));
        Ok(different.map(|(name, _)| name.escape_ascii().to_string()).collect())
    }

    /// Returns the items in an answer that [`json_of`] has converted.
    fn items(self, answer: &Value) -> Option<Items> {
        let user = |line: &Value| {
            let line = bytes(line)?;
            let name = line.split(|byte| *byte == b' ').nth(1)?.to_vec();
            Some((name, line))
        };
        let library = |library: &Value| {
            let fields = fields(library)?;
            Some((bytes(fields.get("library_name")?)?, bytes(fields.get("library_code")?)?))
        };
        match self {
            Self::Users => answer.as_array()?.iter().map(user).collect(),
            Self::Functions => answer.as_array()?.iter().map(library).collect(),
            Self::Settings | Self::Limits => {
                let is_shared = |name: &str| answer.is_object() || SHAREABLE_IN_8164DA6.contains(&name);
                let shared = fields(answer)?.into_iter().filter(|(name, _)| is_shared(name));
                shared.map(|(name, value)| Some((name.into(), bytes(value)?))).collect()
            }
        }
    }

    /// Returns the items that the cluster has, and whether each is only the default of a new cluster.
    async fn present(self, client: &mut Client) -> Result<BTreeMap<Vec<u8>, (Vec<u8>, bool)>, ClientError> {
        let words = match self {
            Self::Functions => FUNCTIONS,
            Self::Users => USERS,
            Self::Limits => {
                let limits = client.limits().await?.unwrap_or_default();
                let item = |(name, words): (String, String)| (name.into(), (words.into(), false));
                return Ok(limits.iter().map(limit_item).map(item).collect());
            }
            Self::Settings => {
                let item = |(name, it): (String, SettingValue)| {
                    (name.into(), (it.value.into(), it.source == "default"))
                };
                return Ok(settings(client.clone()).await?.into_iter().map(item).collect());
            }
        };
        let items = self.items(&ask(client, words).await?);
        let items = items.ok_or_else(|| client.unreadable(&"it has another form than this build knows"))?;
        let item = |(name, content): (Vec<u8>, Vec<u8>)| {
            let is_default = content == NEW_DEFAULT_USER;
            (name, (content, is_default))
        };
        Ok(items.into_iter().map(item).collect())
    }

    /// Returns the command that creates or replaces an item.
    fn command(self, name: &[u8], content: &[u8]) -> Cmd {
        let mut command = Cmd::new();
        match self {
            Self::Settings => command.arg("CASK.CONFIG").arg("SET").arg(name).arg(content),
            Self::Limits => {
                let words: Vec<&[u8]> = content.split(|byte| *byte == b' ').collect();
                command.arg("CASK.DATABASES").arg("LIMIT").arg(name).arg(words)
            }
            Self::Functions => command.arg("FUNCTION").arg("LOAD").arg("REPLACE").arg(content),
            Self::Users => {
                // The node joins the words of a selector again.
                let rules: Vec<&[u8]> = content.split(|byte| *byte == b' ').skip(2).collect();
                command.arg("ACL").arg("SETUSER").arg(name).arg("reset").arg(rules)
            }
        };
        command
    }

    /// Returns whether two contents of an item mean the same.
    fn is_same(self, one: &[u8], other: &[u8]) -> bool {
        // `reset` adds this flag, which has no effect.
        let words =
            |line| <[u8]>::split(line, |byte| *byte == b' ').filter(|word| *word != b"sanitize-payload");
        one == other || self == Self::Users && words(one).eq(words(other))
    }
}

/// Returns the fields of an object, or of a list in which names and values alternate.
fn fields(answer: &Value) -> Option<BTreeMap<&str, &Value>> {
    match answer {
        Value::Object(fields) => Some(fields.iter().map(|(name, value)| (name.as_str(), value)).collect()),
        _ => answer.as_array()?.chunks(2).map(|pair| Some((pair.first()?.as_str()?, pair.get(1)?))).collect(),
    }
}

/// Returns the bytes of a text, or of `{"hex": ...}`.
fn bytes(value: &Value) -> Option<Vec<u8>> {
    let Some(hex) = value["hex"].as_str() else { return Some(value.as_str()?.into()) };
    hex::decode(hex).ok()
}

/// Result for one part.
#[derive(Default)]
pub(super) struct Outcome {
    /// Items that were written, or that a restore would write.
    pub(super) written: usize,
    /// Names of the items that the cluster has with another content at the end.
    pub(super) different: Vec<String>,
}

/// Writes the items of one part on one connection, and compares them.
pub(super) async fn restore(
    addr: &Addr,
    part: Part,
    items: &Items,
    (replace, dry_run): (bool, bool),
) -> anyhow::Result<Outcome> {
    let mut client = Client::connect(addr).await?;
    let mut present = part.present(&mut client).await?;
    let is_equal = |present: &BTreeMap<_, (Vec<u8>, bool)>, name: &Vec<u8>, content: &[u8]| {
        present.get(name).is_some_and(|(there, _)| part.is_same(there, content))
    };
    let is_due = |(name, content): &(&Vec<u8>, &Vec<u8>)| {
        !is_equal(&present, name, content)
            && (replace || present.get(*name).is_none_or(|(_, is_default)| *is_default))
    };
    let mut due: Vec<_> = items.iter().filter(is_due).collect();
    // After its own change, the user of this connection may have no right to continue.
    let own: Option<Vec<u8>> = match part {
        Part::Users => Some(client.ask(cmd("ACL").arg("WHOAMI")).await?),
        _ => None,
    };
    due.index_sort_by_key(|(name, _)| Some(*name) == own.as_ref());
    for (at, (name, content)) in due.iter().enumerate() {
        let is_own = Some(*name) == own.as_ref();
        if !dry_run {
            if is_own {
                present = part.present(&mut client).await?;
            }
            let written = client.ask::<redis::Value>(&part.command(name, content)).await;
            written.with_context(|| format!("cannot write {}", name.escape_ascii()))?;
        }
        present.insert((*name).clone(), ((*content).clone(), false));
        if !dry_run && at + 1 == due.len() {
            match part.present(&mut client).await {
                // The node has accepted the rules that lock this user out, and all others were read before.
                Err(_) if is_own => {}
                read => present = read?,
            }
        }
    }
    let different = items.iter().filter(|(name, content)| !is_equal(&present, name, content));
    Ok(Outcome {
        written: due.len(),
        different: different.map(|(name, _)| name.escape_ascii().to_string()).collect(),
    })
}

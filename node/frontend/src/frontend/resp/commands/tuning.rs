//! The parameters that change while the node runs: the source of each value, and the values that all nodes
//! share.
//!
//! The first source that names a parameter decides: CONFIG SET on this node, which holds until the node
//! stops; flag, variable and file of the node; the settings of the cluster (`CASK.CONFIG SET`), which are a
//! part of the committed state; the default. If another source gets a new value, that one replaces the value
//! of CONFIG SET.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::{pending, ready};
use std::sync::Arc;

use bytes::Bytes;
use caskade_api::SettingValue;

use super::config::{TUNABLES, Tunable, all, failed, read_changes};
use super::context::{Context, Handled, later};
use crate::config::{Source, pairs};
use crate::documents::{Document, DocumentName};
use crate::frontend::context::Configured;
use crate::frontend::resp::parser::Args;
use crate::frontend::resp::reply::Refusal;
use crate::frontend::resp::state::ServerState;
use crate::frontend::resp::tuned::Tuned;
use crate::glob;
use crate::machine::OpenFiles;

/// Source of a value that CONFIG SET gave.
const BY_CLIENT: &str = "CONFIG SET, until this node stops";
/// Source of a value that all nodes share.
const BY_CLUSTER: &str = "cluster";
const USAGE: &str = "ERR CASK.CONFIG takes GET [pattern ...], SET name value [name value ...], or RESET name \
                     [name ...]";

/// Values by the names of their parameters.
type Values = BTreeMap<String, i64>;

impl Tuned {
    /// Notes a value of CONFIG SET.
    pub(super) fn note(&mut self, parameter: &'static str, value: i64) {
        self.by_client.insert(parameter, value);
    }

    /// Returns the present value of a parameter, and its source.
    fn value(&self, tunable: &Tunable) -> (i64, String) {
        match self.by_client.get(tunable.name) {
            Some(value) => (*value, BY_CLIENT.to_owned()),
            None => self.configured_value(tunable, &self.configured),
        }
    }

    /// Returns the value that the node's settings or the cluster give a parameter, and its source.
    fn configured_value(&self, tunable: &Tunable, configured: &Configured) -> (i64, String) {
        let own = tunable.setting.and_then(|key| {
            let (_, value) = pairs(&configured.node).into_iter().find(|(name, _)| name == key)?;
            Some((tunable.form.read(value.as_bytes()).ok()?, configured.node.source(key)?))
        });
        let shared = shared_values(&configured.cluster).get(tunable.name).copied();
        let shared = shared.filter(|value| tunable.form.allows(*value));
        match (own, shared) {
            (Some((value, source)), _) if *source != Source::Default => (value, source.to_string()),
            (_, Some(value)) => (value, BY_CLUSTER.to_owned()),
            (Some((value, source)), None) => (value, source.to_string()),
            (None, None) => {
                let value = self.defaults.get(tunable.name).copied().unwrap_or_default();
                (value, Source::Default.to_string())
            }
        }
    }

    /// Takes a new configuration. A parameter that it gives another value loses that of CONFIG SET.
    fn configure(&mut self, new: Configured) {
        if new.cluster.since < self.configured.cluster.since {
            return;
        }
        let changed = |tunable: &&Tunable| {
            self.configured_value(tunable, &self.configured) != self.configured_value(tunable, &new)
        };
        let changed: Vec<&Tunable> = TUNABLES.iter().filter(changed).collect();
        for tunable in changed {
            self.by_client.remove(tunable.name);
        }
        self.configured = new;
    }
}

/// Returns the values that the nodes of the cluster share.
fn shared_values(document: &Document) -> Values {
    if document.text.is_empty() {
        return Values::new();
    }
    serde_json::from_slice(&document.text).unwrap_or_else(|error| {
        tracing::error!(%error, "cannot read the settings of the cluster, which a newer version may have \
            written; this node continues without them: upgrade it");
        Values::new()
    })
}

/// Applies the settings of the node and of the cluster, now and after each change.
pub(in crate::frontend::resp) async fn follow(server: &ServerState) -> Infallible {
    let start = TUNABLES.iter().map(|tunable| (tunable.name, (tunable.get)(server)));
    server.tuned.lock().defaults = start.collect();
    let mut configured = server.front_end.configured.clone();
    loop {
        let present = configured.borrow_and_update().clone();
        apply(server, present);
        if configured.changed().await.is_err() {
            return pending().await;
        }
    }
}

fn apply(server: &ServerState, configured: Configured) {
    let mut tuned = server.tuned.lock();
    tuned.configure(configured);
    for tunable in TUNABLES {
        let (mut value, source) = tuned.value(tunable);
        if tunable.name == "maxclients" && source == BY_CLUSTER {
            value = possible_clients(server, value);
        }
        if (tunable.get)(server) != value {
            (tunable.set)(server, value);
            let value = tunable.form.show(value);
            tracing::info!(parameter = tunable.name, value, source, "a setting has changed");
        }
    }
}

/// Returns the number of clients, or fewer if this machine allows too few open files.
fn possible_clients(server: &ServerState, clients: i64) -> i64 {
    let possible = OpenFiles::ask(clients.unsigned_abs(), server.front_end.limits.data_files).clients;
    clients.min(i64::try_from(possible).unwrap_or(i64::MAX))
}

/// `CASK.CONFIG GET [pattern ...] | SET name value [name value ...] | RESET name [name ...]`
pub(super) fn config(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let what = args.get(1).to_ascii_lowercase();
    match (&what[..], args.len()) {
        (b"get", _) => get(context, args),
        (b"set", 4..) if args.len().is_multiple_of(2) => {
            let changes = read_changes(context.server, args)?;
            share(context, move |values| {
                values.extend(changes.iter().map(|(tunable, value)| (tunable.name.to_owned(), *value)));
            })
        }
        (b"reset", 3..) => {
            let name = |name: &[u8]| String::from_utf8_lossy(name).to_ascii_lowercase();
            let names: Vec<String> = args.from(2).map(name).collect();
            let unknown = names.iter().find(|name| Tunable::named(name).is_none());
            if let Some(name) = unknown {
                return Err(failed(name, "a running node cannot change it"));
            }
            share(context, move |values| {
                for tunable in names.iter().filter_map(|name| Tunable::named(name)) {
                    values.remove(tunable.name);
                }
            })
        }
        _ => Err(USAGE.into()),
    }
}

/// Returns settings and parameters with the source of each value, as JSON.
fn get(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let server = context.server;
    let asked = |name: &str| {
        args.len() == 2 || args.from(2).any(|pattern| glob::matches(pattern, name.as_bytes(), true))
    };
    let tuned = server.tuned.lock();
    let source = |name: &str| match Tunable::named(name) {
        Some(tunable) => tuned.value(tunable).1,
        None => tuned.configured.node.source(name).map_or_else(|| "fixed".to_owned(), ToString::to_string),
    };
    let with_source = |(name, value): (String, String)| {
        let source = source(&name);
        (name, SettingValue { value, source })
    };
    let settings = all(server).into_iter().filter(|(name, _)| asked(name)).map(with_source);
    let settings: BTreeMap<String, SettingValue> = settings.collect();
    let json = serde_json::to_string(&settings).map_err(|error| format!("ERR {error}"))?;
    context.to.bulk(json.as_bytes());
    Ok(super::context::Reply::Written)
}

/// Changes the values that all nodes share, and applies them on this node.
fn share(context: &mut Context<'_>, change: impl Fn(&mut Values) + Send + Sync + 'static) -> Handled {
    let server = Arc::clone(context.server);
    let edit = move |present: Document| {
        let mut values = shared_values(&present);
        change(&mut values);
        let text = serde_json::to_vec(&values).map_err(|error| Refusal::from(format!("ERR {error}")));
        ready(text.map(|text| (Bytes::from(text), ())))
    };
    let changed = async move {
        server.change_document(DocumentName::Settings, edit).await?;
        // The next command of this client finds the change, too.
        let cluster = server.keyspace.document(DocumentName::Settings);
        let node = Arc::clone(&server.front_end.configured.borrow().node);
        apply(&server, Configured { node, cluster });
        Ok(())
    };
    later(context, changed, |(), to| to.ok())
}

/// `CONFIG REWRITE`: keeps the values of CONFIG SET on this node, by sharing them with all nodes. The
/// settings file belongs to the operator, and is often under version control.
pub(super) fn rewrite(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let kept = {
        let tuned = context.server.tuned.lock();
        for tunable in TUNABLES.iter().filter(|tunable| tuned.by_client.contains_key(tunable.name)) {
            let source = tunable.setting.and_then(|key| tuned.configured.node.source(key));
            if let Some(source) = source.filter(|source| **source != Source::Default) {
                let name = tunable.name;
                return Err(format!(
                    "ERR CONFIG REWRITE cannot keep {name}, because {source} sets it on this node, and a \
                     node does not write its settings file; nothing was changed. Edit it there"
                )
                .into());
            }
        }
        tuned.by_client.clone()
    };
    share(context, move |values| values.extend(kept.iter().map(|(name, value)| ((*name).to_owned(), *value))))
}

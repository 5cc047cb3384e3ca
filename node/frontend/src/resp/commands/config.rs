//! `CONFIG`: the node's settings, the changes that are possible while it runs, and the Redis parameters that
//! tools read.

use std::collections::HashSet;
use std::sync::Arc;

use caskade_api::glob;
use caskade_base::documents::MIN_REPLICAS;
use caskade_base::machine::OpenFiles;
use caskade_commands::arguments::is;
use caskade_config::{Setting, check_change};
use caskade_engine::options::SyncPolicy;

use super::acl::set_default_password;
use super::context::{Context, Handled, Reply, later};
use super::errors::syntax_error;
use super::other_nodes::{self, EVENTS};
use super::parameter::{AUTO, Parameter, Target};
use super::sources::{refresh, share};
use crate::databases::capacity::limit_of;
use crate::resp::parser::{Args, OwnedArgs};
use crate::resp::reply::Refusal;
use crate::resp::state::ServerState;

/// Parameters, each with a new value.
pub(super) type NewValues = Vec<(Parameter, String)>;

/// The parameter of CONFIG SET that changes the default user instead of a setting.
pub(super) const PASSWORD: &str = "requirepass";

/// Redis parameters with fixed values, which state the behaviour of Caskade.
const FIXED: [(&str, &str); 4] =
    [("appendonly", "yes"), ("cluster-require-full-coverage", "no"), ("io-threads", "1"), ("save", "")];

/// Returns the parameters that CONFIG SET cannot change, with their values for the clients of a database.
fn fixed(server: &ServerState, database: u16) -> Vec<(String, String)> {
    let limit = limit_of(&server.plane, database);
    let bytes = limit.limit_bytes.to_string();
    let varying = [
        ("appendfsync", appendfsync(server.front_end.configured.borrow().node.sync)),
        ("maxmemory", bytes.as_str()),
        ("maxmemory-policy", limit.policy.name()),
        ("cluster-enabled", if server.is_standalone() { "no" } else { "yes" }),
    ];
    FIXED.into_iter().chain(varying).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Returns the strongest value of Redis's `appendfsync` whose promise a node with this policy keeps.
fn appendfsync(sync: SyncPolicy) -> &'static str {
    match sync {
        SyncPolicy::Always => "always",
        SyncPolicy::Interval(..=1000) => "everysec",
        SyncPolicy::Interval(_) | SyncPolicy::Never => "no",
    }
}

/// Returns host and port at which the node listens for Redis clients.
pub(super) fn listens_on(settings: &[(String, String)]) -> Option<(&str, &str)> {
    settings.iter().find(|(name, _)| name == "listen")?.1.rsplit_once(':')
}

/// Returns every parameter and setting with the value in effect for the clients of a database.
pub(super) fn all(server: &ServerState, database: u16) -> Vec<(String, String)> {
    let mut all = fixed(server, database);
    let tuned = server.tuned.lock();
    let present =
        |parameter: Parameter| parameter.value_in(&tuned.in_effect, &server.slowlog, &server.thresholds);
    // The thresholds follow, with all their names.
    let of_redis =
        Parameter::all().filter(|it| it.key() != Some(it.name) && !matches!(it.target, Target::Threshold(_)));
    all.extend(of_redis.map(|parameter| (parameter.name.to_owned(), present(parameter))));
    drop(tuned);
    all.extend(server.thresholds.all());
    all.push(("proto-max-bulk-len".to_owned(), server.front_end.limits.value_bytes_max.to_string()));
    let settings = server.node.settings();
    if let Some((host, port)) = listens_on(&settings) {
        all.extend([("bind".to_owned(), host.to_owned()), ("port".to_owned(), port.to_owned())]);
    }
    all.extend(settings);
    all
}

pub(super) fn get(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let mut settings = all(context.server, context.client.database.number());
    settings.retain(|(name, _)| args.from(2).any(|pattern| glob::matches(pattern, name.as_bytes(), true)));
    // Programs for Redis expect a number under this name.
    if let Some((_, value)) = settings.iter_mut().find(|(name, value)| name == MIN_REPLICAS && value == AUTO)
    {
        *value = context.server.node.status().min_replicas_auto.to_string();
    }
    context.to.map(settings.len());
    for (name, value) in settings {
        context.to.name(&name);
        context.to.name(&value);
    }
    Ok(Reply::Written)
}

/// `CONFIG SET`: sets all pairs, or none if one is wrong. The values hold until the node stops, but a
/// password is a change of the users.
pub(super) fn set(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if !args.len().is_multiple_of(2) {
        return Err(syntax_error());
    }
    let pairs = (0..args.len()).step_by(2).map(|index| [args.get(index), args.get(index + 1)]);
    let (passwords, pairs): (Vec<_>, Vec<_>) = pairs.partition(|[name, _]| is(name, PASSWORD));
    let password = match passwords[..] {
        [] => None,
        [[_, password]] => Some(password.to_vec()),
        _ => return Err(failed(PASSWORD, "duplicate parameter")),
    };
    let changing = pairs.into_iter().filter(|[name, value]| !is_fixed_at(context, name, value));
    let changing = Vec::from_iter(changing.flatten());
    let changes = read_changes(context.server, OwnedArgs::of(changing.into_iter()).as_args())?;
    // On one node it would protect only the keys that this node is primary of.
    let (shared, changes): (NewValues, NewValues) =
        changes.into_iter().partition(|(it, _)| it.name == MIN_REPLICAS);
    let changes = Vec::from_iter(changes.into_iter().map(|(parameter, value)| (parameter.name, value)));
    let events = changes.iter().find(|(name, _)| *name == EVENTS).map(|(_, events)| events.clone());
    refresh(context.server, |tuned| tuned.by_client.extend(changes));
    if events.is_none() && shared.is_empty() && password.is_none() {
        return context.ok();
    }
    let server = Arc::clone(context.server);
    let spread = async move {
        if let Some(password) = password {
            set_default_password(&server, &password).await?;
        }
        if !shared.is_empty() {
            share(&server, shared.into_iter().map(|(it, value)| (it, Some(value))).collect()).await?;
        }
        // Each node notifies of the keys that it is primary of.
        match events {
            Some(events) => other_nodes::set_events(&server, events).await,
            None => Ok(()),
        }
    };
    later(context, spread, |(), to| to.ok())
}

/// Returns whether such a parameter has this value already, so that setting it changes nothing.
fn is_fixed_at(context: &Context<'_>, name: &[u8], value: &[u8]) -> bool {
    let fixed = fixed(context.server, context.client.database.number());
    fixed.iter().any(|fixed| is(name, &fixed.0) && is(value, &fixed.1))
}

/// Reads the pairs of name and value after a subcommand.
///
/// # Errors
/// One of them is wrong.
pub(super) fn read_changes(server: &ServerState, args: Args<'_>) -> Result<NewValues, Refusal> {
    if !args.len().is_multiple_of(2) {
        return Err(syntax_error());
    }
    let (mut seen, mut changes) = (HashSet::new(), Vec::new());
    let before = server.tuned.lock().in_effect.clone();
    let mut after = before.clone();
    for index in (2..args.len()).step_by(2) {
        let parameter = read_name(server, args.get(index))?;
        let refuse = |why: String| match parameter.target {
            Target::Threshold(_) => failed(&String::from_utf8_lossy(args.get(index)), &why),
            _ => failed(parameter.name, &why),
        };
        if !seen.insert(parameter.name) {
            return Err(refuse("duplicate parameter".to_owned()));
        }
        let value = parameter.read(args.get(index + 1)).map_err(refuse)?;
        if let Target::Setting(setting) = parameter.target {
            after.set(setting, &value).map_err(refuse)?;
        }
        changes.push((parameter, value));
    }
    if after.max_clients != before.max_clients {
        check_open_files(server, after.max_clients.into())?;
    }
    check_change(&before, &after).map_err(|why| failed(&String::from_utf8_lossy(args.get(2)), &why))?;
    Ok(changes)
}

/// Checks, as Redis does, that the system allows enough open files for `clients` connections.
fn check_open_files(server: &ServerState, clients: u64) -> Result<(), Refusal> {
    let possible = OpenFiles::ask(clients, server.front_end.limits.data_files).clients;
    if clients <= possible {
        return Ok(());
    }
    let why = format!(
        "The operating system is not able to handle the specified number of clients, try with {possible}"
    );
    Err(failed("maxclients", &why))
}

/// Returns the parameter that a client names.
///
/// # Errors
/// A running node cannot change it. For a setting, the error has the way to change it.
pub(super) fn read_name(server: &ServerState, given: &[u8]) -> Result<Parameter, Refusal> {
    const IMMUTABLE: &str = "can't set immutable config";
    let given = String::from_utf8_lossy(given);
    let name = given.to_ascii_lowercase();
    Parameter::named(&name).ok_or_else(|| match Setting::named(&name) {
        Some(setting) => failed(&given, &format!("{IMMUTABLE}: {name} {}", setting.how_to_change())),
        None if matches!(name.as_str(), "maxmemory" | "maxmemory-policy") => {
            failed(&given, &format!("{IMMUTABLE}: each database has its own; use `caskctl database limit`"))
        }
        None if all(server, 0).iter().any(|(known, _)| *known == name) => failed(&given, IMMUTABLE),
        None => format!("ERR Unknown option or number of arguments for CONFIG SET - '{given}'").into(),
    })
}

pub(super) fn failed(name: &str, why: &str) -> Refusal {
    format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}").into()
}

pub(super) fn reset_stat(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.server.front_end.stats.reset(context.server.plane.expired_keys());
    context.server.plane.capacity().reset_evicted_keys();
    context.ok()
}

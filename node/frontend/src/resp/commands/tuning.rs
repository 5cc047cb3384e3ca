//! `CASK.CONFIG` and `CONFIG REWRITE`: the source of each value, and the changes that last over restarts.
//!
//! A change lasts as a value of the cluster, or as a saved value of one node. A node never writes its
//! settings file: that belongs to the operator, and is often under version control.

use std::collections::BTreeMap;
use std::sync::Arc;

use caskade_api::{SettingValue, glob};
use caskade_config::{Changes, SETTINGS};
use caskade_kv::refusals::Refused;

use super::config::{NewValues, all, failed, read_changes, read_name};
use super::context::{Context, Handled, Reply, later};
use super::parameter::Parameter;
use super::sources::{refresh, share};
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;
use crate::resp::state::ServerState;

const USAGE: &str =
    "GET [pattern ...], SET or SAVE name value [name value ...], or RESET or UNSAVE name [name ...]";

/// Parameters, each with a new value, or `None` to remove its value.
type Edits = Vec<(Parameter, Option<String>)>;

fn edits(values: NewValues) -> Edits {
    values.into_iter().map(|(parameter, value)| (parameter, Some(value))).collect()
}

/// `CASK.CONFIG GET [pattern ...] | SET|SAVE name value [name value ...] | RESET|UNSAVE name [name ...]`
pub(super) fn config(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let (what, server) = (args.get(1).to_ascii_lowercase(), Arc::clone(context.server));
    let edits = match (&what[..], args.len()) {
        (b"get", _) => return get(context, args),
        (b"set" | b"save", 4..) if args.len().is_multiple_of(2) => edits(read_changes(&server, args)?),
        (b"reset" | b"unsave", 3..) => {
            let removal = |name| read_name(&server, name).map(|parameter| (parameter, None));
            args.from(2).map(removal).collect::<Result<_, _>>()?
        }
        _ => return Err(Refused::CONFIG_USAGE.with(USAGE).into()),
    };
    let changed = async move {
        if what.ends_with(b"save") { save(&server, edits).await } else { share(&server, edits).await }
    };
    later(context, changed, |(), to| to.ok())
}

/// Returns settings and parameters with the source of each value, as JSON.
fn get(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let server = context.server;
    let asked = |name: &str| {
        args.len() == 2 || args.from(2).any(|pattern| glob::matches(pattern, name.as_bytes(), true))
    };
    let all = all(server, 0);
    let tuned = server.tuned.lock();
    let own = BTreeMap::from_iter(caskade_config::pairs(&tuned.configured.node));
    let is_founded =
        |name: &str| SETTINGS.iter().any(|it| it.key == name && it.changes() == Changes::AtFounding);
    let with_source = |(name, value): (String, String)| {
        let shown = match Parameter::named(&name) {
            Some(parameter) => SettingValue {
                value: parameter.value_in(&tuned.in_effect, &server.slowlog, &server.thresholds),
                source: tuned.value(parameter).1,
            },
            None if is_founded(&name) && own.get(&name) != Some(&value) => {
                SettingValue { value, source: "state of the cluster".to_owned() }
            }
            None => {
                let source = tuned.configured.node.source(&name);
                SettingValue { value, source: source.map_or_else(|| "fixed".to_owned(), ToString::to_string) }
            }
        };
        (name, shown)
    };
    let settings = all.into_iter().filter(|(name, _)| asked(name)).map(with_source);
    let settings: BTreeMap<String, SettingValue> = settings.collect();
    let json = serde_json::to_string(&settings).map_err(|error| format!("ERR {error}"))?;
    context.to.bulk(json.as_bytes());
    Ok(Reply::Written)
}

/// Changes the values that this node keeps over restarts, and applies them in place of those of CONFIG SET.
async fn save(server: &ServerState, edits: Edits) -> Result<(), Refusal> {
    let by_key = |(parameter, value): &(Parameter, Option<String>)| match parameter.key() {
        Some(key) => Ok((key, value.clone())),
        None => Err(failed(parameter.name, "only the cluster keeps it over restarts: set it with --all")),
    };
    let values = edits.iter().map(by_key).collect::<Result<_, _>>()?;
    server.node.save_settings(values).await.map_err(|error| format!("ERR {error}"))?;
    refresh(server, |tuned| tuned.by_client.retain(|name, _| edits.iter().all(|(of, _)| of.name != *name)));
    Ok(())
}

/// `CONFIG REWRITE`: keeps the values of CONFIG SET on this node, by sharing them with all nodes. Saves those
/// on this node that its own settings would hide.
pub(super) fn rewrite(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let server = Arc::clone(context.server);
    let (own, shared): (Edits, Edits) = {
        let tuned = server.tuned.lock();
        let set = Parameter::all().filter_map(|it| Some((it, Some(tuned.by_client.get(it.name)?.clone()))));
        set.partition(|(parameter, _)| tuned.is_own(*parameter))
    };
    let kept = async move {
        // First the step that needs other nodes: if it fails, nothing was saved.
        share(&server, shared).await?;
        if own.is_empty() { Ok(()) } else { save(&server, own).await }
    };
    later(context, kept, |(), to| to.ok())
}

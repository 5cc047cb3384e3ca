//! Decides which parts of a backup's setup a restore writes, and which it only compares.
//!
//! A part that a flag names is written. The other parts of a whole backup are written only into a new
//! cluster, and replace nothing: in a cluster that is in use, they could bring back a deleted user, or a
//! limit could evict other keys. Invariant: a restore changes nothing before it has read every named part.

use anyhow::{Context as _, ensure};
use redis::cmd;
use serde_json::{Value, json};

use super::super::description::Description;
use super::super::setup::{Items, LIMITS, Outcome, Part, SHARED, restore};
use crate::args::RestoreArgs;
use crate::client::{Addr, Client};
use crate::compare::Compared;
use crate::members;

/// The parts of a backup's setup that a restore concerns, and what it has done with them.
pub(super) struct Parts<'a> {
    args: &'a RestoreArgs,
    /// The cluster of which the backup was made.
    cluster_id: &'a str,
    parts: Vec<Planned>,
    /// Name and reason of each part that is neither restored nor compared, although the user expects it.
    omitted: Vec<(&'static str, String)>,
}

struct Planned {
    part: Part,
    items: Items,
    /// Whether a flag names it.
    is_named: bool,
    /// Whether it is written, and not only compared.
    is_written: bool,
    outcome: Outcome,
}

/// Checks that the cluster shows a part to this user. Returns the file in which the node has it, if any.
async fn file_of(addr: &Addr, part: Part) -> anyhow::Result<Option<String>> {
    let mut client = Client::connect(addr).await?;
    part.save(&mut client).await?;
    if part != Part::Users {
        return Ok(None);
    }
    let setting: Vec<String> = client.ask(cmd("CONFIG").arg("GET").arg("aclfile")).await?;
    Ok(setting.into_iter().nth(1).filter(|file| !file.is_empty()))
}

impl<'a> Parts<'a> {
    /// Reads the parts, and checks that the cluster shows them to this user.
    ///
    /// # Errors
    /// A named part cannot be restored. Nothing was written.
    pub(super) async fn plan(
        addr: &Addr,
        description: &'a Description,
        args: &'a RestoreArgs,
    ) -> anyhow::Result<Self> {
        let setup = &description.setup;
        let is_whole = args.prefix.is_empty()
            && args.pattern == "*"
            && args.under.is_empty()
            && addr.database().is_none()
            && !args.keys_only;
        let mut all =
            Self { args, cluster_id: &description.cluster_id, parts: Vec::new(), omitted: Vec::new() };
        // A backup of release 8164da6 does not show which settings were shared.
        for (part, is_named, is_implied) in [
            (Part::Settings, args.settings, setup.contains_key(SHARED)),
            (Part::Limits, args.settings && setup.contains_key(LIMITS), setup.contains_key(LIMITS)),
            (Part::Functions, args.functions, true),
            (Part::Users, args.users, true),
        ] {
            if !(is_named || is_whole && is_implied) {
                continue;
            }
            let read = async {
                let items = if is_named { part.of(setup)? } else { part.defined_in(setup)? };
                if items.is_empty() && !is_named {
                    return Ok(None);
                }
                let file = file_of(addr, part).await?;
                let is_written = file.is_none();
                let file = file.unwrap_or_default();
                ensure!(is_written || !is_named, "{addr} has its users in the file {file}; copy them there");
                Ok(Some(Planned { part, items, is_named, is_written, outcome: Outcome::default() }))
            };
            match read.await {
                Ok(planned) => all.parts.extend(planned),
                Err(error) if is_named => {
                    let name = part.name();
                    return Err(error
                        .context(format!("cannot restore the {name} of the backup; nothing was written")));
                }
                Err(error) => all.omitted.push((part.name(), format!("{error:#}"))),
            }
        }
        Ok(all)
    }

    /// Returns whether the backup is of another cluster, and this one has no keys of its own.
    async fn is_new(&self, addr: &Addr, compared: &Compared) -> anyhow::Result<bool> {
        let mut client = Client::connect(addr).await?;
        let keys: u64 = client.info().await?.sizes().values().map(|size| size.keys).sum();
        Ok(keys <= compared.equal + compared.expired
            && members::status(&mut client).await?.cluster_id != self.cluster_id)
    }

    /// Writes and compares the parts. Call it last: the users may lock this program out.
    pub(super) async fn run(&mut self, addr: &Addr, compared: &Compared) -> anyhow::Result<()> {
        // A cluster that does not answer this counts as in use, and the report names what it lacks.
        let is_new =
            self.parts.iter().any(|it| !it.is_named) && self.is_new(addr, compared).await.unwrap_or(false);
        for Planned { part, items, is_named, is_written, outcome } in &mut self.parts {
            *is_written &= *is_named || is_new;
            let done = async {
                if *is_written {
                    return restore(addr, *part, items, (self.args.replace && *is_named, self.args.dry_run))
                        .await;
                }
                let different = part.compare(&mut Client::connect(addr).await?, items).await?;
                Ok(Outcome { written: 0, different })
            };
            *outcome = done.await.with_context(|| {
                format!("the keys are restored, but not all {}; repeat the command to continue", part.name())
            })?;
        }
        Ok(())
    }

    /// Returns whether the cluster has every item with the content of the backup.
    pub(super) fn is_equal(&self) -> bool {
        self.omitted.is_empty() && self.parts.iter().all(|planned| planned.outcome.different.is_empty())
    }

    /// Returns the remedy for the items of a part that are not equal.
    fn remedy(&self, planned: &Planned) -> String {
        let flag = if planned.part == Part::Limits { Part::Settings } else { planned.part }.name();
        match (planned.part, planned.is_named, self.args.replace) {
            (_, false, _) => format!(
                "the cluster keeps its own; --{flag} restores those that it lacks, with --replace also the \
                 others; --keys-only accepts the difference"
            ),
            (Part::Settings, _, true) => "a setting of the node itself has precedence".to_owned(),
            (_, _, true) => "the cluster has changed them".to_owned(),
            _ => "--replace overwrites them, and keys that exist".to_owned(),
        }
    }

    /// Adds the result to the lines and the fields of a report.
    pub(super) fn add_to(&self, text: &mut String, json: &mut Value) {
        let verb = if self.args.dry_run { "would write" } else { "wrote" };
        let field = if self.args.dry_run { "would_write" } else { "written" };
        for planned in &self.parts {
            let Planned { part, items, outcome: Outcome { written, different }, .. } = planned;
            text.push_str(&format!("\n{}: {verb} {written} of {}", part.name(), items.len()));
            if !different.is_empty() {
                text.push_str(&format!("; not equal: {}; {}", different.join(", "), self.remedy(planned)));
            }
            json[part.name()] = json!({ "total": items.len(), field: written, "different": different });
        }
        for (name, reason) in &self.omitted {
            text.push_str(&format!("\n{name}: not restored: {reason}; --keys-only accepts that"));
            json[name] = json!({ "error": reason });
        }
    }
}

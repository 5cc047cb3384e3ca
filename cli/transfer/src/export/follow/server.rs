//! A Redis server as the target of a push.
//!
//! The first check on a connection compares all keys. Later ones compare the keys that the [`Watch`] names,
//! and the collections that were written. Rejects a server that may evict keys, one that has restarted, and
//! the write of a key whose type in the server is one that no cluster can hold.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use caskade_engine::spaces::Database;
use redis::cmd;

use super::compare::{Comparison, Depth, Known};
use super::patch::Dialect;
use super::view::View;
use super::watch::{Seen, Watch};
use crate::client::info::Info;
use crate::client::wire::Wire;
use crate::client::{Addr, ClientError};
use crate::collections::names::Key;
use crate::faults::{cause, may_pass};
use crate::follow::changes::{Changes, narrowed};
use crate::follow::push::{Change, Finding, Former, Names, Origin as _, Target};
use crate::output::note;

pub(super) struct Server {
    addr: Addr,
    /// The same server with the operator's login. The standby's own user has no right to a channel.
    operator: Addr,
    run_id: String,
    wire: Option<Wire>,
    /// The commands that the server has, once it is connected.
    pub(super) dialect: Dialect,
    /// The watch of the present connection; `None`: the server refuses one.
    watch: Option<Watch>,
    /// The keys that the next check compares: `repairs` as a whole, and of `keys` the outline.
    suspects: Changes,
    pub(super) known: Known,
}

/// Checks that a server keeps the keys that it gets, and passes none back.
pub(super) fn check_settings(addr: &Addr, info: &Info) -> anyhow::Result<()> {
    let refusal = |reason: &str, remedy: &str| format!("{addr} {reason}; it is not updated; {remedy}");
    ensure!(
        info.text("cluster_enabled") != "1",
        refusal("is part of a Redis Cluster", "name a single server")
    );
    ensure!(info.text("role") == "master", refusal("is a replica", "name a primary"));
    let evicts = info.text("maxmemory_policy") != "noeviction";
    ensure!(!evicts, refusal("may evict keys of any database", "set its maxmemory-policy to noeviction"));
    Ok(())
}

impl Server {
    pub(super) fn new(addr: &Addr, operator: &Addr, run_id: &str) -> Self {
        Self {
            addr: addr.clone(),
            operator: operator.clone(),
            run_id: run_id.to_owned(),
            wire: None,
            dialect: Dialect::default(),
            watch: None,
            suspects: Changes::all(),
            known: Known::default(),
        }
    }

    async fn wire(&mut self) -> anyhow::Result<&mut Wire> {
        let wire = match self.wire.take() {
            Some(wire) => wire,
            None => self.connect().await?,
        };
        Ok(self.wire.insert(wire))
    }

    async fn connect(&mut self) -> anyhow::Result<Wire> {
        let mut wire = Wire::connect(&self.addr).await?;
        if let Some(user) = self.addr.login().user().filter(|_| self.addr != self.operator) {
            // Commands of a lost connection could otherwise arrive after those of this one.
            match wire.ask(cmd("CLIENT").arg("KILL").arg("USER").arg(user)).await {
                Ok(_) | Err(ClientError::Refused { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.dialect = Dialect::of(&mut wire).await?;
        self.suspects = Changes::all();
        self.watch = match Watch::start(&self.operator, &mut wire).await.map_err(anyhow::Error::from) {
            Ok(watch) => Some(watch),
            Err(error) if may_pass(&error) => return Err(error),
            Err(error) => {
                note(&format!(
                    "{} does not report its changes: {}; each round, and --finish, compare all keys instead; \
                     allow CLIENT TRACKING, INFO commandstats and the channel __redis__:invalidate",
                    self.addr,
                    cause(&error)
                ));
                None
            }
        };
        Ok(wire)
    }

    async fn info(&mut self) -> anyhow::Result<Info> {
        Ok(Info::parse(&self.wire().await?.ask(&cmd("INFO")).await?))
    }

    /// Selects a database, and awaits the reply: after a refusal, commands would reach another one.
    async fn select(&mut self, database: Database) -> anyhow::Result<&mut Wire> {
        let wire = self.wire().await?;
        let lacks = || format!("the source has keys in database {database}, which the target cannot select");
        wire.ask(cmd("SELECT").arg(database)).await.with_context(lacks)?;
        Ok(wire)
    }

    /// Selects a database. Returns those of these keys whose types no cluster can hold.
    async fn foreign(&mut self, database: Database, names: &[&Bytes]) -> anyhow::Result<BTreeSet<Bytes>> {
        let wire = self.select(database).await?;
        let mut questions = Vec::new();
        names.iter().for_each(|name| cmd("TYPE").arg(&name[..]).write_packed_command(&mut questions));
        wire.send(&questions).await?;
        let mut foreign = BTreeSet::new();
        for &name in names {
            let kind = self.wire().await?.reply().await?;
            if self.known.is_foreign(&Key { database, name: name.clone() }, &kind) {
                foreign.insert(name.clone());
            }
        }
        Ok(foreign)
    }

    /// Returns the changes by other clients since the last check; `None`: any key may have changed.
    async fn seen(&mut self, view: &View) -> anyhow::Result<Option<Seen>> {
        let (Some(watch), Some(wire)) = (&mut self.watch, &mut self.wire) else { return Ok(None) };
        let seen = watch.read(wire).await?;
        if seen.is_none() {
            view.observe(Finding::Gap);
            // The new watch begins before all keys are compared.
            self.disconnect();
            self.prepare(view).await?;
        }
        Ok(seen)
    }
}

impl Target<View> for Server {
    const IS_CLUSTER: bool = false;

    fn addr(&self) -> &Addr {
        &self.addr
    }

    async fn prepare(&mut self, view: &View) -> anyhow::Result<()> {
        let info = self.info().await?;
        ensure!(info.text("run_id") == self.run_id, "{} has restarted; it is not updated", self.addr);
        check_settings(&self.addr, &info)?;
        self.dialect.check(&self.addr, &view.copy, view.scope.only.map(|pair| pair.source))?;
        match view.sizes().into_iter().map(|(database, _)| database).max() {
            Some(highest) => self.select(highest).await.map(drop),
            None => Ok(()),
        }
    }

    async fn deletable(&mut self, database: Database, mut names: Vec<Bytes>) -> anyhow::Result<Vec<Bytes>> {
        let foreign = self.foreign(database, &Vec::from_iter(&names)).await?;
        names.retain(|name| !foreign.contains(name));
        Ok(names)
    }

    async fn write(
        &mut self,
        view: &View,
        database: Database,
        batch: &[Change],
        former: Former,
    ) -> anyhow::Result<()> {
        let foreign = self.foreign(database, &Vec::from_iter(batch.iter().map(|(name, _)| name))).await?;
        let mut written = Vec::new();
        for change @ (name, record) in batch {
            ensure!(
                record.is_none() || !foreign.contains(name),
                "{} has a type in {} that the cluster cannot hold, and the source has a key of that name; it \
                 was not overwritten, and the target is not updated; rename or delete it there, and repeat \
                 the command",
                Key { database, name: name.clone() },
                self.addr
            );
            written.extend((!foreign.contains(name)).then(|| change.clone()));
        }
        let dialect = self.dialect;
        let sent = dialect.write(self.wire().await?, &view.copy, &written, former).await?;
        let patched = BTreeSet::from_iter(sent.patched);
        // A string is written by one command, after which the server reports every change.
        for (name, record) in written {
            if patched.contains(&name) {
                self.suspects.note(database, &name);
            } else if record.is_some_and(|record| caskade_kv::is_head(record.user_flags)) {
                self.suspects.note_repair(database, &name);
            }
        }
        if let Some(watch) = &mut self.watch {
            watch.count(sent.calls);
        }
        Ok(())
    }

    async fn check(&mut self, view: &View, changes: &mut Changes) -> anyhow::Result<()> {
        let seen = self.seen(view).await?;
        let filled = self.info().await?.sizes().into_keys().map(narrowed);
        let own = view.sizes().into_iter().map(|(database, _)| database);
        let databases = BTreeSet::from_iter(filled.filter(|database| view.covers(*database)).chain(own));
        // After an error, the next connection suspects all keys.
        let mut suspects = std::mem::take(&mut self.suspects);
        match seen {
            None => suspects = Changes::all(),
            Some(Seen { names, has_groups }) => {
                for database in &databases {
                    names.iter().for_each(|name| suspects.note_repair(*database, name));
                }
                for key in self.known.streams.iter().filter(|_| has_groups) {
                    suspects.note(key.database, &key.name);
                }
            }
        }
        if suspects.is_all {
            self.known.foreign.clear();
        }
        self.known.foreign.retain(|key, _| databases.contains(&key.database));
        for database in databases {
            let is_whole = suspects.is_all || suspects.databases.contains(&database);
            let whole = suspects.repairs.remove(&database).unwrap_or_default();
            let outlined = suspects.keys.remove(&database).unwrap_or_default();
            if !is_whole && whole.is_empty() && outlined.is_empty() {
                continue;
            }
            let mut comparison =
                Comparison::connect(&self.addr, database, view, &mut self.known, changes).await?;
            if is_whole {
                comparison.all().await?;
            }
            comparison.keys(listed(whole), Depth::Whole).await?;
            comparison.keys(listed(outlined), Depth::Outline).await?;
        }
        Ok(())
    }

    fn disconnect(&mut self) {
        self.wire = None;
        self.watch = None;
    }
}

fn listed(names: BTreeSet<Bytes>) -> Names<'static> {
    Box::new(names.into_iter().map(Ok))
}

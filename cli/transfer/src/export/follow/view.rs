//! The part of the local copy that a standby follows, under the numbers that it has in the target.
//!
//! Invariant: a push reaches the target only through a view, so it touches no database outside the scope.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use caskade_engine::Record;
use caskade_engine::spaces::Database;
use caskade_kv::collection::Source;
use serde::{Deserialize, Serialize};

use super::copy::LocalCopy;
use super::metrics::Health;
use crate::collections::names::Key;
use crate::follow::push::{Finding, Names, Origin};

/// One database of the source, and the number that it has in the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Pair {
    pub(super) source: Database,
    pub(super) target: Database,
}

impl Pair {
    /// Returns the pair that `--db`, `--database` and the path of the URL name; `None`: they name none.
    pub(super) fn of(
        source: Option<Database>,
        flag: Option<Database>,
        path: Option<u64>,
    ) -> anyhow::Result<Option<Self>> {
        let path = path.map(Database::try_from).transpose();
        let path =
            path.ok().context("the database of --to is too high; nothing was written; name a lower one")?;
        ensure!(
            flag.zip(path).is_none_or(|(flag, path)| flag == path),
            "--database and the URL of --to name different databases; nothing was written; name one"
        );
        // Many URLs end with /0 although they mean the whole server.
        let target = flag.or(path.filter(|number| *number != 0 || source.is_some()));
        Ok(target.or(source).map(|target| Self { source: source.unwrap_or(0), target }))
    }
}

/// The databases of the target that are kept equal to the source.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct Scope {
    /// `None`: all databases, under their own numbers.
    pub(super) only: Option<Pair>,
    /// The exceptions from all: at the beginning, only the target had keys in them.
    pub(super) spared: BTreeSet<Database>,
    /// With such exceptions, the databases in which the source has had keys. Another application uses the
    /// target, so its other databases may only happen to be empty.
    pub(super) used: Option<BTreeSet<Database>>,
}

impl Scope {
    /// Returns the target's number for a database of the source, if that is followed.
    pub(super) fn target_of(&self, database: Database) -> Option<Database> {
        match self.only {
            Some(pair) => (pair.source == database).then_some(pair.target),
            None => self.used.as_ref().is_none_or(|used| used.contains(&database)).then_some(database),
        }
    }

    /// Returns the source's number for a database of the target, if that is written.
    pub(super) fn source_of(&self, database: Database) -> Option<Database> {
        match self.only {
            Some(pair) => (pair.target == database).then_some(pair.source),
            None => self.target_of(database),
        }
    }

    pub(super) fn covers(&self, database: Database) -> bool {
        self.source_of(database).is_some()
    }

    /// Returns whether the target has no database of its own.
    pub(super) fn is_whole(&self) -> bool {
        self.only.is_none() && self.used.is_none()
    }

    /// Returns a line for each spared database.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        self.spared.iter().map(|database| {
            format!("database {database} of the target is left as it is, because the source has no key there")
        })
    }
}

/// Returns the followed databases, for a message.
pub(super) fn described(only: Option<Pair>) -> String {
    match only {
        Some(Pair { source, target }) => format!("--db {source} --database {target}"),
        None => "all databases".to_owned(),
    }
}

pub(super) struct View {
    pub(super) copy: LocalCopy,
    pub(super) scope: Scope,
    pub(super) health: Arc<Health>,
}

impl View {
    pub(super) fn keys(&self) -> u64 {
        self.sizes().iter().map(|(_, keys)| keys).sum()
    }
}

impl Origin for View {
    fn covers(&self, database: Database) -> bool {
        self.scope.covers(database)
    }

    fn sizes(&self) -> Vec<(Database, u64)> {
        let renumbered = |(database, keys)| Some((self.scope.target_of(database)?, keys));
        self.copy.sizes().into_iter().filter_map(renumbered).collect()
    }

    fn names(&self, database: Database) -> Names<'_> {
        Box::new(self.scope.source_of(database).into_iter().flat_map(|database| self.copy.names(database)))
    }

    fn record(&self, key: &Key) -> anyhow::Result<Option<Record>> {
        let Some(database) = self.scope.source_of(key.database) else { return Ok(None) };
        self.copy.record(&Key { database, name: key.name.clone() })
    }

    fn pages(&self) -> &dyn Source {
        self.copy.pages()
    }

    fn observe(&self, finding: Finding) {
        self.health.observe(finding);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_keeps_its_number_unless_another_is_named() {
        for (source, flag, path, expected) in [
            (None, None, None, None),
            (None, None, Some(0), None),
            (Some(1), None, None, Some((1, 1))),
            (Some(1), None, Some(0), Some((1, 0))),
            (Some(1), Some(2), Some(2), Some((1, 2))),
            (None, Some(0), None, Some((0, 0))),
            (None, None, Some(3), Some((0, 3))),
        ] {
            let pair = Pair::of(source, flag, path).unwrap();
            assert_eq!(pair.map(|pair| (pair.source, pair.target)), expected);
        }
        assert!(Pair::of(None, Some(1), Some(2)).is_err() && Pair::of(None, None, Some(1 << 16)).is_err());
    }
}

//! Makes a target equal to the copy of a source, by writing the values of the changed keys.
//!
//! The copy stands still during a push. The target is consistent between two pushes only. Invariant: a key
//! stays among the changes until the target has acknowledged its value, so a failed push can be repeated.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::spaces::Database;
use caskade_kv::collection::Source;
use tokio::time::Instant;

use super::changes::{Changes, narrowed};
use crate::client::scan::Walk;
use crate::client::{Addr, Client};
use crate::collections::head_of;
use crate::collections::names::{Key, Keys};
use crate::faults::patiently;
use crate::output::{count, note};

/// Maximum number of keys that are written together.
const BATCH_KEYS_MAX: usize = 20_000;
/// Bytes of records after which they are written.
const BATCH_BYTES: u64 = 4 << 20;
/// Keys of the target that one SCAN asks for.
const SCANNED: usize = 5000;
/// Maximum number of times that one push mends the differences that its check finds.
const MENDS_MAX: u32 = 3;
/// Time between two lines about the progress.
pub(crate) const REPORT_EVERY: Duration = Duration::from_secs(5);

pub(crate) type Names<'a> = Box<dyn Iterator<Item = anyhow::Result<Bytes>> + 'a>;

/// The copy of a source on this machine. Databases have their numbers in the target. Its methods block.
pub(crate) trait Origin {
    /// Returns whether a database of the target is kept equal to the source.
    fn covers(&self, database: Database) -> bool;

    /// Returns each database that has keys, and their number.
    fn sizes(&self) -> Vec<(Database, u64)>;

    /// Returns the names of all keys of a database.
    fn names(&self, database: Database) -> Names<'_>;

    /// Returns the record of a key, expired or not, under the key by which its pages are found.
    fn record(&self, key: &Key) -> anyhow::Result<Option<Record>>;

    fn pages(&self) -> &dyn Source;

    /// Returns those of these names that it lacks.
    fn lacking(&self, database: Database, names: Vec<Vec<u8>>) -> anyhow::Result<Vec<Bytes>> {
        let keys = names.into_iter().map(|name| Key { database, name: name.into() });
        keys.filter_map(|key| self.record(&key).map(|it| it.is_none().then_some(key.name)).transpose())
            .collect()
    }

    /// Receives a finding about the target at once, while the push continues.
    fn observe(&self, _finding: Finding) {}
}

/// A reason to doubt that a target equals its origin.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Finding {
    /// Changes of the target may have gone unnoticed.
    Gap,
    /// So many keys differ, and are written again.
    Damage(u64),
}

/// The name of a key, and its record; `None`: the key is deleted.
pub(crate) type Change = (Bytes, Option<Record>);

/// The knowledge about the values that a target has for the keys of a batch, before they are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Former {
    /// It got the values that the origin had at the end of the last push, and no other write of these keys is
    /// known. They may have expired. The next check finds a write that is still unknown.
    Pushed,
    /// It may have any value: the batch is a repair, a repetition after an error, or of a whole database.
    Unknown,
}

/// A server or cluster that is kept equal to an origin. It connects on first use.
pub(crate) trait Target<O> {
    const IS_CLUSTER: bool = true;

    fn addr(&self) -> &Addr;

    /// Checks that it is still the same server, and that it can take the origin's keys. Changes no key.
    async fn prepare(&mut self, origin: &O) -> anyhow::Result<()>;

    /// Returns those of its keys that may be deleted if the origin lacks them.
    async fn deletable(&mut self, _database: Database, names: Vec<Bytes>) -> anyhow::Result<Vec<Bytes>> {
        Ok(names)
    }

    async fn write(
        &mut self,
        origin: &O,
        database: Database,
        batch: &[Change],
        former: Former,
    ) -> anyhow::Result<()>;

    /// Adds the keys in which it differs from the origin, although all changes are written.
    async fn check(&mut self, origin: &O, changes: &mut Changes) -> anyhow::Result<()>;

    /// Drops its connections after an error.
    fn disconnect(&mut self);
}

/// Returns the databases of a target that have keys, and that `covers` accepts.
pub(crate) async fn filled(
    target: &Addr,
    covers: impl Fn(Database) -> bool,
) -> anyhow::Result<BTreeSet<Database>> {
    let mut client = Client::connect(target).await?;
    let info = client.info().await?;
    let spare = if info.text("caskade_version").is_empty() { None } else { client.spare().await? };
    Ok(info.sizes().into_keys().map(narrowed).filter(|it| covers(*it) && Some(*it) != spare).collect())
}

/// Checks, before the first write into a target, that its keys may be replaced.
pub(crate) async fn claim(
    target: &Addr,
    covers: impl Fn(Database) -> bool,
    may_replace: bool,
    source_has_keys: bool,
) -> anyhow::Result<()> {
    let Some(database) = filled(target, covers).await?.pop_first() else { return Ok(()) };
    ensure!(
        may_replace,
        "{target} is not empty: database {database} has keys; nothing was written; --replace --delete \
         overwrites its keys, and deletes those that the source does not have; if another application \
         uses it, follow one database with --database N --db M"
    );
    ensure!(
        source_has_keys,
        "the source has no key, so all keys of {target} would be deleted; nothing was written; check both \
         addresses, or empty the target yourself"
    );
    Ok(())
}

/// The work of one push.
#[derive(Debug, Default)]
pub(crate) struct Pushed {
    /// Number of keys that were written or deleted.
    pub(crate) keys: u64,
    /// Number of keys that a check has found different.
    pub(crate) repaired: u64,
    /// The bytes of the largest key, and that key.
    pub(crate) largest: Option<(u64, Key)>,
    /// Time that the checks took.
    pub(crate) checking: Duration,
    /// Whether a check has found no difference.
    pub(crate) is_equal: bool,
    /// Whether a whole database was written.
    pub(crate) had_database: bool,
}

/// One push.
struct Push<'a, O, T> {
    origin: &'a O,
    target: &'a mut T,
    pushed: Pushed,
    reported: Instant,
}

/// Writes the changes into the target. With `checks`, also finds and mends other differences.
///
/// # Errors
/// The target has refused a write, or has not answered for long. `changes` has the keys that are left.
pub(crate) async fn push<O: Origin>(
    origin: &O,
    target: &mut impl Target<O>,
    changes: &mut Changes,
    checks: bool,
) -> anyhow::Result<Pushed> {
    let what = format!("cannot write to {}", target.addr());
    let mut push = Push { origin, target, pushed: Pushed::default(), reported: Instant::now() };
    let attempt = async || {
        push.attempt(changes, checks).await.inspect_err(|_| {
            origin.observe(Finding::Gap);
            push.target.disconnect();
        })
    };
    patiently(&what, attempt).await?;
    Ok(push.pushed)
}

impl<O: Origin, T: Target<O>> Push<'_, O, T> {
    async fn attempt(&mut self, changes: &mut Changes, checks: bool) -> anyhow::Result<()> {
        self.target.prepare(self.origin).await?;
        self.write_changes(changes).await?;
        for _ in 0..if checks { MENDS_MAX } else { 0 } {
            let began = Instant::now();
            self.target.check(self.origin, changes).await?;
            self.pushed.checking += began.elapsed();
            if changes.is_empty() {
                self.pushed.is_equal = true;
                break;
            }
            self.report_damage(changes);
            self.write_changes(changes).await?;
        }
        Ok(())
    }

    /// Names the keys that a check has found different.
    fn report_damage(&mut self, changes: &Changes) {
        let mut keys = Keys::default();
        for (&database, names) in &changes.repairs {
            names.iter().for_each(|name| keys.note(&Key { database, name: name.clone() }));
        }
        let mut named = keys.text();
        for (database, size) in self.origin.sizes() {
            if changes.databases.contains(&database) {
                keys.count += size;
                named += &format!("{}all of database {database}", if named.is_empty() { "" } else { ", " });
            }
        }
        self.pushed.repaired += keys.count;
        self.origin.observe(Finding::Damage(keys.count));
        note(&format!(
            "{} keys have changed in the target, and are set back to the source's state: {named}; keep \
             clients from writing there until --finish",
            count(keys.count)
        ));
    }

    async fn write_changes(&mut self, changes: &mut Changes) -> anyhow::Result<()> {
        let origin = self.origin;
        if changes.is_all || !changes.databases.is_empty() {
            let mut filled = filled(self.target.addr(), |database| origin.covers(database)).await?;
            if changes.is_all {
                let own = origin.sizes().into_iter().map(|(database, _)| database);
                let all = BTreeSet::from_iter(own.chain(filled.iter().copied()));
                filled = self.announce_surplus(filled).await?;
                changes.is_all = false;
                all.into_iter().for_each(|database| changes.note_database(database));
            }
            while let Some(&database) = changes.databases.first() {
                if filled.contains(&database) {
                    self.surplus(database, true).await?;
                }
                let size = origin.sizes().into_iter().find(|(other, _)| *other == database);
                let total = size.map_or(0, |(_, keys)| keys);
                self.write_keys(database, origin.names(database), total, Former::Unknown).await?;
                changes.databases.remove(&database);
                self.pushed.had_database = true;
            }
        }
        while let Some(entry) = changes.repairs.first_entry() {
            self.write_named(*entry.key(), entry.get(), Former::Unknown).await?;
            entry.remove();
        }
        while let Some((database, names)) = changes.keys.pop_first() {
            if let Err(error) = self.write_named(database, &names, Former::Pushed).await {
                // Any part of them may have arrived.
                changes.repairs.insert(database, names);
                return Err(error);
            }
        }
        *changes = Changes::default();
        Ok(())
    }

    /// Prints for each database the number of keys that only the target has. Returns those that have any.
    async fn announce_surplus(
        &mut self,
        databases: BTreeSet<Database>,
    ) -> anyhow::Result<BTreeSet<Database>> {
        let mut with_surplus = BTreeSet::new();
        for database in databases {
            let keys = self.surplus(database, false).await?;
            let mut line = format!("database {database}: {} keys are only in the target", count(keys.count));
            if keys.count > 0 {
                line += &format!(", and will be deleted: {}", keys.text());
                with_surplus.insert(database);
            }
            note(&line);
        }
        Ok(with_surplus)
    }

    /// Returns the keys of a database that only the target has and that may be deleted, and `deletes` them.
    async fn surplus(&mut self, database: Database, deletes: bool) -> anyhow::Result<Keys> {
        let mut client = Client::connect(&self.target.addr().in_database(database)).await?;
        let mut walk = Walk::new(SCANNED, T::IS_CLUSTER);
        let mut keys = Keys::default();
        while let Some(names) = walk.next(&mut client, b"").await? {
            let surplus = self.target.deletable(database, self.origin.lacking(database, names)?).await?;
            surplus.iter().for_each(|name| keys.note(&Key { database, name: name.clone() }));
            if deletes {
                let batch = Vec::from_iter(surplus.into_iter().map(|name| (name, None)));
                self.write(database, &batch, Former::Unknown).await?;
            }
        }
        Ok(keys)
    }

    async fn write_named(
        &mut self,
        database: Database,
        names: &BTreeSet<Bytes>,
        former: Former,
    ) -> anyhow::Result<()> {
        self.write_keys(database, Box::new(names.iter().cloned().map(Ok)), names.len() as u64, former).await
    }

    async fn write_keys(
        &mut self,
        database: Database,
        names: Names<'_>,
        total: u64,
        former: Former,
    ) -> anyhow::Result<()> {
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        for (done, name) in (1..).zip(names) {
            let key = Key { database, name: name? };
            let record = self.origin.record(&key)?;
            let bytes = record.as_ref().map_or(key.name.len() as u64, bytes_with_pages);
            if self.pushed.largest.as_ref().is_none_or(|(largest, _)| bytes > *largest) {
                self.pushed.largest = Some((bytes, key.clone()));
            }
            batch.push((key.name, record));
            batch_bytes += bytes;
            if batch.len() >= BATCH_KEYS_MAX || batch_bytes >= BATCH_BYTES {
                self.write(database, &std::mem::take(&mut batch), former).await?;
                batch_bytes = 0;
                if self.reported.elapsed() > REPORT_EVERY && done < total {
                    note(&format!(
                        "database {database}: {} of {} keys are written",
                        count(done),
                        count(total)
                    ));
                    self.reported = Instant::now();
                }
            }
        }
        self.write(database, &batch, former).await
    }

    async fn write(&mut self, database: Database, batch: &[Change], former: Former) -> anyhow::Result<()> {
        if !batch.is_empty() {
            self.target.write(self.origin, database, batch, former).await?;
            self.pushed.keys += batch.len() as u64;
        }
        Ok(())
    }
}

pub(crate) fn bytes_with_pages(record: &Record) -> u64 {
    let pointers = head_of(record).and_then(|head| head.pointers()).unwrap_or_default();
    record.stored_bytes() + pointers.iter().map(|pointer| pointer.bytes).sum::<u64>()
}

//! The copy of a followed source: for each shard, its dump with the commands since.
//!
//! No key expires here: as a replica does, it awaits the primary's deletion. It stops only between two
//! transactions. Rejects a command whose effect is unknown, and a key that the cluster cannot hold.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use caskade_engine::Record;
use caskade_engine::spaces::Database;
use parking_lot::Mutex;

use super::expiries::Expiries;
use super::link::{Feed, Received};
use super::source::{History, SLOTS_MOVE, Source};
use super::timeline::Timeline;
use crate::collections::names::Key;
use crate::follow::changes::{Changes, narrowed};
use crate::follow::push::{Names, Origin};
use crate::follow::time::is_due;
use crate::import::account::{Account, shown};
use crate::import::aof::Commands;
use crate::import::cluster::Import;
use crate::import::rdb;
use crate::import::replay::{self, Replay};
use crate::import::spill::Spill;
use crate::import::stage::{Entry, Stage};

/// The databases that are followed: one of the source with its number in the cluster, or all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub(super) struct Scope(Option<(u64, Database)>);

impl Scope {
    pub(super) fn of(account: &Account) -> Self {
        Self((!account.takes_all).then_some((account.database, account.into)))
    }

    /// Returns the scope of a command that names these databases of the source and of the cluster.
    pub(super) fn named(from: Option<u64>, into: Option<Database>) -> Self {
        let into = into.unwrap_or(0);
        Self((from.is_some() || into != 0).then_some((from.unwrap_or(0), into)))
    }

    /// Returns the flags that name it; `None`: it has all databases.
    pub(super) fn flags(self) -> Option<String> {
        self.0.map(|(from, into)| format!("--database {from} --db {into}"))
    }

    /// Returns the number that a database of the source has in the cluster, if it is followed.
    fn target_of(self, database: u64) -> Option<Database> {
        self.0.map_or(Some(narrowed(database)), |(from, into)| (from == database).then_some(into))
    }

    pub(super) fn covers(self, database: Database) -> bool {
        self.0.is_none_or(|(_, into)| into == database)
    }

    /// Returns the databases of the source that are followed.
    fn followed(self) -> RangeInclusive<u64> {
        self.0.map_or(0..=u64::MAX, |(from, _)| from..=from)
    }

    fn source_of(self, database: Database) -> u64 {
        self.0.map_or(database.into(), |(from, _)| from)
    }
}

pub(super) struct Shard {
    pub(super) link: Arc<Mutex<Received>>,
    /// The feed whose dump is loaded. Its spool holds the commands that are not applied.
    feed: Option<Arc<Feed>>,
    pub(super) replay: Replay,
    expiries: Expiries,
}

impl Shard {
    /// Returns the offset up to which the commands are applied; `None` without a dump.
    pub(super) fn applied(&self) -> Option<u64> {
        self.feed.as_ref().map(|feed| feed.commands.held().start)
    }
}

pub(super) struct Shadow {
    pub(super) source: Arc<Source>,
    pub(super) shards: Vec<Shard>,
    scope: Scope,
    /// The limits of the cluster, and the account of the keys that exceed them.
    pub(super) import: RefCell<Import>,
    spill: Arc<Spill>,
    /// The first write that was no expiry since its reader has reset this field, for a message.
    pub(super) first_write: Option<String>,
}

impl Shadow {
    pub(super) fn new(
        source: Arc<Source>,
        links: Vec<(Arc<Mutex<Received>>, Timeline)>,
        import: Import,
    ) -> Self {
        let (spill, scope) = (Arc::clone(&import.spill), Scope::of(&import.account));
        let replay = || Replay::new(Stage::new(Arc::clone(&spill)), import.clock.clone());
        let shard = |(link, timeline)| Shard {
            link,
            feed: None,
            replay: replay(),
            expiries: Expiries::new(timeline),
        };
        let shards = links.into_iter().map(shard).collect();
        Self { source, shards, scope, import: import.into(), spill, first_write: None }
    }

    /// Returns whether each shard has a dump. Until then, an absent key proves nothing.
    pub(super) fn is_complete(&self) -> bool {
        self.shards.iter().all(|shard| shard.feed.is_some())
    }

    /// Applies the received commands, for each shard up to its offset in `ends` if it has one, and adds the
    /// changed keys. Returns `false` if it has stopped early, because these are many. Blocks.
    pub(super) fn advance(&mut self, ends: &[u64], changes: &mut Changes) -> anyhow::Result<bool> {
        let mut is_done = true;
        for at in 0..self.shards.len() {
            let Some(feed) = self.shards[at].link.lock().feed.clone() else { continue };
            if !self.shards[at].feed.as_ref().is_some_and(|loaded| Arc::ptr_eq(loaded, &feed)) {
                self.load(at, &feed).context("cannot read the dump of the source")?;
            }
            is_done &= self.apply_spooled(at, &feed, ends.get(at).copied().unwrap_or(u64::MAX))?;
            let more = self.shards[at].replay.stage.changes.replace(Changes::default()).unwrap_or_default();
            let is_own = |name: &bytes::Bytes| self.source.shard_of(name) == at;
            ensure!(!self.source.is_cluster || more.keys.values().flatten().all(is_own), SLOTS_MOVE);
            changes.add(more, |database| self.scope.target_of(database.into()));
        }
        refuse_omissions(&self.import.get_mut().account).map(|()| is_done)
    }

    /// Asks the primaries for a batch of the expiries that are in doubt, and returns whether any was left.
    /// [`Shadow::advance`] adopts the answers.
    pub(super) async fn ask_for_expiries(&mut self) -> anyhow::Result<bool> {
        let mut had_doubts = false;
        for (at, Shard { replay, expiries, .. }) in self.shards.iter_mut().enumerate() {
            had_doubts |= expiries.ask((&self.source, at), &replay.stage, self.scope.followed()).await?;
        }
        Ok(had_doubts)
    }

    fn load(&mut self, at: usize, feed: &Arc<Feed>) -> anyhow::Result<()> {
        let Shard { replay, feed: loaded, expiries, .. } = &mut self.shards[at];
        expiries.clear();
        (*loaded, replay.stage.changes) = (Some(Arc::clone(feed)), Some(Changes::all()));
        replay.stage.flush(None);
        replay.stage.reclaim();
        replay.note_server(feed.dump.read_up_to(u64::MAX));
        replay.database = rdb::stream_database(feed.dump.read_up_to(u64::MAX))?;
        rdb::load(feed.dump.drain(), &mut replay.stage, &mut self.import.get_mut().account)?;
        self.first_write = Some("a new dump".to_owned());
        Ok(())
    }

    fn apply_spooled(&mut self, at: usize, feed: &Feed, end: u64) -> anyhow::Result<bool> {
        let start = feed.commands.held().start;
        let mut commands = Commands::new(feed.commands.read_up_to(end));
        // Read after the end of the commands, so that it includes a failover among them.
        let history = self.shards[at].link.lock().history.clone().context("a feed has no history")?;
        let mut is_done = true;
        while is_done
            && let Some(unit) =
                commands.next_unit().context("the source has sent bytes that are no commands")?
        {
            let offset = start + commands.offset;
            let mut has_write = false;
            for words in unit {
                has_write |= self.apply(at, words, (&history, offset))?;
            }
            if has_write {
                self.shards[at].link.lock().note_write(feed, offset);
            }
            feed.commands.release(offset);
            let changes = self.shards[at].replay.stage.changes.as_ref();
            is_done = !changes.is_some_and(|changes| changes.is_large(self.shards.len()));
        }
        let Shard { replay, expiries, .. } = &mut self.shards[at];
        let applied = feed.commands.held().start;
        expiries.timeline.release(applied);
        expiries.adopt(&mut replay.stage, &history, applied)?;
        Ok(is_done)
    }

    /// Applies a command whose transaction ends at this offset of a history. Returns whether it may be a
    /// client's write.
    fn apply(
        &mut self,
        at: usize,
        mut words: Vec<Vec<u8>>,
        (history, offset): (&History, u64),
    ) -> anyhow::Result<bool> {
        self.source.hellos.hear(&words);
        let Some((name, args)) = words.split_first() else { return Ok(false) };
        let name = name.to_ascii_uppercase();
        let Shard { replay, expiries, .. } = &mut self.shards[at];
        let import = self.import.get_mut();
        match &name[..] {
            // Hosted services add these: ElastiCache sends its time, and Alibaba the origin of each write.
            b"REPLCONF" | b"OPINFO" => return Ok(false),
            b"RESTORE-ASKING" | b"CLUSTER" | b"TRIMSLOTS" if self.source.is_cluster => bail!(SLOTS_MOVE),
            b"EVAL" | b"EVALSHA" => bail!(
                "the source has sent a script in place of its writes; the cluster lacks them and all later \
                 writes; run CONFIG SET lua-replicate-commands yes at the source, and repeat the command"
            ),
            _ => {}
        }
        let due_ms = import.clock.now_or_own_ms() + expiries.late_ms;
        let is_write = is_write((&name, args), replay, self.scope, due_ms)?;
        if is_write && self.first_write.is_none() {
            self.first_write = Some(shown(&words.iter().take(2).cloned().collect::<Vec<_>>().join(&b' ')));
        }
        expiries.pin(replay.database, (&name, &mut words), |timeline| {
            timeline.executed_ms(history, offset).unwrap_or_else(|| 0..=import.clock.now_or_own_ms())
        })?;
        replay.apply(&words, &mut import.account)?;
        ensure!(
            !replay.has_skipped,
            "the source has sent a command whose effect is unknown: {}; the cluster lacks it and all later \
             writes; repeat the command when clients no longer send it, or import without --follow",
            replay::named(&words)
        );
        Ok(is_write)
    }
}

/// Returns whether the next command may be a client's write of a followed key, and so no expiry.
fn is_write(
    (name, args): (&[u8], &[Vec<u8>]),
    replay: &Replay,
    scope: Scope,
    now_ms: u64,
) -> anyhow::Result<bool> {
    let entry = |key| replay.stage.get(replay.database, key);
    let fields_expire =
        |entry: &Entry| entry.content.head().is_some_and(|head| is_due(head.alarm_ms, now_ms));
    Ok(match (name, args) {
        (b"PING" | b"PUBLISH" | b"SPUBLISH" | b"SCRIPT" | b"SELECT", _) => false,
        (b"FLUSHALL" | b"SWAPDB" | b"MOVE" | b"COPY" | b"FUNCTION", _) => true,
        _ if scope.target_of(replay.database).is_none() => false,
        (b"DEL" | b"UNLINK", [key]) => {
            entry(key)?.is_some_and(|entry| !is_due(entry.expiry_ms, now_ms) && !fields_expire(&entry))
        }
        (b"HDEL", [key, ..]) => entry(key)?.is_some_and(|entry| !fields_expire(&entry)),
        _ => true,
    })
}

/// Fails if a part of the source is left out without the user's consent.
fn refuse_omissions(account: &Account) -> anyhow::Result<()> {
    let remedies = account.remedies();
    ensure!(
        remedies.is_empty(),
        "the cluster cannot hold all of the source, so both cannot become equal; {}:{}",
        remedies.join("; "),
        account.text()
    );
    Ok(())
}

impl Origin for Shadow {
    fn covers(&self, database: Database) -> bool {
        self.scope.covers(database)
    }

    fn sizes(&self) -> Vec<(Database, u64)> {
        let mut sizes = BTreeMap::new();
        for (database, keys) in self.shards.iter().flat_map(|shard| shard.replay.stage.sizes()) {
            if let Some(database) = self.scope.target_of(database) {
                *sizes.entry(database).or_default() += keys;
            }
        }
        sizes.into_iter().collect()
    }

    fn names(&self, database: Database) -> Names<'_> {
        let stages = self.shards.iter().map(|shard| &shard.replay.stage).enumerate();
        Box::new(stages.flat_map(move |(at, stage)| {
            stage.places(self.scope.source_of(database)).into_iter().map(move |place| {
                let name = stage.read(place)?.key;
                ensure!(self.source.shard_of(&name) == at, SLOTS_MOVE);
                Ok(name.into())
            })
        }))
    }

    fn record(&self, key: &Key) -> anyhow::Result<Option<Record>> {
        let stage = &self.shards[self.source.shard_of(&key.name)].replay.stage;
        let (database, import) = (self.scope.source_of(key.database), &mut *self.import.borrow_mut());
        let Some(entry) = stage.get(database, &key.name)? else { return Ok(None) };
        import.account.into = key.database;
        let record = stage.record(database, entry, &mut import.account).filter(|record| import.takes(record));
        refuse_omissions(&import.account).map(|()| record)
    }

    fn pages(&self) -> &dyn caskade_kv::collection::Source {
        &*self.spill
    }
}

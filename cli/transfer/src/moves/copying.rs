//! Follows a moving database and its spare one, and finds the keys in which they differ.
//!
//! Invariant: after a pull, each key that differs at the [versions](Copying::versions) is in the backlog. A
//! head has the checksums of its pages, so heads suffice.

use std::cell::{Cell, RefCell};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, space_of};
use caskade_engine::{Flaw, Record};
use caskade_kv::collection::name_of;

use super::backlog::Backlog;
use super::copy::{LocalKeys, NO_PLACE};
use crate::client::Addr;
use crate::collections::names::Key;
use crate::faults::patiently;
use crate::feed::{Feed, Place, Taken};
use crate::follow::audit::differences;
use crate::follow::push::{Origin as _, bytes_with_pages};
use crate::follow::time::expiry_explains;
use crate::partitions::Source;
use crate::write::tombstone;

/// Maximum number of times that one pull begins a partition again.
const REREADS_MAX: u32 = 10;

pub(super) struct Copying {
    feed: Feed,
    pub(super) copy: LocalKeys,
    /// The keys that the spare database must still get.
    pub(super) backlog: Backlog,
    /// Bytes of all keys that have arrived, with their pages.
    pub(super) bytes: Cell<u64>,
    /// The epoch of the last correction of the clocks before the first pull.
    pub(super) correction_epoch: u64,
}

/// One reading of all partitions.
struct Pull<'a> {
    copy: &'a LocalKeys,
    backlog: RefCell<&'a mut Backlog>,
    bytes: &'a Cell<u64>,
}

impl Copying {
    /// Begins with an empty copy, whose first pull stores all keys.
    pub(super) async fn new(addr: &Addr, copy: LocalKeys) -> anyhow::Result<Self> {
        // The past of other partitions does not matter: the spare database gets its keys after that pull.
        let place = |partition| Place { is_whole: copy.is_in(partition), ..Place::default() };
        let feed = patiently("cannot read the keys", async || Feed::new(addr, place).await).await?;
        Ok(Self { feed, copy, backlog: Backlog::default(), bytes: Cell::new(0), correction_epoch: 0 })
    }

    /// Returns the version of each partition up to which it is read, with commas between them.
    pub(super) fn versions(&self) -> String {
        Vec::from_iter(self.feed.positions().iter().map(|position| position.after.to_string())).join(",")
    }

    /// Brings the copy up to date, and adds the keys that the spare database must get.
    pub(super) async fn pull(&mut self) -> anyhow::Result<()> {
        let pull = Pull { copy: &self.copy, backlog: RefCell::new(&mut self.backlog), bytes: &self.bytes };
        let take = async |source: &mut Source, taken| pull.take(source, taken).await;
        patiently("cannot read the keys", async || self.feed.pull(&take).await).await?;
        if self.feed.has_gaps() {
            pull.find_deleted(&self.feed)?;
            self.feed.forget_gaps();
        }
        Ok(())
    }
}

impl Pull<'_> {
    fn note(&self, name: &[u8]) -> anyhow::Result<()> {
        self.backlog.borrow_mut().note(self.copy.moving.spare, name).context(NO_PLACE)
    }

    /// Stores the records of the moving database, and compares those of the spare one.
    async fn take(&self, source: &mut Source, taken: Taken) -> anyhow::Result<()> {
        let Taken { partition, records, gaps } = taken;
        ensure!(
            gaps <= Some(REREADS_MAX),
            "the nodes forget deletions in partition {partition} faster than it can be read; raise their \
             setting tombstone_keep_s, and repeat the command"
        );
        let copy = self.copy;
        let mut stored = Vec::new();
        let mut pushed = Vec::new();
        for record in records {
            match space_of(&record.key) {
                _ if record.value.is_none() && Flaw::MoverKeepsDeleted.is_planted() => {}
                Space::Pages if copy.is_in(partition) => stored.push(record),
                space if space == copy.space(copy.moving.database) => {
                    let name = name_of(&record.key);
                    let is_same = |known: Record| Record { version: record.version, ..known } == record;
                    if gaps.is_none() || !copy.live(&name)?.is_some_and(is_same) {
                        self.note(&name)?;
                        self.bytes.update(|bytes| bytes + bytes_with_pages(&record));
                        stored.push(record);
                    }
                }
                space if space == copy.space(copy.moving.spare) => pushed.push(record),
                _ => {}
            }
        }
        copy.apply(partition, stored)?;
        let key_of = |stored: &Bytes| Some(Key { database: copy.moving.spare, name: name_of(stored) });
        let differing = differences(copy, pushed, key_of)?;
        // Asked after the page, so that it is later than each expiry in it.
        let now_ms = if differing.is_empty() { 0 } else { source.time_ms(partition).await? };
        for (key, wanted, found) in differing {
            if !wanted.is_some_and(|wanted| expiry_explains(&wanted, &found, now_ms)) {
                self.note(&key.name)?;
            }
        }
        Ok(())
    }

    /// Notes the keys that a partition has lacked when it was read again.
    fn find_deleted(&self, feed: &Feed) -> anyhow::Result<()> {
        let copy = self.copy;
        for name in copy.names(copy.moving.spare) {
            let name = name?;
            let key = copy.stored(copy.moving.database, &name);
            if feed.lacks(&key) {
                self.note(&name)?;
                copy.apply(partition_of(&key), vec![tombstone(&key)])?;
            } else if feed.lacks(&copy.stored(copy.moving.spare, &name)) {
                self.note(&name)?;
            }
        }
        Ok(())
    }
}

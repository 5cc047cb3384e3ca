//! Loads one collection into a key, whole or not at all (`CASK.STAGE`).
//!
//! Its pages go into a *stage*, which no key shows, and one write attaches them. The nodes remove a stage
//! that is abandoned. Each page is checked against its parent before it is sent. Memory holds one batch of
//! pages, and the pointers of one batch for each level of the tree.

mod patch;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use caskade_api::escape;
use caskade_engine::Record;
use caskade_engine::options::Budget;
use caskade_engine::slots::{Partition, partition_of, slot_of};
use caskade_engine::spaces::{TreeId, page_key};
use caskade_kv::Stop;
use caskade_kv::collection::{Pointer, Source};
use caskade_kv::refusals::Refused;
use redis::{Cmd, FromRedisValue, cmd};

use super::head_of;
use crate::client::ClientError;
use crate::clock::block_in_place;
use crate::delay;
use crate::partitions::{RECORD_COST, cost};
use crate::router::Router;
use crate::write::write;

/// Maximum number of attempts per command.
const ATTEMPTS_MAX: u32 = 10;
/// Maximum number of stages for one collection: a stage may end with its primary.
const STAGES_MAX: u32 = 5;
/// Maximum number of the pages that are read together.
const BATCH_PAGES_MAX: usize = 4096;
/// Maximum number of the pages in one command.
const COMMAND_PAGES_MAX: usize = 512;
/// Bytes of the pages that are read together, or are in one command, unless one page is larger.
const BATCH_BYTES: u64 = 1 << 20;
/// Bytes that an inner page counts in a batch. Its pointer has only the bytes of its items.
const INNER_PAGE_BYTES: u64 = 1 << 10;

/// Result of loading a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loaded {
    Written,
    /// The key exists and stays, or the collection has expired.
    Left,
    /// A page is absent or wrong; the key is unchanged.
    Damaged,
}

/// A place that has the pages of collections.
pub(crate) trait PageReader {
    /// Returns the first of these pages, at least one; `None` for one that it lacks.
    async fn read(
        &mut self,
        tree: (Partition, TreeId),
        pointers: &[Pointer],
    ) -> anyhow::Result<Vec<Option<Bytes>>>;
}

impl<S: Source + ?Sized> PageReader for &S {
    async fn read(
        &mut self,
        (partition, id): (Partition, TreeId),
        pointers: &[Pointer],
    ) -> anyhow::Result<Vec<Option<Bytes>>> {
        let read = |pointer: &Pointer| match self.page(&page_key(partition, id, pointer.number).into()) {
            Err(Stop::Damaged) => Ok(None),
            page => page.context("cannot read a page"),
        };
        block_in_place(|| pointers.iter().map(read).collect())
    }
}

/// The pages of a collection that are still to be read.
struct Walk {
    tree: (Partition, TreeId),
    /// The next one is the last.
    waiting: Vec<Pointer>,
}

impl Walk {
    /// Begins a walk; `None` if the head is damaged.
    fn new(record: &Record) -> Option<Self> {
        let head = head_of(record)?;
        let id = head.paging.as_ref().map_or(0, |paging| paging.id);
        Some(Self { tree: (partition_of(&record.key), id), waiting: head.pointers()? })
    }

    /// Returns the next pages with their numbers; `None` if one is absent or wrong.
    async fn next(&mut self, pages: &mut impl PageReader) -> anyhow::Result<Option<Vec<(u64, Bytes)>>> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for pointer in self.waiting.iter().rev().take(BATCH_PAGES_MAX) {
            bytes += if pointer.height == 0 { pointer.bytes } else { INNER_PAGE_BYTES };
            if bytes > BATCH_BYTES && !batch.is_empty() {
                break;
            }
            batch.push(*pointer);
        }
        let mut found = pages.read(self.tree, &batch).await?;
        found.truncate(batch.len());
        self.waiting.truncate(self.waiting.len() - found.len());
        let check = |(pointer, page): (&Pointer, Option<Bytes>)| {
            let page = page?;
            self.waiting.extend(pointer.children_in(&page)?);
            Some((pointer.number, page))
        };
        Ok(batch.iter().zip(found).map(check).collect::<Option<Vec<_>>>().filter(|pages| !pages.is_empty()))
    }
}

/// Returns whether all pages of a collection can be read.
pub(crate) async fn is_whole(head: &Record, pages: &mut impl PageReader) -> anyhow::Result<bool> {
    let Some(mut walk) = Walk::new(head) else { return Ok(false) };
    while !walk.waiting.is_empty() {
        if walk.next(pages).await?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The writing of a collection to the key `name` of the router's database. `head` has the key in whose
/// partition its pages are. After an error the key is unchanged, or has the whole collection.
pub(crate) struct Load<'a> {
    pub(crate) router: &'a mut Router,
    pub(crate) name: &'a [u8],
    pub(crate) head: &'a Record,
    pub(crate) replace: bool,
    /// The version that the key must still have when all pages are sent.
    pub(crate) version: Option<u64>,
    pub(crate) budget: &'a Budget,
}

impl Load<'_> {
    /// Loads the collection, and begins again if its stage ends.
    pub(crate) async fn run(mut self, pages: &mut impl PageReader) -> anyhow::Result<Loaded> {
        let has_ended = |error: &ClientError| error.is(Refused::STAGE_LOST);
        let mut stages = 1;
        loop {
            match self.attempt(pages).await {
                Err(error) if stages < STAGES_MAX && error.downcast_ref().is_some_and(has_ended) => {
                    stages += 1
                }
                Err(error) => {
                    let name = escape::quoted(self.name);
                    return Err(error.context(format!("cannot write the collection {name}")));
                }
                loaded => return loaded,
            }
        }
    }

    async fn attempt(&mut self, pages: &mut impl PageReader) -> anyhow::Result<Loaded> {
        let (name, head) = (self.name, self.head);
        let Some(mut walk) = Walk::new(head) else { return Ok(Loaded::Damaged) };
        let loaded = |count| if count == 0 { Loaded::Left } else { Loaded::Written };
        tokio::time::sleep(self.budget.take(cost(std::slice::from_ref(head)))).await;
        if walk.waiting.is_empty() {
            let record = Record { key: Bytes::copy_from_slice(name), ..head.clone() };
            return Ok(loaded(write(self.router, &[record], self.replace).await?));
        }
        // This only spares the pages, so the user need not have the right to ask.
        if !self.replace && self.ask(cmd("EXISTS").arg(name)).await.unwrap_or(false) {
            return Ok(Loaded::Left);
        }
        let id: Vec<u8> = self.ask(cmd("CASK.STAGE").arg("BEGIN").arg(name)).await?;
        while !walk.waiting.is_empty() {
            let Some(batch) = walk.next(pages).await? else { return Ok(Loaded::Damaged) };
            self.send(&id, &batch).await?;
        }
        if let Some(version) = self.version {
            let present = super::present::read(self.router, &[name]).await?.pop().flatten();
            if present.map_or(0, |record| record.version) != version {
                return Ok(Loaded::Left);
            }
        }
        let mut attach = cmd("CASK.STAGE");
        attach.arg("ATTACH").arg(name).arg(id).arg(if self.replace { "REPLACE" } else { "KEEP" });
        attach.arg(head.expiry_ms).arg(head.user_flags).arg(head.value.as_deref());
        Ok(loaded(self.ask(&attach).await?))
    }

    async fn send(&mut self, id: &[u8], mut pages: &[(u64, Bytes)]) -> anyhow::Result<()> {
        while !pages.is_empty() {
            let mut command = cmd("CASK.STAGE");
            command.arg("PAGES").arg(self.name).arg(id);
            let (mut count, mut bytes) = (0, 0);
            while let Some(((number, page), rest)) = pages.split_first()
                && count < COMMAND_PAGES_MAX
                && (count == 0 || bytes + page.len() as u64 <= BATCH_BYTES)
            {
                command.arg(number).arg(&page[..]);
                (pages, count, bytes) = (rest, count + 1, bytes + page.len() as u64);
            }
            self.ask::<()>(&command).await?;
            tokio::time::sleep(self.budget.take(bytes + count as u64 * RECORD_COST)).await;
        }
        Ok(())
    }

    /// Sends a command that may be repeated, until a node has answered it.
    async fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> anyhow::Result<T> {
        let (addr, slot) = (self.router.addr().clone(), Some(slot_of(self.name)));
        for attempt in 1..=ATTEMPTS_MAX {
            match delay::explained(&addr, self.router.ask(command, slot)).await {
                Err(error) if error.may_pass() && attempt < ATTEMPTS_MAX => {}
                answer => return redis::from_redis_value(answer?).context("its answer cannot be read"),
            }
        }
        bail!("no node has answered")
    }
}

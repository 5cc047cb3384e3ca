//! Writes keys into a Redis server: a large key as a *patch* of its changed elements, and all others whole.
//!
//! A patch needs the value that the key had at the last push. Invariant: it is applied only to a key of that
//! former length, so it never creates a key. A key is written whole if the server refuses a command of its
//! patch, or has another length afterwards.

mod commands;
mod dialect;
mod list;
mod members;
mod pair;
mod pipeline;
mod stream;
mod string;
mod transaction;

use std::collections::BTreeSet;

use bytes::Bytes;
use caskade_engine::Record;
use caskade_kv::collection::Kind;

use self::commands::{Expected, Patch, Whole, require};
pub(super) use self::dialect::Dialect;
use self::pair::{Pair, Value, are_alike};
use self::pipeline::{Calls, Pipeline};
use self::transaction::Conditional;
use super::copy::{FormerPages, LocalCopy};
use crate::args::Form;
use crate::client::wire::Wire;
use crate::clock::block_in_place;
use crate::collections;
use crate::export::commands::on;
use crate::export::encoder::{Encoder, Survey};
use crate::follow::push::{Change, Former};

/// The writes of one batch.
pub(super) struct Sent {
    /// The names of the keys that were not written whole.
    pub(super) patched: Vec<Bytes>,
    pub(super) calls: Calls,
}

impl Dialect {
    /// Writes the keys of a batch into the selected database.
    ///
    /// # Errors
    /// The server did not answer, or refused a write. It may have any part of the batch.
    pub(super) async fn write<'b>(
        self,
        wire: &mut Wire,
        copy: &LocalCopy,
        batch: &'b [Change],
        former: Former,
    ) -> anyhow::Result<Sent> {
        for (name, record) in batch {
            record.iter().try_for_each(|record| self.check_key(name, record))?;
        }
        let patch = |(name, record): &'b Change| {
            let present = record.as_ref()?;
            let head = copy.take_former_head(&present.key).filter(|_| former == Former::Pushed)?;
            self.patch(copy, name, &head, present).ok()
        };
        let patches = block_in_place(|| Vec::from_iter(batch.iter().filter_map(patch)));
        let mut calls = Calls::new();
        let patched = BTreeSet::from_iter(transaction::apply(wire, &patches, &mut calls).await?);
        drop(patches);
        let others = batch.iter().filter(|(name, _)| !patched.contains(&name[..]));
        // The encoder passes each command to a function, so that no collection has to fit into the memory.
        block_in_place(|| self.write_whole(Pipeline::new(wire, &mut calls), copy, others))?;
        Ok(Sent { patched: patched.into_iter().map(Bytes::copy_from_slice).collect(), calls })
    }

    fn patch<'k>(
        self,
        copy: &LocalCopy,
        name: &'k [u8],
        former: &Record,
        present: &Record,
    ) -> Result<Conditional<'k>, Whole> {
        require(are_alike(former, present))?;
        let former_pages = FormerPages(copy);
        let pair = Pair { old: Value::open(former, &former_pages)?, new: Value::open(present, copy)? };

        let mut condition = Patch::new(name);
        // An empty stream has the length of an absent key.
        condition.add_checked(&on(&["EXISTS"], name), Expected::Number(1..=1))?;
        let (length, former_len) = pair.old.length(name)?;
        condition.add_checked(&length, former_len)?;

        let mut change = Patch::new(name);
        if former.expiry_ms != 0 {
            // An older server executes a transaction although a watched key has expired.
            change.add_checked(&on(&["PERSIST"], name), Expected::Number(1..=1))?;
        }
        let (_, len) = pair.new.length(name)?;
        match Kind::of(present.user_flags) {
            None => string::patch(pair, &mut change)?,
            Some(Kind::List) => list::patch(&pair, &mut change)?,
            Some(Kind::Stream) => stream::patch(pair, &mut change, self.has_counters)?,
            Some(Kind::Hash | Kind::Set | Kind::SortedSet) => members::patch(pair, &mut change)?,
        }
        change.add_checked(&length, len)?;
        if present.expiry_ms != 0 {
            change.add(on(&["PEXPIREAT"], name).arg(present.expiry_ms))?;
        }
        Ok(Conditional { condition, change })
    }

    fn write_whole<'b>(
        self,
        mut pipeline: Pipeline<'_>,
        copy: &LocalCopy,
        changes: impl Iterator<Item = &'b Change>,
    ) -> anyhow::Result<()> {
        let (mut encoder, _) = Encoder::begin(Form::Resp, true, Survey::default());
        if !self.has_counters {
            encoder.restrict_to_redis_6()?;
        }
        let out = &mut |command: Vec<u8>| pipeline.add(&command);
        for (name, record) in changes {
            let Some(stored) = record else {
                out(on(&["UNLINK"], name).get_packed_command())?;
                continue;
            };
            let record = Record { key: name.clone(), ..collections::whole(stored, copy)? };
            match caskade_kv::is_head(record.user_flags) {
                true => encoder.collection((0, &record), &collections::open(stored, copy)?, 0, out)?,
                false => encoder.string(0, &record, out)?,
            }
        }
        pipeline.send()
    }
}

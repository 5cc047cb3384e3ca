//! Changes parts of strings with the nodes' own code. As on a node, a long string gets pages with its first
//! such change. Each further one then costs a page, here and in a cluster that follows.

use anyhow::anyhow;
use bytes::Bytes;
use caskade_kv::{Action, At, Draft, Effect, Failure, NewEntry, Operation, REDIS_STRING_BYTES, Step, paged};

use super::{Content, Entry};
use crate::import::account::LONG_VALUE;
use crate::import::spill::Spill;

/// The key under which a string is evaluated. A spill finds pages whatever their key.
const KEY: Bytes = Bytes::new();

impl Entry {
    /// Applies SETBIT, SETRANGE, APPEND or BITFIELD, and returns whether it has succeeded. Any other content
    /// than a string stays as it is.
    ///
    /// # Errors
    /// The temporary file has failed.
    pub(in crate::import) fn edit(
        &mut self,
        action: &Action,
        at: &At,
        spill: &Spill,
    ) -> anyhow::Result<bool> {
        let (Content::String(bytes) | Content::Paged(bytes)) = &mut self.content else { return Ok(true) };
        let value = Bytes::from(std::mem::take(bytes));
        let former = caskade_kv::Entry { value, user_flags: self.user_flags, expiry_ms: 0, version: 1 };
        if !paged::needs_pages(action, Some(&former), || true) {
            *bytes = former.value.into();
            return Ok(paged::edit(action, bytes, at));
        }
        let mut draft = Draft::new(spill.new_id(), |_| None, *at);
        draft.divides_strings = true;
        let read = |key: &Bytes| if *key == KEY { Ok(Some(former.clone())) } else { spill.record(key) };
        let is_done = match draft.step(&Step::One(Operation { key: KEY, action: action.clone() }), read) {
            Err(Failure::Damaged(text)) => return Err(anyhow!(text)),
            outcome => matches!(outcome, Ok(Ok(_))),
        };
        *bytes = former.value.into();
        for (key, effect) in draft.into_effects().0 {
            match effect {
                // The nodes' code opens no longer string, and no command shortens one.
                Effect::Write { value, .. } if key == KEY && paged::len(&value) > REDIS_STRING_BYTES => {
                    self.content = Content::Unknown(LONG_VALUE);
                }
                Effect::Write { value, user_flags, .. } if key == KEY => {
                    *self = Self::of_record(&self.key, value, user_flags, self.expiry_ms);
                }
                Effect::Write { value, .. } => spill.put(&key, Some(&value))?,
                Effect::Remove | Effect::Nothing => spill.put(&key, None)?,
            }
        }
        Ok(is_done)
    }
}

/// Returns the bytes of a string in pages.
pub(in crate::import) fn whole(spill: &Spill, head: Vec<u8>, user_flags: u64) -> anyhow::Result<Vec<u8>> {
    let head = NewEntry { value: head.into(), user_flags, expiry_ms: 0 };
    Ok(paged::whole(&KEY, &head, spill)?.value.into())
}

//! Counts answers from the end of their work until their clients have them.

use std::sync::Arc;

use bytes::Bytes;
use caskade_kv::Outcome;

use super::{Grant, Pool, READ_COPIES, SMALL_BYTES, Share};

/// A large value, which its connection may send without a copy.
struct LargeValue {
    value: Bytes,
    grant: Grant,
}

impl AsRef<[u8]> for LargeValue {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

impl Drop for LargeValue {
    fn drop(&mut self) {
        self.grant.pool.forgo_encoding(&self.value);
    }
}

impl Pool {
    /// Counts an outcome, and the reply that it becomes, for as long as it lives.
    pub fn keep(self: &Arc<Self>, outcome: &mut Outcome) {
        let bytes = outcome.bytes() as u64;
        match outcome {
            Outcome::Entry(Some(entry)) if bytes >= SMALL_BYTES => {
                let value = std::mem::take(&mut entry.value);
                let encoding = self.count(Share::Clients, bytes);
                self.encodings.lock().insert(value.as_ptr().addr(), encoding);
                entry.value =
                    Bytes::from_owner(LargeValue { value, grant: self.count(Share::Clients, bytes) });
            }
            _ => self.keep_with(outcome.last_text(), bytes),
        }
    }

    /// Does the same with outcomes that are encoded in their order. The small ones count together.
    pub fn keep_all<'a>(self: &Arc<Self>, outcomes: impl Iterator<Item = &'a mut Outcome>) {
        let mut small_bytes = 0;
        let mut last = None;
        for outcome in outcomes {
            match outcome.bytes() as u64 {
                0 => {}
                bytes if bytes > self.uncounted() => self.keep(outcome),
                bytes => {
                    small_bytes += bytes;
                    last = outcome.last_text().or(last);
                }
            }
        }
        self.keep_with(last, small_bytes);
    }

    /// Returns the room for the encoding of a value that is sent as it is.
    pub fn forgo_encoding(&self, value: &[u8]) {
        self.encodings.lock().remove(&value.as_ptr().addr());
    }

    fn keep_with(self: &Arc<Self>, text: Option<&mut Bytes>, bytes: u64) {
        if let Some(text) = text.filter(|_| bytes > self.uncounted()) {
            *text = self.count(Share::Clients, READ_COPIES * bytes).attach(std::mem::take(text));
        }
    }
}

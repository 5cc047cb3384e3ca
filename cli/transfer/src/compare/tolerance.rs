//! Compares the elements of a collection in a server with the wanted ones, within a [`Tolerance`].
//!
//! Fields that are about to expire do not count, because each side removes them at its own time.

use std::ops::ControlFlow;

use caskade_commands::{content, dump};
use caskade_kv::Stop;
use caskade_kv::collection::{Collection, Element};

use crate::client::ClientError;
use crate::clock::block_in_place;
use crate::collections::digest::Digest;
use crate::collections::fetch;
use crate::faults::{is_denied, may_pass};
use crate::router::Router;

/// Time that the first reading of a hash may take, in milliseconds.
const READING_MS: u64 = 1000;
/// Maximum number of readings of a hash whose fields expire faster than it is read.
const READINGS_MAX: u32 = 4;
/// Largest difference between the expiry of an imported key and that of an equal one in the source, which has
/// seconds, or the time left by its own clock.
pub(crate) const EXPIRY_OFF_MS: u64 = 5000;

/// The differences that leave two keys equal.
#[derive(Clone, Copy)]
pub(crate) struct Tolerance {
    expiry_off_ms: u64,
    /// Whether the counters of a stream's lag may differ: not every server can hold all their values.
    ignores_lag: bool,
}

impl Tolerance {
    pub(crate) const RESTORE: Self = Self { expiry_off_ms: 0, ignores_lag: false };
    pub(crate) const IMPORT: Self = Self { expiry_off_ms: EXPIRY_OFF_MS, ignores_lag: false };
    pub(crate) const FOLLOW: Self = Self { expiry_off_ms: 0, ignores_lag: true };

    /// Returns whether a reply to PEXPIRETIME is the wanted expiry.
    pub(crate) fn has_expiry(self, wanted_ms: u64, found_ms: i64) -> bool {
        let found_ms = u64::try_from(found_ms).unwrap_or(0);
        (wanted_ms == 0) == (found_ms == 0) && wanted_ms.abs_diff(found_ms) <= self.expiry_off_ms
    }

    /// Adds the parts of an element that count.
    pub(crate) fn note(self, digest: &mut Digest, mut element: Element) {
        match &mut element {
            Element::Stream { max_deleted_id, entries_added, .. } if self.ignores_lag => {
                *max_deleted_id = (0, 0);
                *entries_added = 0;
            }
            Element::Group { entries_read, .. } if self.ignores_lag => *entries_read = None,
            _ => {}
        }
        digest.add(&element);
    }

    /// Returns whether a sum is that of a collection.
    pub(crate) fn is_sum_of(self, found: &Digest, wanted: &Collection<'_>) -> Result<bool, Stop> {
        let mut digest = Digest::new(wanted.kind(), found.expired_ms);
        block_in_place(|| {
            content::elements(wanted).try_for_each(|it| it.map(|it| self.note(&mut digest, it)))
        })?;
        Ok(digest.equals(found, self.expiry_off_ms))
    }

    /// Returns whether a payload of DUMP has the elements of a collection that outlast a time.
    pub(crate) fn is_dump_of(self, dump: &[u8], wanted: &Collection<'_>, time_ms: u64) -> Result<bool, Stop> {
        let Some(mut input) = caskade_api::dump::input(dump) else { return Ok(false) };
        let mut found = Digest::new(wanted.kind(), time_ms);
        let mut add = |element| {
            self.note(&mut found, element);
            ControlFlow::Continue(())
        };
        let read = input.byte().and_then(|encoding| dump::decode(encoding, &mut input, u64::MAX, &mut add));
        Ok(read.is_ok() && self.is_sum_of(&found, wanted)?)
    }

    /// Returns whether the key of this name has the elements of a collection. An absent key has none.
    pub(crate) async fn has_elements(
        self,
        router: &mut Router,
        name: &[u8],
        wanted: &Collection<'_>,
    ) -> anyhow::Result<bool> {
        let mut allowed_ms = READING_MS.max(self.expiry_off_ms);
        // Only expiring fields need the right to ask for the time.
        let time_ms =
            async |router: &mut Router| if wanted.alarm_ms == 0 { Ok(0) } else { router.time_ms(name).await };
        for _ in 0..READINGS_MAX {
            let began_ms = time_ms(router).await?;
            let mut found = Digest::new(wanted.kind(), began_ms + allowed_ms);
            let take = &mut |element| self.note(&mut found, element);
            if !was_read(fetch::elements(router, (name, wanted.kind()), 0, take).await)? {
                return Ok(false);
            }
            let ended_ms = time_ms(router).await?;
            let is_equal = self.is_sum_of(&found, wanted)?;
            if is_equal || ended_ms <= found.expired_ms {
                return Ok(is_equal);
            }
            allowed_ms = 2 * (ended_ms - began_ms);
        }
        Ok(false)
    }
}

/// Returns whether a reading has succeeded; `false` if the server has refused it, as for another type.
pub(crate) fn was_read(outcome: Result<(), ClientError>) -> anyhow::Result<bool> {
    let is_refusal = matches!(outcome, Err(ClientError::Refused { .. }));
    match outcome.map_err(anyhow::Error::from) {
        Err(error) if is_refusal && !may_pass(&error) && !is_denied(&error) => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

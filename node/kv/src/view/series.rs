//! A *series*: consecutive calls on one collection that share one view. The collection stays open between
//! them, so each page is read, encoded and checksummed once.
//!
//! Invariant: replies, elements and events are those of the calls one by one. A call that would notice the
//! difference is left out, and ends the series.

use std::cell::Cell;

use super::{Functions, View};
use crate::collection::{Collection, Unsaved, Writes};
use crate::{Call, KeyEvent, Outcome, Stop};

/// Upper bound of the bytes of a call's arguments, head, pages or reply after which a series continues. An
/// open page is copied for each read, which no budget counts.
pub(crate) const SERIES_CALL_BYTES_MAX: u64 = 32 << 10;
/// Upper bound of the calls of a series.
pub(crate) const SERIES_CALLS_MAX: usize = 1024;

/// The state of a view between and during such calls.
#[derive(Default)]
pub(super) struct Series<'a> {
    unsaved: Option<Unsaved<'a>>,
    /// Whether the present call has changed `unsaved`.
    has_saved: bool,
    /// Whether the present call has needed the stored form of `unsaved`.
    is_unfit: Cell<bool>,
}

/// The effects of the first calls of a series.
pub(crate) struct Evaluated {
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) writes: Writes,
    pub(crate) events: Vec<KeyEvent>,
}

impl Series<'_> {
    fn unfit(&self) -> Stop {
        self.is_unfit.set(true);
        "ERR internal error: the command cannot be a part of a series".into()
    }
}

impl<'a> View<'a> {
    /// Evaluates the first of these calls, which name only the key of the view. Ends before a call
    /// that stops.
    ///
    /// # Errors
    /// Nothing was done. The series can be repeated with this number of calls.
    pub(crate) fn run_series(
        mut self,
        calls: impl Iterator<Item = &'a Call>,
        (functions, now_ms): (Functions, u64),
    ) -> Result<Evaluated, usize> {
        let mut outcomes = Vec::new();
        self.series = Some(Box::default());
        for call in calls {
            let Some(function) = call.args.first().and_then(|name| functions(name)) else { break };
            (self.call, self.now_ms, self.draws) = (call, call.time_ms(now_ms), 0);
            let (events, result) = (self.events.len(), self.run(function));
            let series = self.series.get_or_insert_default();
            let has_changed = std::mem::take(&mut series.has_saved) || !self.written.is_empty();
            let is_whole = series.unsaved.as_ref().is_none_or(Unsaved::is_whole);
            match result {
                Ok(reply) if is_whole && !series.is_unfit.get() => outcomes.push(Outcome::Reply(reply)),
                _ if has_changed || !is_whole => return Err(outcomes.len()),
                _ => {
                    self.events.truncate(events);
                    break;
                }
            }
            let bytes = self.pages.read_bytes.take() + outcomes.last().map_or(0, Outcome::bytes) as u64;
            // A written key may have expired at once.
            if bytes > SERIES_CALL_BYTES_MAX || !self.written.is_empty() {
                break;
            }
        }
        let unsaved = self.series.take().and_then(|series| series.unsaved);
        let pages = unsaved.map(|unsaved| self.write_head(unsaved.into_collection())).unwrap_or_default();
        let (mut writes, events) = self.end();
        writes.extend(pages);
        Ok(Evaluated { outcomes, writes, events })
    }

    /// Checks that the records of the view are up to date.
    #[inline]
    pub(super) fn check_all_stored(&self) -> Result<(), Stop> {
        self.series.as_ref().filter(|series| series.unsaved.is_some()).map_or(Ok(()), |it| Err(it.unfit()))
    }

    /// Returns the collection as the calls so far have left it, unless its record is up to date.
    pub(super) fn open_unsaved(&self) -> Option<Result<Collection<'a>, Stop>> {
        let series = self.series.as_ref()?;
        let unsaved = series.unsaved.as_ref()?;
        Some(if unsaved.is_whole() {
            Ok(unsaved.lend(self.pages, self.tuning().page_bytes))
        } else {
            Err(series.unfit())
        })
    }

    /// Keeps a changed collection for the next call of a series, or writes it now. `may_wait`: its
    /// key keeps its presence, type and expiry.
    pub(super) fn keep_or_write(&mut self, collection: Collection<'_>, may_wait: bool) -> Result<(), Stop> {
        let Some(series) = self.series.as_mut().filter(|it| may_wait || it.unsaved.is_some()) else {
            self.write_collection(collection);
            return Ok(());
        };
        match &mut series.unsaved {
            None => series.unsaved = Some(Unsaved::new(collection, self.pages)),
            Some(unsaved) if collection.is_lent => unsaved.put(collection),
            Some(_) => return Err(series.unfit()),
        }
        series.has_saved = true;
        if let Some(unsaved) = series.unsaved.take_if(|_| !may_wait) {
            self.write_collection(unsaved.into_collection());
        }
        Ok(())
    }
}

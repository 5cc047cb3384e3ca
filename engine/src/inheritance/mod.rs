//! Inheritance: makes the history of one copy of a partition that of another copy.
//!
//! The source *offers* its versions with their times, a bounded part at once ([`Store::offer_history`]). The
//! heir compares each offer with its own history ([`Store::compare_history`]). It receives the records that
//! it lacks ([`Store::inherit`]), and declares those void that the source lacks ([`Store::void`]): writes
//! that were never acknowledged, and values whose deletion the source has forgotten. Then both have the same
//! state at every time from [`Comparison::equal_since_ms`] on.
//!
//! Invariant: neither step changes the keydir, now or at a later start. Their records have eras that no
//! partition has.

mod compare;
mod missing;

pub use self::compare::{Comparison, Strays};
#[doc(hidden)]
pub use self::missing::{Missing, MissingStep};
use crate::error::{AppendError, ReadError};
use crate::format::standing::Standing;
use crate::log::record::Stamp;
use crate::past::offer;
pub use crate::past::offer::{Offered, Start};
pub use crate::past::versions::{Extent, FormerRecord, Offer, Rank};
use crate::record::Record;
use crate::replicated::Store;
use crate::slots::{Partition, partition_of};

impl Store {
    /// Lists the next versions of an extent, about `count_max`. Reads the partition's hints in all files.
    ///
    /// # Errors
    /// A file is damaged, or could not be read.
    pub fn offer_history(
        &self,
        partition: Partition,
        extent: Extent,
        start: Start,
        count_max: usize,
    ) -> Result<Offered, ReadError> {
        offer::list(&self.0, partition, extent, start, count_max)
    }

    /// Returns the offered version with this index. `None`: there is none, or it is a key's present value,
    /// which no heir may lack.
    ///
    /// # Errors
    /// The record is damaged, or a merge has removed its file: then list the offer again.
    pub fn read_offered(&self, offered: &Offered, index: usize) -> Result<Option<FormerRecord>, ReadError> {
        offered.records.get(index).map_or(Ok(None), |listed| listed.read(&self.0, None))
    }

    /// Compares another copy's offer with this store's history. `is_complete`: this store has every change of
    /// the extent and of the time before, so that only its later versions can be strays.
    ///
    /// # Errors
    /// A file is damaged, or could not be read.
    pub fn compare_history(
        &self,
        partition: Partition,
        offer: &Offer,
        is_complete: bool,
    ) -> Result<Comparison, ReadError> {
        compare::compare(&self.0, partition, offer, is_complete)
    }

    /// Adds former records to the history, as one batch. Calls `done` like [`Store::append`].
    pub fn inherit<F>(&self, former: Vec<FormerRecord>, done: F)
    where
        F: FnOnce(Result<(), AppendError>) + Send + 'static,
    {
        let (mut records, mut stamps) = (Vec::new(), Vec::new());
        for FormerRecord { record, written_ms, ended_ms } in former {
            let era = self.0.keydir.era(partition_of(&record.key));
            if record.value.is_some() {
                records.push(Record { value: None, ..record.clone() });
                stamps.push(Stamp { written_ms: ended_ms, era: Some(Standing::End.era(era)) });
            }
            records.push(record);
            stamps.push(Stamp { written_ms, era: Some(Standing::Inherited.era(era)) });
        }
        self.append_unpublished(&records, &stamps, done);
    }

    /// Removes the strays of a comparison from the history. Calls `done` like [`Store::append`].
    pub fn void<F>(&self, strays: &Strays, done: F)
    where
        F: FnOnce(Result<(), AppendError>) + Send + 'static,
    {
        let stamp = Stamp { written_ms: 0, era: Some(Standing::Void.era(strays.era)) };
        self.append_unpublished(&strays.tombstones, &vec![stamp; strays.tombstones.len()], done);
    }

    fn append_unpublished<F>(&self, records: &[Record], stamps: &[Stamp], done: F)
    where
        F: FnOnce(Result<(), AppendError>) + Send + 'static,
    {
        self.0.log.enqueue_stamped(records, Some(0), stamps, Box::new(|result| done(result.map(drop))));
        self.0.log.begin_commit();
    }
}

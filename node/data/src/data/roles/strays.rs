//! Takes back the *strays* before a reassembly, or after a give-up (rule R31).
//!
//! A stray is a record that a later primary never had. It may be half of an atomic write by now, or a page
//! that no longer fits its head. So its key gets the former state again, which the digest of that primary's
//! start proves.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::replicated::position_of;

use super::fetch::Newer;
use super::follow::Roles;
use crate::cluster::absence::TermStart;
use crate::cluster::state::Tail;
use crate::data::copy::CopyError;
use crate::id::Partition;
use crate::mutation::{Mutation, planted};
use crate::partition::DataBug;
use crate::partition::{first_reversal, reversal_version};

/// Returns the index of the start that makes a version a stray.
fn lacking(starts: &[TermStart], found: u64) -> Option<usize> {
    starts.iter().rposition(|start| start.tail.highest < found && found < first_reversal(start.term))
}

/// Returns the version with which a record takes a stray back at this start.
fn version_of(start: &TermStart, record: &Record) -> u64 {
    reversal_version(start.term, if DataBug::StraysShareVersion.is_planted() { b"" } else { &record.key })
}

impl Roles {
    /// Returns for each start the positions at which the newest record of all copies is its stray.
    async fn strays(
        &self,
        partition: Partition,
        starts: &[TermStart],
        newer: &Newer<'_>,
    ) -> Vec<BTreeSet<u64>> {
        let mut strays = vec![BTreeSet::new(); starts.len()];
        let mut note = |(position, found): (u64, u64)| {
            if let Some(start) = lacking(starts, found) {
                strays[start].insert(position);
            }
        };
        newer.places().for_each(&mut note);
        let mut next = starts.first().map(|_| 0);
        while let Some(from) = next {
            let entries;
            (entries, next) = self.shared.engine.inventory_page(partition, from);
            let staying = entries.iter().filter(|entry| !newer.replaces(entry.position));
            staying.for_each(|entry| note((entry.position, entry.version)));
            tokio::task::yield_now().await;
        }
        strays
    }

    /// Returns for each stray the newest earlier record in the files of all copies. No digest proves it, so
    /// it serves only where the checksums of a collection do.
    pub(super) async fn unproven_reversals(
        &self,
        partition: Partition,
        starts: &[TermStart],
        newer: &Newer<'_>,
    ) -> Result<BTreeMap<Bytes, Record>, CopyError> {
        let mut reversals = BTreeMap::<Bytes, Record>::new();
        let mut strays = self.strays(partition, starts, newer).await;
        for start in starts.iter().rev() {
            let Some(positions) = strays.pop().filter(|it| !it.is_empty()) else { continue };
            let up_to = start.tail.highest;
            let mut found = newer.newest_up_to(up_to, &Vec::from_iter(positions.iter().copied())).await?;
            let engine = self.shared.engine.clone();
            found.extend(
                self.shared.readers.run(move || engine.newest_up_to(partition, up_to, &positions)).await?,
            );
            found.sort_by(|one, other| one.key.cmp(&other.key).then(other.version.cmp(&one.version)));
            found.dedup_by(|one, other| one.key == other.key);
            for record in found {
                if let Some(earlier) = lacking(&starts[..strays.len()], record.version) {
                    strays[earlier].insert(position_of(&record.key));
                }
                let version =
                    reversals.get(&record.key).map_or(version_of(start, &record), |later| later.version);
                reversals.insert(record.key.clone(), Record { version, ..record });
            }
        }
        Ok(reversals)
    }

    /// Returns the records that replace the strays which the fetch would leave. Returns `None` if a source
    /// has a stray, or if a merge has removed a former record.
    pub(super) async fn reversals(
        &self,
        partition: Partition,
        starts: &[TermStart],
        newer: &Newer<'_>,
    ) -> Result<Option<Vec<Record>>, CopyError> {
        let mut reversals = Vec::new();
        if starts.is_empty() || planted(Mutation::IgnoreStrays) {
            return Ok(Some(reversals));
        }
        if newer.places().any(|(_, found)| lacking(starts, found).is_some()) {
            tracing::debug!(partition, "a source has a stray");
            return Ok(None);
        }
        let strays = self.strays(partition, starts, newer).await;
        for (start, positions) in starts.iter().zip(strays).filter(|(_, positions)| !positions.is_empty()) {
            let Tail { highest, digest, .. } = start.tail;
            let engine = self.shared.engine.clone();
            let found =
                self.shared.readers.run(move || engine.records_at(partition, highest, digest, &positions));
            let Some(records) = found.await?.filter(|_| !planted(Mutation::KeepStrayOfBase)) else {
                tracing::debug!(partition, "the files lack the records that strays have replaced");
                return Ok(None);
            };
            reversals.extend(
                records.into_iter().map(|record| Record { version: version_of(start, &record), ..record }),
            );
        }
        Ok(Some(reversals))
    }
}

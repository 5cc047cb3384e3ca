//! Takes back the *strays* of this node's copy before a reassembly (rule R31).
//!
//! A stray is a record that a later primary never had. It may be half of an atomic write by now, or a page
//! that no longer fits its head. So its key gets the former state again, which the digest of that primary's
//! start proves.

use std::collections::BTreeSet;

use caskade_engine::Record;

use super::fetch::Newer;
use super::follow::Roles;
use crate::cluster::absence::TermStart;
use crate::cluster::state::Tail;
use crate::data::copy::CopyError;
use crate::id::Partition;
use crate::mutation::{Mutation, planted};
use crate::partition::version;

impl Roles {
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
        let lacking = |found: u64| {
            starts.iter().rposition(|start| start.tail.highest < found && found < version(start.term, 0))
        };
        if newer.versions().any(|found| lacking(found).is_some()) {
            tracing::debug!(partition, "a source has a stray");
            return Ok(None);
        }
        let mut strays = vec![BTreeSet::new(); starts.len()];
        let mut next = Some(0);
        while let Some(from) = next {
            let entries;
            (entries, next) = self.shared.engine.inventory_page(partition, from);
            for entry in entries {
                if let Some(start) = lacking(entry.version).filter(|_| !newer.replaces(entry.position)) {
                    strays[start].insert(entry.position);
                }
            }
            tokio::task::yield_now().await;
        }
        for (start, positions) in starts.iter().zip(strays).filter(|(_, positions)| !positions.is_empty()) {
            let Tail { highest, digest, .. } = start.tail;
            let engine = self.shared.engine.clone();
            let found =
                self.shared.readers.run(move || engine.records_at(partition, highest, digest, &positions));
            let Some(records) = found.await?.filter(|_| !planted(Mutation::KeepStrayOfBase)) else {
                tracing::debug!(partition, "the files lack the records that strays have replaced");
                return Ok(None);
            };
            // No primary gives this version out. It is above the strays, and below every later write.
            reversals.extend(
                records.into_iter().map(|record| Record { version: version(start.term, 0), ..record }),
            );
        }
        Ok(Some(reversals))
    }
}

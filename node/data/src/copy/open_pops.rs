//! Takes the unconfirmed pops of a merged copy along with their keys (rules R21 and R32).
//!
//! The primary may have returned their elements to its own record of the key. If the copy's record replaces
//! that one, they must return once more. The primary's own pops end then, if the copy's side has never had
//! them or has ended them: its record has their elements already, or a client has.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_base::id::{Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::replicated::position_of;
use caskade_engine::spaces::{Space, is_receipt};
use caskade_engine::{ReadError, Record};
use caskade_kv::Effect;

use super::listing::Stretch;
use super::transfer::{CopyError, POSITIONS_PER_ASK, Transfer, Transfers, unexpected};
use crate::cells::PrimaryState;
use crate::message::{BulkAction, BulkAnswer};
use crate::partition::{DataBug, record, returns_to, term_of};

/// The receipts of the unconfirmed pops of both copies.
#[derive(Default)]
pub(super) struct OpenPops {
    /// Those of the copy, by the key of their collection and their own.
    theirs: BTreeMap<Bytes, BTreeMap<Bytes, Record>>,
    /// Those of the primary at the begin of the merge, by position.
    own: BTreeMap<u64, OwnPop>,
    /// The highest version with which the copy's side has continued after each term of these receipts.
    continued_from: BTreeMap<Term, u64>,
}

/// An unconfirmed pop of the primary.
struct OwnPop {
    receipt: Record,
    collection: Bytes,
    /// Whether the copy has a later record in the place of the receipt.
    is_replaced: bool,
}

/// Returns the receipts of this node's unconfirmed pops, each with the key of its collection.
async fn own_receipts(
    transfers: &Transfers,
    partition: Partition,
) -> Result<Vec<(Bytes, Record)>, ReadError> {
    let engine = transfers.shared.engine.clone();
    let read = move || {
        let mut open: Vec<(Bytes, Record)> = Vec::new();
        let mut next: Option<u64> = Some(0);
        while let Some(from) = next {
            let page = engine.space_page_by_flags(partition, Space::Other, from, POSITIONS_PER_ASK, None)?;
            next = page.next;
            for listed in page.keys.into_iter().filter(|it| is_receipt(&it.key)) {
                open.extend(engine.read(&listed.key)?.and_then(|it| Some((returns_to(&it)?, it))));
            }
        }
        Ok(open)
    };
    transfers.shared.readers.run(read).await
}

impl OpenPops {
    /// Finds the primary's own pops.
    pub(super) async fn begin(transfers: &Transfers, partition: Partition) -> Self {
        // A damaged record must not keep the merge from bringing the sound ones.
        let receipts = own_receipts(transfers, partition).await.unwrap_or_default();
        let own = |(collection, receipt): (Bytes, Record)| {
            (position_of(&receipt.key), OwnPop { receipt, collection, is_replaced: false })
        };
        Self { own: receipts.into_iter().map(own).collect(), ..Self::default() }
    }

    /// Asks the copy which of the receipts that are known so far are strays of its side.
    pub(super) async fn find_strays(
        &mut self,
        transfers: &Transfers,
        transfer: Transfer,
    ) -> Result<(), CopyError> {
        if !transfers.shared.state().uses_protocol_7() || DataBug::StrayPopReturns.is_planted() {
            return Ok(());
        }
        // The copy may have received them with the primary's tail.
        let theirs = self.theirs.values().flat_map(BTreeMap::values);
        let receipts = self.own.values().map(|own| &own.receipt).chain(theirs);
        let terms: BTreeSet<Term> = receipts.map(|receipt| term_of(receipt.version)).collect();
        for term in terms {
            match transfers.bulk(transfer, BulkAction::ContinuedFrom(term)).await? {
                BulkAnswer::ContinuedFrom(highest) => self.continued_from.insert(term, highest),
                other => return Err(unexpected(&other)),
            };
        }
        Ok(())
    }

    /// Returns whether the copy's record of a collection was written after a failover that has lost a pop.
    fn lacks(&self, collection: &Record, receipt: &Record) -> bool {
        let term: Term = term_of(receipt.version);
        term < term_of(collection.version)
            && self.continued_from.get(&term).is_some_and(|highest| *highest < receipt.version)
    }

    /// Keeps a record of the copy if it is such a receipt.
    pub(super) fn note(&mut self, theirs: &Record) {
        if let Some(key) = returns_to(theirs).filter(|_| !planted(Mutation::MergeDropsPop)) {
            self.theirs.entry(key).or_default().insert(theirs.key.clone(), theirs.clone());
        }
    }

    /// Fetches the copy's receipts whose records the primary has written since the version `began`, or may
    /// write during the merge.
    pub(super) async fn fetch_settled(
        &mut self,
        transfers: &Transfers,
        transfer: Transfer,
        Stretch { mine, theirs }: &Stretch,
        began: u64,
    ) -> Result<(), CopyError> {
        for (position, version, _) in theirs {
            self.own.entry(*position).and_modify(|own| own.is_replaced |= *version > own.receipt.version);
        }
        let is_live =
            |position: &u64| theirs.binary_search_by_key(position, |it| it.0).is_ok_and(|at| !theirs[at].2);
        let changed = mine.iter().filter(|it| it.version >= began || self.own.contains_key(&it.position));
        let changed = Vec::from_iter(changed.map(|it| it.position).filter(is_live));
        let keys = transfers.own_keys(transfer.partition, &changed).await?;
        let positions = Vec::from_iter(keys.iter().filter(|key| is_receipt(key)).map(|key| position_of(key)));
        for mut left in positions.chunks(POSITIONS_PER_ASK) {
            while !left.is_empty() {
                let (records, done) = transfers.records(transfer, left).await?;
                records.iter().for_each(|record| self.note(record));
                left = left.get(done..).unwrap_or_default();
            }
        }
        Ok(())
    }

    /// Makes the open pops of a collection those of the copy, whose record of it is ordered next.
    pub(super) fn replace(
        &self,
        transfers: &Transfers,
        primary: &mut PrimaryState,
        collection: &Record,
    ) -> Result<(), CopyError> {
        let is_over = |own: &&OwnPop| {
            own.collection == collection.key && (own.is_replaced || self.lacks(collection, &own.receipt))
        };
        for OwnPop { receipt, .. } in self.own.values().filter(is_over) {
            if transfers.newest_record(primary, &receipt.key)?.is_some_and(|it| it.version == receipt.version)
            {
                transfers.order(primary, vec![record(receipt.key.clone(), Effect::Remove)]);
            }
        }
        let receipts = self.theirs.get(&collection.key).into_iter().flat_map(BTreeMap::values);
        for theirs in receipts.filter(|receipt| !self.lacks(collection, receipt)) {
            if transfers.newest_record(primary, &theirs.key)?.is_none_or(|mine| mine.value != theirs.value) {
                // Its lane may have a later request by now.
                let key = [&theirs.key[..], b"m"].concat().into();
                transfers.order(primary, vec![Record { key, ..theirs.clone() }]);
            }
        }
        Ok(())
    }
}

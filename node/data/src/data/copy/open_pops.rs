//! Takes the unconfirmed pops of a merged copy along with their keys (rules R21 and R32).
//!
//! The primary may have returned their elements to its own record of the key. If the copy's record replaces
//! that one, they must return once more.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::replicated::position_of;
use caskade_engine::spaces::is_receipt;

use super::listing::Stretch;
use super::transfer::{CopyError, POSITIONS_PER_ASK, Transfer, Transfers};
use crate::data::cells::PrimaryState;
use crate::mutation::{Mutation, planted};
use crate::partition::returns_to;

/// The receipts of a copy's unconfirmed pops, by the key of their collection and their own.
#[derive(Default)]
pub(super) struct OpenPops(BTreeMap<Bytes, BTreeMap<Bytes, Record>>);

impl OpenPops {
    /// Keeps a record of the copy if it is such a receipt.
    pub(super) fn note(&mut self, theirs: &Record) {
        if let Some(key) = returns_to(theirs).filter(|_| !planted(Mutation::MergeDropsPop)) {
            self.0.entry(key).or_default().insert(theirs.key.clone(), theirs.clone());
        }
    }

    /// Fetches the copy's receipts whose records the primary has written since the version `began`.
    pub(super) async fn fetch_settled(
        &mut self,
        transfers: &Transfers,
        transfer: Transfer,
        Stretch { mine, theirs }: &Stretch,
        began: u64,
    ) -> Result<(), CopyError> {
        let is_live =
            |position: &u64| theirs.binary_search_by_key(position, |it| it.0).is_ok_and(|at| !theirs[at].2);
        let changed = mine.iter().filter(|it| it.version >= began).map(|it| it.position).filter(is_live);
        let keys = transfers.own_keys(transfer.partition, &Vec::from_iter(changed)).await?;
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

    /// Orders the receipts of a key again, unless they are still open here.
    pub(super) fn reopen(
        &self,
        transfers: &Transfers,
        primary: &mut PrimaryState,
        key: &Bytes,
    ) -> Result<(), CopyError> {
        for theirs in self.0.get(key).into_iter().flat_map(BTreeMap::values) {
            if transfers.newest_record(primary, &theirs.key)?.is_none_or(|mine| mine.value != theirs.value) {
                // Its lane may have a later request by now.
                let key = [&theirs.key[..], b"m"].concat().into();
                transfers.order(primary, vec![Record { key, ..theirs.clone() }]);
            }
        }
        Ok(())
    }
}

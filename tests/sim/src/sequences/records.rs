//! The records of the search: two keys that are overwritten and deleted, also by a write in flight at a
//! crash.
//!
//! The node's module `recovery` decides, and each running node compacts after each event. A new primary must
//! serve what the last one did, or that with the whole write in flight. After a give-up, each key must end
//! with its acknowledged value or a later one. No compaction may change the result of a recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _};

use bytes::Bytes;
use caskade_base::id::Term;
use caskade_cluster::state::absence::TermStart;
use caskade_cluster::state::{OlderGeneration, Tail};
use caskade_data::recovery::{
    Evidence, Inventories, ListedRecord, LocalKey, MergeRule, MergeVerdict, RecordVersion, RecoveryPlan,
    WaitReason, tail_of,
};
use caskade_engine::Record;

use super::stores::{KEYS, KeyValues, ModelStore, record};

/// One atomic write.
#[derive(Clone, Copy, Debug)]
pub(super) enum KeyChange {
    SetBoth,
    SetFirst,
    DeleteFirst,
    /// Deletes the second key, as a rename does.
    MoveToFirst,
}

/// A primary, and the machines that receive its writes.
#[derive(Clone, Debug)]
pub(super) struct WriteGroup {
    pub(super) term: Term,
    pub(super) primary: usize,
    pub(super) followers: Vec<usize>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct RecordModel {
    /// By machine.
    pub(super) stores: Vec<ModelStore>,
    /// The term and the tail of a primary that has yet to share it.
    pub(super) unshared: Option<(Term, Tail)>,
    /// The first violation.
    pub(super) fault: Option<String>,
    pub(super) has_crashed_amid_write: bool,
    /// The last version that any primary has assigned.
    last_version: u64,
    /// The states that the next primary may serve: the last served one, and that after a write in flight.
    servable: Vec<KeyValues>,
    /// For each key, its acknowledged value and the later ones of unknown outcome.
    allowed: [Vec<Option<Bytes>>; KEYS.len()],
}

fn first_version(term: Term) -> u64 {
    u64::from(term) << 40
}

/// Takes the strays back. The first store is that of the recovering node.
fn reversals(
    plan: &RecoveryPlan<'_>,
    evidence: Evidence,
    stores: &[ModelStore],
) -> Result<BTreeMap<Bytes, Record>, WaitReason> {
    let mut reversal = plan.reversal(evidence)?;
    while let Some(lookup) = reversal.next_lookup() {
        reversal.answer(match evidence {
            Evidence::DigestOfBase if stores[0].digest_at(lookup.up_to.0) != lookup.digest => None,
            Evidence::DigestOfBase => Some(stores[0].look_up(&lookup)),
            Evidence::FilesOfAllCopies => Some(stores.iter().flat_map(|it| it.look_up(&lookup)).collect()),
        })?;
    }
    Ok(reversal.into_records())
}

impl RecordModel {
    pub(super) fn new(machines: usize) -> Self {
        Self { stores: vec![ModelStore::default(); machines], ..Self::default() }
    }

    /// Writes for a client. With `reached`, the write is not acknowledged, and only the machines with these
    /// bits store it.
    pub(super) fn write(&mut self, group: &WriteGroup, change: KeyChange, reached: Option<u8>) {
        let new = || Some(Bytes::from(self.last_version.to_string()));
        let values = match change {
            KeyChange::SetBoth => vec![new(), new()],
            KeyChange::SetFirst => vec![new()],
            KeyChange::DeleteFirst => vec![None],
            KeyChange::MoveToFirst => vec![new(), None],
        };
        let mut state = self.stores[group.primary].values();
        state[..values.len()].clone_from_slice(&values);
        if reached.is_none() {
            self.servable.clear();
            self.allowed[..values.len()].fill(Vec::new());
        }
        self.servable.push(state);
        self.has_crashed_amid_write |= reached.is_some();
        self.allowed.iter_mut().zip(&values).for_each(|(allowed, value)| allowed.push(value.clone()));
        self.order(
            group,
            KEYS.into_iter().zip(values).map(|(key, value)| record(key, value)).collect(),
            reached,
        );
    }

    fn order(&mut self, group: &WriteGroup, mut records: Vec<Record>, reached: Option<u8>) {
        let published = self.last_version.max(first_version(group.term));
        records.iter_mut().zip(published + 1..).for_each(|(record, version)| record.version = version);
        self.last_version = published + records.len() as u64;
        for &at in group.followers.iter().chain([&group.primary]) {
            if reached.is_none_or(|bits| bits >> at & 1 == 1) {
                self.stores[at].confirmed = published;
                self.stores[at].append(records.clone());
            }
        }
        if reached.is_none() {
            self.stores[group.primary].confirmed = self.last_version;
        }
    }

    /// Makes a copy equal to its primary. Returns `false` if that needs a write, and none is possible.
    pub(super) fn reconcile(&mut self, group: &WriteGroup, at: usize, may_write: bool) -> bool {
        let theirs = self.stores[at].state_at(u64::MAX);
        let pairs = self.stores[group.primary].state_at(u64::MAX).into_iter().zip(theirs);
        let superseding =
            Vec::from_iter(pairs.filter(|(mine, theirs)| mine.version < theirs.version).map(|it| it.0));
        if !superseding.is_empty() {
            if !may_write {
                return false;
            }
            self.order(group, superseding, None);
        }
        self.send(group.primary, at, 0);
        true
    }

    /// Copies the newest records above a version.
    pub(super) fn send(&mut self, from: usize, to: usize, after: u64) {
        let records = self.stores[from].newest().filter(|record| record.version > after);
        self.stores[to].append(records);
    }

    pub(super) fn merge_by_value(&mut self, group: &WriteGroup, at: usize, unmerged: OlderGeneration) {
        for theirs in self.stores[at].newest() {
            let store = &self.stores[group.primary];
            let mine = store.newest().find(|mine| mine.key == theirs.key);
            let origin = mine.as_ref().and_then(|mine| store.origins.get(&mine.version)).copied();
            let rule = MergeRule { unmerged, common: None };
            // This tombstone stands for the origin that a node gives to the deletion of an absent key.
            let is_deletion = mine.is_none() && theirs.value.is_none();
            if is_deletion || rule.judge(&LocalKey::new(mine, origin), &theirs) == MergeVerdict::Write {
                let origin = RecordVersion(theirs.version);
                self.order(group, vec![theirs], None);
                for store in &mut self.stores {
                    store.origins.insert(self.last_version, origin);
                }
            }
        }
    }

    pub(super) fn tail(&self, at: usize) -> Tail {
        let store = &self.stores[at];
        let [stored, horizon, confirmed] = [store.highest(), 0, store.confirmed].map(RecordVersion);
        tail_of(stored, horizon, confirmed, store.digest_at(u64::MAX))
    }

    /// Lets a copy take the records of its sources.
    pub(super) fn recover(
        &mut self,
        at: usize,
        sources: &[usize],
        starts: &[TermStart],
        evidence: Evidence,
    ) -> Result<(), WaitReason> {
        let stores = Vec::from_iter([at].iter().chain(sources).map(|it| self.stores[*it].clone()));
        let own = stores[0].inventory();
        let mut inventories = Inventories::new(starts);
        inventories.add_own(own.iter().copied());
        sources.iter().for_each(|it| inventories.add_source(*it, &own, &self.stores[*it].inventory()));
        let plan = inventories.plan();
        let found = reversals(&plan, evidence, &stores);
        let whole =
            reversals(&plan, evidence, &Vec::from_iter(stores.iter().map(ModelStore::without_compactions)));
        if found != whole {
            self.fault.get_or_insert(format!("after a compaction a recovery finds {found:?}, not {whole:?}"));
        }
        // A give-up takes only the strays of collections back.
        if evidence == Evidence::DigestOfBase {
            self.stores[at].append(found?.into_values());
        }
        for newer in plan.newer() {
            let taken = self.stores[newer.source].newest().find(|it| ListedRecord::from(it) == newer.record);
            self.stores[at].append(taken);
        }
        Ok(())
    }

    /// Lets a client read both keys.
    pub(super) fn read(&mut self, primary: usize) {
        let served = self.stores[primary].values();
        if !self.servable.contains(&served) {
            self.fault
                .get_or_insert(format!("the primary serves {served:?}, not one of {:?}", self.servable));
        }
        self.servable = vec![served];
    }

    pub(super) fn check_acknowledged(&self, primary: usize) -> Result<(), String> {
        let served = self.stores[primary].values();
        if served.iter().zip(&self.allowed).all(|(value, allowed)| allowed.contains(value)) {
            return Ok(());
        }
        Err(format!("the keys end as {served:?}, and may be {:?}", self.allowed))
    }

    /// Hashes all that later events depend on. Of versions, only their order counts.
    pub(super) fn hash_shape(&self, starts: &[TermStart], hasher: &mut DefaultHasher) {
        let versions =
            BTreeSet::from_iter(self.stores.iter().flat_map(|it| &it.records).map(|it| it.version));
        let rank = |version: u64| versions.range(..=version).count();
        let mut values = vec![None];
        let mut name = |value: &Option<Bytes>| {
            values.iter().position(|known| known == value).unwrap_or_else(|| {
                values.push(value.clone());
                values.len() - 1
            })
        };
        for store in &self.stores {
            (store.records.len(), rank(store.confirmed)).hash(hasher);
            for Record { key, version, value, .. } in &store.records {
                (key, rank(*version), name(value), store.origins.get(version).map(|it| rank(it.0)))
                    .hash(hasher);
            }
        }
        for list in self.servable.iter().map(|it| &it[..]).chain(self.allowed.iter().map(Vec::as_slice)) {
            Vec::from_iter(list.iter().map(&mut name)).hash(hasher);
        }
        for TermStart { term, tail, holders } in starts {
            ([first_version(*term), tail.after, tail.highest].map(rank), holders).hash(hasher);
        }
        (self.unshared.is_some(), self.has_crashed_amid_write).hash(hasher);
    }
}

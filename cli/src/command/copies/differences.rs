//! Names the keys in which the copies of a partition differ. A page stands for its collection.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use caskade_engine::slots::Partition;
use caskade_engine::spaces::{TreeId, is_alarm, is_internal, tree_of};
use caskade_engine::{Record, Version};
use caskade_kv::collection::Anchor;
use redis::cmd;

use crate::client::{Addr, Client, ClientError};
use crate::collections::tree_id;
use crate::partitions::{STORED, read_page};

/// The live records of some copies of one partition.
#[derive(Default)]
pub(super) struct Differences {
    copies: Vec<HashMap<Bytes, Version>>,
    /// The stored key of each collection with pages, as any copy knows it.
    owners: HashMap<TreeId, Bytes>,
    /// The stored key of the collection that each alarm is for.
    alarms: HashMap<Bytes, Bytes>,
}

impl Differences {
    /// Reads the copy that a node has.
    pub(super) async fn read(&mut self, node: &Addr, partition: Partition) -> Result<(), ClientError> {
        let mut client = Client::connect(node).await?;
        client.ask::<()>(&cmd("READONLY")).await?;
        let (mut copy, mut after) = (HashMap::new(), Some(0));
        while let Some(version) = after {
            let mut command = cmd("CASK.CHANGES");
            command.arg(partition).arg("FROM").arg(version).arg(STORED);
            let page = read_page(client.ask(&command).await?);
            let page = page.ok_or_else(|| client.unreadable(&"it has another form than this build knows"))?;
            page.records.into_iter().for_each(|record| self.note(&mut copy, record));
            after = page.digest.is_none().then_some(page.up_to);
        }
        self.copies.push(copy);
        Ok(())
    }

    fn note(&mut self, copy: &mut HashMap<Bytes, Version>, record: Record) {
        let Some(value) = &record.value else {
            copy.remove(&record.key);
            return;
        };
        self.owners.extend(tree_id(&record).map(|id| (id, record.key.clone())));
        if let Some(((id, None), anchor)) = tree_of(&record.key).zip(Anchor::decode(value)) {
            self.owners.entry(id).or_insert(anchor.owner);
        }
        self.alarms.extend(is_alarm(&record.key).then(|| (record.key.clone(), value.clone())));
        copy.insert(record.key, record.version);
    }

    /// Returns the stored keys of the clients that differ themselves, or in a page.
    pub(super) fn keys(&self) -> BTreeSet<&Bytes> {
        let all = self.copies.iter().flatten();
        let differing =
            all.filter(|(key, version)| self.copies.iter().any(|it| it.get(*key) != Some(version)));
        differing
            .filter_map(|(key, _)| match tree_of(key) {
                Some((id, _)) => self.owners.get(&id),
                None if is_internal(key) => self.alarms.get(key),
                None => Some(key),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use caskade_engine::spaces::{anchor_key, page_key};

    use super::*;

    #[test]
    fn page_that_differs_or_is_missing_is_named_by_its_collection() {
        let mut differences = Differences::default();
        for version in [1, 2] {
            let mut records =
                vec![(b"same".to_vec(), 1, Bytes::new()), (b"text".to_vec(), version, Bytes::new())];
            for (id, owner, version) in [(1, "changed", version), (2, "short", 1), (3, "whole", 1)] {
                records.push((anchor_key(5, id), 1, Anchor { ceiling: 16, owner: owner.into() }.encode()));
                records.push((page_key(5, id, 0), version, Bytes::new()));
            }
            records.extend((version == 1).then(|| (page_key(5, 2, 1), 1, Bytes::new())));
            let mut copy = HashMap::new();
            for (key, version, value) in records {
                let record =
                    Record { key: key.into(), version, expiry_ms: 0, user_flags: 0, value: Some(value) };
                differences.note(&mut copy, record);
            }
            differences.copies.push(copy);
        }
        assert_eq!(Vec::from_iter(differences.keys()), ["changed", "short", "text"]);
    }
}

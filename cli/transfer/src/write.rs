//! Writes records into a cluster by CASK.LOAD, with their expiry and flags, and tombstones by DEL: ordinary
//! writes, which the cluster orders and replicates.

use std::collections::BTreeMap;

use anyhow::bail;
use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::slots::{Partition, partition_of, slot_of};
use redis::{Cmd, Value};

use crate::client::ClientError;
use crate::delay;
use crate::router::{Batch, Router};

/// Maximum number of attempts per command.
const ATTEMPTS_MAX: u32 = 10;
/// Maximum number of records in one command: a node takes 1024 keys.
const RECORDS_MAX: usize = 1000;
/// Bytes of records in one command, unless one record is larger.
const COMMAND_BYTES: u64 = 1 << 20;

/// Records of one partition, which one command writes: values, or tombstones.
type Group<'a> = Vec<&'a Record>;
/// Keys that a node has rejected, each with its answer.
pub(crate) type Rejected = Vec<(Bytes, String)>;

/// Failure of one command of a write.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot write {keys} keys: {error}; the keys before them are written; repeat the command to continue"
)]
pub(crate) struct NotWritten {
    keys: usize,
    pub(crate) error: ClientError,
}

/// Writes records, and returns the number of written ones. The others have expired or, without `replace`,
/// their keys exist.
pub(crate) async fn write(router: &mut Router, records: &[Record], replace: bool) -> anyhow::Result<u64> {
    write_accepted(router, records, replace, None).await
}

/// Writes records like [`write()`]. With `rejected`, it continues after keys that the user may not write.
pub(crate) async fn write_accepted(
    router: &mut Router,
    records: &[Record],
    replace: bool,
    mut rejected: Option<&mut Rejected>,
) -> anyhow::Result<u64> {
    let mut written = 0;
    for round in rounds(records) {
        written += write_round(router, round, replace, rejected.as_deref_mut()).await?;
    }
    Ok(written)
}

/// Returns whether a node rejects a command for one of its keys, and would accept other keys.
pub(crate) fn concerns_a_key(error: &ClientError) -> bool {
    let ClientError::Refused { answer, .. } = error else { return false };
    answer.starts_with("NOPERM") && answer.ends_with(" key")
}

async fn write_round(
    router: &mut Router,
    mut left: Vec<Group<'_>>,
    replace: bool,
    mut rejected: Option<&mut Rejected>,
) -> anyhow::Result<u64> {
    let mut written = 0;
    for attempt in 1.. {
        let slots = left.iter().map(|group| group.first().map(|record| slot_of(&record.key))).collect();
        let command = |at: usize| left.get(at).map_or_else(Cmd::new, |group| command(group, replace));
        let (addr, batch) = (router.addr().clone(), Batch { slots, command: &command });
        let answers = delay::explained(&addr, router.ask_all(&batch)).await;
        let mut again = Vec::new();
        for (group, answer) in left.into_iter().zip(answers) {
            match answer {
                Ok(Value::Int(count)) => written += u64::try_from(count).unwrap_or(0),
                Err(error) if error.may_pass() && attempt < ATTEMPTS_MAX => again.push(group),
                Err(error) if let Some(rejected) = rejected.as_mut().filter(|_| concerns_a_key(&error)) => {
                    match group.as_slice() {
                        [record] => rejected.push((record.key.clone(), error.cause())),
                        several => again.extend(several.iter().map(|record| vec![*record])),
                    }
                }
                Err(error) => bail!(NotWritten { keys: group.len(), error }),
                Ok(other) => bail!("the node answered CASK.LOAD with {other:?}; use a node of this version"),
            }
        }
        if again.is_empty() {
            break;
        }
        left = again;
    }
    Ok(written)
}

/// Divides records into rounds of commands, one for each partition: a node compares the keys of a command
/// with all that are being written in the partition.
fn rounds(records: &[Record]) -> Vec<Vec<Group<'_>>> {
    let mut partitions: BTreeMap<(Partition, Option<u16>), Vec<&Record>> = BTreeMap::new();
    for record in records {
        // A node that redirects its clients takes DEL with keys of one slot only.
        let slot = record.value.is_none().then(|| slot_of(&record.key));
        partitions.entry((partition_of(&record.key), slot)).or_default().push(record);
    }
    let mut rounds: Vec<Vec<Group<'_>>> = Vec::new();
    for records in partitions.into_values() {
        for (place, group) in groups(records).into_iter().enumerate() {
            match rounds.get_mut(place) {
                Some(round) => round.push(group),
                None => rounds.push(vec![group]),
            }
        }
    }
    rounds
}

/// Divides records of a partition into those of one command each.
fn groups(records: Vec<&Record>) -> Vec<Group<'_>> {
    let (mut groups, mut bytes) = (Vec::<Group<'_>>::new(), 0);
    for record in records {
        bytes += record.stored_bytes();
        match groups.last_mut() {
            Some(group) if group.len() < RECORDS_MAX && bytes <= COMMAND_BYTES => group.push(record),
            _ => {
                groups.push(vec![record]);
                bytes = record.stored_bytes();
            }
        }
    }
    groups
}

fn command(records: &[&Record], replace: bool) -> Cmd {
    if records.iter().all(|record| record.value.is_none()) {
        let keys = records.iter().map(|record| &record.key[..]);
        return redis::cmd("DEL").arg(keys.collect::<Vec<_>>()).to_owned();
    }
    let mut command = redis::cmd("CASK.LOAD");
    command.arg(if replace { "REPLACE" } else { "KEEP" });
    for record in records {
        let value = record.value.as_deref().unwrap_or_default();
        command.arg(&record.key[..]).arg(record.expiry_ms).arg(record.user_flags).arg(value);
    }
    command
}

pub(crate) fn tombstone(name: &Bytes) -> Record {
    Record { key: name.clone(), version: 0, expiry_ms: 0, user_flags: 0, value: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_have_records_of_one_partition_and_a_bounded_size() {
        let record = |key: String, len| Record {
            key: key.into(),
            version: 0,
            expiry_ms: 0,
            user_flags: 0,
            value: Some(vec![b'x'; len].into()),
        };
        let lens = |records: &[Record]| {
            let rounds = rounds(records);
            rounds.iter().map(|round| round.iter().map(Vec::len).collect()).collect::<Vec<Vec<_>>>()
        };
        let many = |tag: &str| (0..1500).map(|at| record(format!("{{{tag}}}{at}"), 1)).collect::<Vec<_>>();
        let mixed: Vec<Record> = many("a").into_iter().zip(many("b")).flat_map(|(a, b)| [a, b]).collect();
        assert_eq!(lens(&mixed), [[RECORDS_MAX, RECORDS_MAX], [500, 500]]);
        let large = record("{a}large".to_owned(), 2 << 20);
        assert_eq!(
            lens(&[record("{a}".to_owned(), 1), large, record("{a}x".to_owned(), 1)]),
            [[1], [1], [1]]
        );
        assert_eq!(lens(&[]), Vec::<Vec<usize>>::new());
    }
}

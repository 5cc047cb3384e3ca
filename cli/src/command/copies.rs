//! `key where` and `verify`: where the copies of the data are, and whether they are equal.

mod differences;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::time::Duration;

use anyhow::Context as _;
use caskade_api::{MemberStatus, RingView, Status};
use caskade_engine::slots::{all_partitions, partition_of, slot_of};
use caskade_kv::collection::Kind;
use caskade_transfer::undo::stored_key;
use redis::cmd;
use serde_json::{Value, json};

use self::differences::Differences;
use crate::client::{Addr, Client, ClientError};
use crate::collections::names::{Key, Keys, NAMED_MAX};
use crate::collections::{len, present};
use crate::exit::Exit;
use crate::members::{self, Answer, Copy};
use crate::output::{Output, count, json_bytes, note, row, table};
use crate::router::Router;

/// Comparisons after which copies that differed each time are reported. Copies of a partition that is written
/// to differ for a moment.
const COMPARISONS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(300);
/// Maximum number of the records of differing copies that are read, to name their keys.
const READ_RECORDS_MAX: u64 = 1 << 20;

/// Runs `key where`.
pub(crate) async fn key(addr: &Addr, key: &OsStr, out: &mut Output) -> anyhow::Result<Exit> {
    let bytes = key.as_encoded_bytes();
    let mut client = Client::connect(addr).await?;
    let status = client.question(&cmd("CASK.STATUS")).await?;
    let ring = client.question(&cmd("CASK.RING")).await?;
    let (status, ring): (Status, RingView) = (client.read(&status)?, client.read(&ring)?);
    let stored = stored_key(addr, bytes).await?;
    let slot = slot_of(&stored);
    let partition = ring.partitions.get(usize::from(partition_of(&stored)));
    let partition = partition.context("the node named no partitions: it is starting")?;
    let found = describe(&mut Router::new(addr), bytes).await?;
    let copies = members::copies_of(partition, &ring, &status);
    if out.json {
        let copies: Vec<Value> = copies
            .iter()
            .map(|copy| json!({ "node": copy.node, "client_addr": copy.addr, "role": copy.role }))
            .collect();
        let value = found.as_ref().map(|(_, json)| json);
        let place = json!({
            "key": json_bytes(bytes), "slot": slot, "partition": partition.partition, "term": partition.term,
            "copies": copies, "value": value,
        });
        out.line(&place.to_string())?;
    } else {
        out.raw(row("slot", slot).as_bytes())?;
        out.raw(row("partition", format!("{}, term {}", partition.partition, partition.term)).as_bytes())?;
        for copy in copies {
            out.raw(
                row(&copy.role_name, format!("{}  {}", status.name_of(&copy.node), copy.addr)).as_bytes(),
            )?;
        }
        out.raw(row("value", found.as_ref().map_or("absent", |(text, _)| text)).as_bytes())?;
    }
    Ok(Exit::yes(found.is_some()))
}

/// Returns size and version of a key's value, as text and as JSON; `None` if the key is absent.
async fn describe(router: &mut Router, key: &[u8]) -> anyhow::Result<Option<(String, Value)>> {
    match router.ask(cmd("CASK.GETV").arg(key), Some(slot_of(key))).await {
        Err(ClientError::Refused { answer, .. }) if answer.starts_with("WRONGTYPE") => {
            let Some(head) = present::read(router, &[key]).await?.pop().flatten() else { return Ok(None) };
            let kind = Kind::of(head.user_flags).map_or("string", Kind::name);
            let (len, version) =
                (len(&head).context("the key has changed; repeat the command")?, head.version);
            let text = format!("a {kind} of {} elements, version {version}", count(len));
            Ok(Some((text, json!({ "type": kind, "count": len, "version": version }))))
        }
        answer => {
            let found: Option<(Vec<u8>, u64)> =
                redis::from_redis_value(answer?).context("cannot read the answer of CASK.GETV")?;
            Ok(found.map(|(value, version)| {
                let json = json!({ "bytes": value.len(), "version": version });
                (format!("{} bytes, version {version}", value.len()), json)
            }))
        }
    }
}

/// The copies of all partitions, as far as their nodes can be asked.
#[derive(Default)]
struct Copies {
    /// The in-sync copies on nodes that are up, by partition, each with the name of its node.
    read: BTreeMap<usize, Vec<(String, Copy)>>,
    /// Partitions with any other copy.
    incomplete: Vec<usize>,
    /// The members that are down.
    down: Vec<MemberStatus>,
    /// The members that are up.
    up: Vec<MemberStatus>,
}

/// Runs `verify`: compares the digests of all copies. The answer is yes only if none was left out.
pub(crate) async fn verify(addr: &Addr, out: &mut Output) -> anyhow::Result<Exit> {
    let mut suspects: Option<BTreeMap<usize, Vec<(String, Copy)>>> = None;
    let (mut compared, mut left_out) = (0, Copies::default());
    for comparison in 0..COMPARISONS {
        if comparison > 0 {
            tokio::time::sleep(PAUSE).await;
        }
        left_out = read_copies(addr).await?;
        let all = std::mem::take(&mut left_out.read);
        compared = all.len();
        let unequal = all.into_iter().filter(|(partition, copies)| {
            let before = suspects.as_ref().is_none_or(|suspects| suspects.contains_key(partition));
            before && differ(copies)
        });
        let unequal: BTreeMap<_, _> = unequal.collect();
        let none = unequal.is_empty();
        suspects = Some(unequal);
        if none {
            break;
        }
    }
    let unequal = suspects.unwrap_or_default();
    let Copies { incomplete, down, up, .. } = left_out;
    let mut keys = Keys::default();
    // The partitions are the answer, also for a user who may not read their records.
    if !unequal.is_empty()
        && let Err(error) = name_keys(addr, &up, &unequal, &mut keys).await
    {
        note(&format!("cannot name the keys that differ: {}", error.cause()));
    }
    let is_complete = incomplete.is_empty() && down.is_empty();
    if out.json {
        let different: Vec<usize> = unequal.keys().copied().collect();
        let down: Vec<&str> = down.iter().map(|member| member.client_addr.as_str()).collect();
        let json = json!({
            "partitions": compared, "different": different, "incomplete": incomplete, "down": down,
            "different_keys": keys.json(NAMED_MAX),
        });
        out.line(&json.to_string())?;
    } else if unequal.is_empty() && is_complete {
        out.line(&format!("all copies of {} partitions are equal", count(compared as u64)))?;
    } else if unequal.is_empty() {
        out.line("the copies that were compared do not differ")?;
    } else {
        let rows = unequal.iter().flat_map(|(partition, copies)| {
            copies.iter().map(|(node, (role, keys, digest, _))| {
                vec![partition.to_string(), node.clone(), role.clone(), count(*keys), digest.clone()]
            })
        });
        out.line(&table(&[">PARTITION", "NODE", "ROLE", ">RECORDS", "DIGEST"], rows))?;
        if keys.count > 0 {
            out.line(&format!("keys that differ, or whose pages do: {}", keys.text()))?;
        }
        out.line(
            "these copies differ; the nodes compare copies and repair them by themselves: `caskctl tasks`",
        )?;
    }
    if !out.json && !is_complete {
        let down: String = down.iter().map(|node| format!("; node {} is down", node.label())).collect();
        out.line(&format!(
            "{} partitions have a copy that is away or syncing, and was not compared{down}; repeat the \
             command after `caskctl wait healthy`",
            count(incomplete.len() as u64)
        ))?;
    }
    Ok(Exit::yes(unequal.is_empty() && is_complete))
}

/// Reads the copies of partitions that differ, as far as they are small, and notes the keys that do.
async fn name_keys(
    addr: &Addr,
    up: &[MemberStatus],
    unequal: &BTreeMap<usize, Vec<(String, Copy)>>,
    keys: &mut Keys,
) -> Result<(), ClientError> {
    let (databases, mut left) = (Client::connect(addr).await?.databases().await?, READ_RECORDS_MAX);
    for partition in all_partitions() {
        let Some(copies) = unequal.get(&usize::from(partition)) else { continue };
        let Some(rest) = left.checked_sub(copies.iter().map(|(_, (_, records, ..))| records).sum()) else {
            continue;
        };
        left = rest;
        let mut differences = Differences::default();
        let nodes = up.iter().filter(|member| copies.iter().any(|(node, _)| node == member.label()));
        for address in Vec::from_iter(nodes.filter_map(|member| member.client_addr.parse().ok())) {
            differences.read(&addr.at(address), partition).await?;
        }
        let differing = differences.keys().into_iter().filter_map(|stored| Key::of(&databases, stored));
        differing.for_each(|key| keys.note(&key));
    }
    Ok(())
}

/// Asks all nodes that are up for their copies.
async fn read_copies(addr: &Addr) -> anyhow::Result<Copies> {
    let mut client = Client::connect(addr).await?;
    let status = client.question(&cmd("CASK.STATUS")).await?;
    let status: Status = client.read(&status)?;
    let (up, down): (Vec<_>, Vec<_>) = status.members.into_iter().partition(|member| member.state == "up");
    let ring = client.question(&cmd("CASK.RING")).await?;
    let ring: RingView = client.read(&ring)?;
    let is_in_sync = |partition: usize, node: &str| {
        let replicas = ring.partitions.get(partition).map_or(&[][..], |partition| &partition.replicas);
        let is = |(share, role): &(usize, String)| {
            role == "in-sync" && ring.shares.get(*share).is_some_and(|share| share.id == node)
        };
        replicas.iter().any(is)
    };
    let question = |mut client: Client| async move {
        let answer = client.question(&cmd("CASK.DIGESTS")).await?;
        client.read::<Vec<Option<Copy>>>(&answer)
    };
    let mut all: BTreeMap<usize, Vec<(String, Copy)>> = BTreeMap::new();
    for Answer { member, answer } in members::ask(addr, up.clone(), question).await {
        let copies = answer.map_err(anyhow::Error::msg);
        let copies = copies.with_context(|| format!("node {} does not answer", member.label()))?;
        for (partition, copy) in copies.into_iter().enumerate() {
            let copy = copy.filter(|_| is_in_sync(partition, &member.id));
            all.entry(partition).or_default().extend(copy.map(|copy| (member.label().to_owned(), copy)));
        }
    }
    let is_incomplete = |partition: &usize| {
        let replicas = ring.partitions.get(*partition).map_or(0, |partition| partition.replicas.len());
        all.get(partition).map_or(0, Vec::len) < replicas.max(1)
    };
    let incomplete = all_partitions().map(usize::from).filter(is_incomplete).collect();
    Ok(Copies { read: all, incomplete, down, up })
}

fn differ(copies: &[(String, Copy)]) -> bool {
    let mut digests = copies.iter().map(|(_, (_, keys, digest, _))| (keys, digest));
    let first = digests.next();
    digests.any(|digest| Some(digest) != first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_equal_if_keys_and_digests_are() {
        let copy = |keys, digest: &str| ("n".to_owned(), ("in-sync".to_owned(), keys, digest.to_owned(), 0));
        assert!(!differ(&[]) && !differ(&[copy(1, "a")]) && !differ(&[copy(1, "a"), copy(1, "a")]));
        assert!(differ(&[copy(1, "a"), copy(1, "b")]) && differ(&[copy(1, "a"), copy(2, "a")]));
    }
}

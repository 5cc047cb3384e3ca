//! The conditions under which a database with keys may move: the nodes, the spare database, and the room.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use caskade_api::databases::Databases;
use caskade_api::{NodeRow, Nodes, Status};
use caskade_client::units;
use redis::cmd;

use crate::client::{Addr, Client};
use crate::members;

/// Time after a move for which its spare database is not used for another one, in milliseconds. A write of
/// the former mover may still be on its way: this is longer than any `request_timeout_ms`.
const REST_MS: u64 = 15 * 60_000;
/// Room that a copy needs in percent of its bytes: it also gets the writes of the move's time.
const ROOM_PERCENT: u64 = 125;

/// Returns the status of the cluster, if all its nodes are up.
pub(super) async fn nodes(addr: &Addr, client: &mut Client) -> anyhow::Result<Status> {
    let status = members::status(client).await?;
    if let Some(absent) = status.members.iter().find(|member| member.state != "up") {
        bail!(
            "node {} is {}, and a move needs all nodes; nothing was changed; start it, or remove it",
            absent.label(),
            absent.state
        );
    }
    addr.learn(status.members.iter().filter_map(|member| member.client_addr.parse().ok()));
    Ok(status)
}

/// Checks that the cluster has the databases that the arguments name.
pub(super) fn numbers(databases: &Databases, number: u16, spare: Option<u16>) -> anyhow::Result<()> {
    let last = databases.count.saturating_sub(1);
    ensure!(number <= last, "there is no database {number}; nothing was changed; name one from 0 to {last}");
    if let Some(spare) = spare.filter(|spare| *spare > last) {
        bail!("--spare {spare} names no database; nothing was changed; name an empty one from 1 to {last}");
    }
    Ok(())
}

/// Returns the end of a message, with the advice for a node that is not up; nothing if none is known.
pub(super) async fn about_absent_node(addr: &Addr) -> String {
    let status = async { members::status(&mut Client::connect(addr).await.ok()?).await.ok() };
    let members = status.await.map(|status| status.members).unwrap_or_default();
    members.iter().find(|member| member.state != "up").map_or_else(String::new, |absent| {
        format!("; node {} is {}, and a move needs all nodes, so start it", absent.label(), absent.state)
    })
}

/// Returns the named spare database, or the highest one that nobody uses. The nodes check that it is empty.
pub(super) async fn spare(
    addr: &Addr,
    client: &mut Client,
    databases: &Databases,
    named: Option<u16>,
) -> anyhow::Result<u16> {
    let limits = client.limits().await?.unwrap_or_default();
    let mut used: BTreeSet<u64> = limits.iter().map(|limit| limit.database.into()).collect();
    let rested_ms = client.time_ms().await?.saturating_sub(REST_MS);
    let rests = |spare: u16| databases.moved_after(rested_ms, |number| number == spare).is_some();
    if let Some(spare) = named {
        ensure!(
            !rests(spare),
            "database {spare} cannot be the spare one: a move has used it in the last 15 minutes, and a late \
             write may still arrive; nothing was changed; choose another, or wait"
        );
        ensure!(
            !used.contains(&spare.into()),
            "database {spare} cannot be the spare one: it has a limit; nothing was changed; choose another"
        );
        return Ok(spare);
    }
    used.extend(databases.together().map(u64::from));
    used.extend(client.info().await?.sizes().into_keys());
    for listed in members::send::<String>(addr, cmd("CLIENT").arg("LIST").to_owned()).await? {
        let clients = listed.answer.map_err(|why| {
            anyhow::anyhow!(
                "cannot list the clients of node {}: {why}; nothing was changed; name an unused database \
                 with --spare",
                listed.member.label()
            )
        })?;
        used.extend(clients.split(' ').filter_map(|field| field.strip_prefix("db=")?.parse::<u64>().ok()));
    }
    (1..databases.count).rev().find(|number| !used.contains(&u64::from(*number)) && !rests(*number)).context(
        "every database has keys, a client or a limit, is kept together, or was used by a move in the last \
         15 minutes, so none can take the copy; nothing was changed; raise the setting `databases`, or name \
         an empty one with --spare",
    )
}

/// Checks that the nodes have room for a second copy of a database with so many bytes.
pub(super) async fn room(addr: &Addr, status: &Status, bytes: u64, is_together: bool) -> anyhow::Result<()> {
    let mut client = Client::connect(addr).await?;
    let answer = client.question(&cmd("CASK.NODES")).await?;
    let Nodes { nodes, .. } = client.read(&answer)?;
    let copies = (!is_together).then_some(status.replication_factor);
    for node in &nodes {
        let needed = needed_bytes(node, bytes, copies);
        let free = node.disk_free_bytes.saturating_sub(node.disk_minimum_bytes);
        ensure!(
            needed <= free || node.disk_total_bytes == 0,
            "node {} may need {} for the copy, and has room for {}; free its disk, and repeat the command",
            status.name_of(&node.id),
            units::bytes(needed as f64),
            units::bytes(free as f64)
        );
    }
    Ok(())
}

/// Returns the room that a node needs. `copies`: their number for spread keys. `None`: the keys are kept
/// together, and the ring may give them to any node with data.
fn needed_bytes(node: &NodeRow, bytes: u64, copies: Option<u8>) -> u64 {
    let share = copies.map_or(node.ring_share.ceil(), |copies| node.ring_share * f64::from(copies));
    (bytes as f64 * share.min(1.0)) as u64 * ROOM_PERCENT / 100
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_needs_room_for_its_share_of_spread_keys_and_for_all_that_are_kept_together() {
        let node = |ring_share| NodeRow { ring_share, ..NodeRow::default() };
        assert_eq!(needed_bytes(&node(0.25), 800, Some(2)), 500);
        assert_eq!(needed_bytes(&node(0.25), 800, None), 1000);
        assert_eq!(needed_bytes(&node(1.0), 800, Some(2)), 1000);
        assert_eq!(needed_bytes(&node(0.0), 800, None), 0);
    }
}

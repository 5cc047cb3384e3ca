//! `node can-stop`: whether the other nodes serve all keys without a given one.

use anyhow::Context as _;
use caskade_api::advice::{MORE_COPIES, OTHER_MACHINE};
use caskade_api::{MemberStatus, NodeCondition, Nodes, PartitionView, RingView, Status};
use redis::cmd;
use serde_json::json;

use crate::client::{Addr, Client};
use crate::command::{config, health};
use crate::exit::Exit;
use crate::output::{Output, count};

/// Runs the command.
pub(super) async fn run(addr: &Addr, node: &str, out: &mut Output) -> anyhow::Result<Exit> {
    let (status, nodes) = health::ask(addr).await?;
    let mut client = Client::connect(addr).await?;
    let ring = client.question(&cmd("CASK.RING")).await?;
    let member = status.member_named(node).map_err(anyhow::Error::msg)?;
    let member =
        member.with_context(|| format!("no member is named '{node}'; `caskctl nodes` lists them"))?;
    // Each node may have its own value, and older releases have none.
    let mut answers = config::ask_all(addr, "min_replicas_to_write").await?;
    answers.retain(|it| it.member.id != member.id);
    let settings = answers.iter().filter_map(|it| it.answer.as_ref().ok()).flatten();
    let is_auto = settings.clone().any(|(_, it)| it.value == "auto");
    let mut followers_min = settings.map(|(_, it)| status.followers_min(&it.value)).max().unwrap_or(0);
    // While TLS or the password changes, only the peer port of a node is in reach. Its report has the value.
    answers.retain(|it| {
        let is_out_of_reach = it.answer.as_ref().is_err_and(|why| !why.contains("NOPERM"));
        let row = nodes.nodes.iter().find(|row| is_out_of_reach && row.id == it.member.id);
        let reported = row.and_then(|row| row.followers_min);
        followers_min = followers_min.max(reported.unwrap_or(0));
        reported.is_none()
    });
    let unread = answers.iter().find_map(config::failure).filter(|_| member.state != "down");
    let obstacle = obstacle(member, &status, &nodes, &client.read(&ring)?, (followers_min, is_auto))
        .or(unread.map(|node| format!("the settings of {node} cannot be read; see `caskctl doctor`")));
    let text = match &obstacle {
        None if member.state == "down" => format!("node {} is down already", member.label()),
        None => format!("node {} can stop now", member.label()),
        Some(reason) => format!("node {} must not stop now: {reason}", member.label()),
    };
    out.either(&text, &json!({ "can_stop": obstacle.is_none(), "text": text }))?;
    out.flush()?;
    Ok(Exit::yes(obstacle.is_none()))
}

/// Returns the reason against the stop of a member, with the remedy.
fn obstacle(
    member: &MemberStatus,
    status: &Status,
    nodes: &Nodes,
    ring: &RingView,
    (followers_min, is_auto): (usize, bool),
) -> Option<String> {
    if status.lacks_lease() {
        return Some("the asked node has no lease, and so no present state; see `caskctl doctor`".to_owned());
    }
    if member.state == "down" {
        return None;
    }
    // A drained node may be about to stop.
    let stays = |other: &&MemberStatus| {
        let age_ms = nodes.nodes.iter().find(|row| row.id == other.id).and_then(|row| row.report_age_ms);
        let is_silent = NodeCondition::of_member(other, age_ms, status) == NodeCondition::Silent;
        other.id != member.id && other.state == "up" && !other.draining && !is_silent
    };
    let staying = Vec::from_iter(status.members.iter().filter(stays).map(|other| &other.id));
    let votes = status.voters.iter().filter(|voter| staying.contains(voter)).count();
    // The only voter of two nodes passes its vote on.
    let passes_vote = status.members.len() == 2 && !staying.is_empty();
    if 2 * votes <= status.voters.len() && !passes_vote {
        return Some(format!(
            "only {votes} of {} voters would be left; start or undrain the others first",
            status.voters.len()
        ));
    }
    let remaining = || status.members.iter().filter(stays);
    // A witness may stop if writes fail with it, too.
    if (member.weight > 0 || status.followers_among(remaining().chain([member])) >= followers_min)
        && remaining().any(|other| other.weight > 0)
        && status.followers_among(remaining()) < followers_min
    {
        return Some(format!(
            "writes would fail, because min_replicas_to_write is {followers_min}; {MORE_COPIES}"
        ));
    }
    if is_auto && status.lacks_second_machine(remaining()) {
        return Some(format!(
            "writes would fail, because the other nodes share one machine; {OTHER_MACHINE}"
        ));
    }
    let needs_it = |partition: &&PartitionView| {
        let copies =
            || partition.replicas.iter().filter_map(|(at, role)| Some((&ring.shares.get(*at)?.id, role)));
        copies().any(|(id, _)| *id == member.id)
            && !copies().any(|(id, role)| role == "in-sync" && staying.contains(&id))
    };
    let needed = ring.partitions.iter().filter(needs_it).count() as u64;
    (needed > 0).then(|| {
        format!("{} partitions have no other complete copy; wait with `caskctl wait healthy`", count(needed))
    })
}

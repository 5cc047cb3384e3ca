//! The checks of members and their copies, whose remedies name a node.

use super::{Advised, Examined, Member};
use crate::{DISK_OVERDUE, MemberStatus, Task, advice};

/// Leaves out a node whose disk is overdue: it runs, and `disk-overdue` has the advice for it.
pub(super) fn node_down(of: &Examined) -> Vec<Advised> {
    let overdue = |id: &str| of.nodes.nodes.iter().any(|row| row.id == id && row.disk_state == DISK_OVERDUE);
    let down = of.status.members.iter().filter(|member| member.state == "down" && !overdue(&member.id));
    let advised = |member: &MemberStatus| Advised {
        cause: format!("node {} is down", member.label()),
        remedy: advice::for_down_node(member, &of.status, &of.nodes),
    };
    down.map(advised).collect()
}

/// Leaves out a node that is down: a planned stop drains it, and its next start ends that.
pub(super) fn drained(of: &Examined) -> Vec<Advised> {
    let advised = |member: &MemberStatus| Advised {
        cause: format!("node {} is drained: it is primary of no partition", member.label()),
        remedy: format!(
            "end it with `caskctl node undrain {}` when the maintenance is over",
            advice::argument(member)
        ),
    };
    of.status.members.iter().filter(|member| member.draining && member.state == "up").map(advised).collect()
}

pub(super) fn node_unreachable(of: &Examined) -> Vec<Advised> {
    let advised = |(id, member): (&String, &Member)| {
        let reason = member.unreachable.as_ref()?;
        Some(Advised {
            cause: format!("node {} does not answer this machine: {reason}", of.status.name_of(id)),
            remedy: remedy_for_silence(reason).to_owned(),
        })
    };
    of.members.iter().filter_map(advised).collect()
}

/// Returns the remedy for the error with which a request to a member has failed.
fn remedy_for_silence(reason: &str) -> &'static str {
    let reason = reason.to_ascii_lowercase();
    let has_any = |words: &[&str]| words.iter().any(|word| reason.contains(word));
    if has_any(&["connection refused", "connection reset", "connection lost", "broken pipe"]) {
        "its process has probably just ended: run `caskctl doctor` again in a few seconds, when the cluster \
         has noticed it\nif the node then still counts as up, set its advertise_clients"
    } else if has_any(&["auth", "pass", "perm", "log in"]) {
        "give all nodes the same users and passwords, and log in as an administrator"
    } else {
        "check that its process runs, and that this machine can reach its client port; set advertise_clients \
         if the address is wrong"
    }
}

pub(super) fn under_replicated(of: &Examined) -> Vec<Advised> {
    let partitions = match of.status.partitions_under_replicated {
        0 => return Vec::new(),
        1 => "1 partition".to_owned(),
        count => format!("{count} partitions"),
    };
    let remedy = match remedy_without_copying(of) {
        Some(remedy) => format!("no copy is being made: {remedy}"),
        None => "wait for the copies: `caskctl tasks` shows them".to_owned(),
    };
    vec![Advised { cause: format!("{partitions} with fewer complete copies than they should have"), remedy }]
}

/// Returns the remedy for missing copies if waiting does not bring them.
fn remedy_without_copying(of: &Examined) -> Option<String> {
    let status = &of.status;
    let copies = |task: &Task| ["migration", "return", "rebuild"].contains(&task.kind.as_str());
    let down = status.members.iter().find(|member| member.state == "down");
    // A witness gets no older records.
    let can_rebuild = status.partitions_with_stand_in > status.partitions_being_rebuilt
        && status.members.iter().filter(|member| member.state == "up" && member.weight > 0).count() > 1;
    Some(match (down, &status.plan) {
        _ if status.lacks_lease() => "start the voters that are down".to_owned(),
        (None, Some(plan)) if plan.paused => "continue the plan with `caskctl plan resume`".to_owned(),
        _ if status.tasks.iter().any(copies) => return None,
        (Some(node), _) if can_rebuild => format!(
            "start or replace node {}\nuntil then, `caskctl node rebuild {}` makes its copies on the other \
             nodes; that begins by itself after rebuild_delay_ms",
            node.label(),
            advice::argument(node)
        ),
        // The reports of the tasks arrive after the commit that starts them.
        (Some(_), _) if status.partitions_being_rebuilt > 0 => return None,
        (Some(node), _) => format!("start or replace node {}", node.label()),
        (None, _) => "if that lasts, `caskctl events` names the node that is slow or has no space".to_owned(),
    })
}

pub(super) fn too_few_nodes(of: &Examined) -> Vec<Advised> {
    let wanted = of.status.replication_factor;
    let nodes = of.status.members.iter().filter(|member| member.weight > 0).count();
    if of.status.copies_now >= wanted || nodes >= usize::from(wanted) {
        return Vec::new();
    }
    let remedy = advice::for_too_few_nodes(&of.status);
    vec![Advised {
        cause: format!("each key should have {wanted} copies, but can have only {nodes}"),
        remedy: remedy.unwrap_or_else(|| advice::start_further_node("", &of.status)),
    }]
}

pub(super) fn one_voter(of: &Examined) -> Vec<Advised> {
    if of.status.members.len() != 2 {
        return Vec::new();
    }
    vec![Advised {
        cause: "of two nodes only one votes: if it fails, the other one does not serve; if the other one \
                fails, writes have no second disk"
            .to_owned(),
        remedy: format!(
            "add a third node, so that the cluster survives the loss of any one; a witness with room for \
             the writes of an absence is enough; {}",
            advice::start_further_node(" --weight 0", &of.status)
        ),
    }]
}

pub(super) fn writes_refused(of: &Examined) -> Vec<Advised> {
    let demanded = of.setting("min_replicas_to_write").map(|(_, value)| of.status.followers_min(value));
    let up = || of.status.members.iter().filter(|member| member.state == "up");
    let is_auto = of.setting("min_replicas_to_write").any(|(_, value)| value == "auto");
    if is_auto && of.status.lacks_second_machine(up()) {
        let cause = "writes fail with NOREPLICAS: all nodes that are up share one machine".to_owned();
        return vec![Advised { cause, remedy: advice::OTHER_MACHINE.to_owned() }];
    }
    let followers = of.status.followers_among(up());
    let Some(demanded) = demanded.max().filter(|demanded| *demanded > followers) else { return Vec::new() };
    let cause = format!(
        "writes fail with NOREPLICAS: min_replicas_to_write is {demanded}, but the cluster can meet only \
         {followers}"
    );
    let remedy = format!(
        "start the data nodes that are down, and keep the setting below the number of copies\nor add a \
         witness (weight = 0)\nor accept fewer copies: \
         `caskctl config set min_replicas_to_write {followers} --all`"
    );
    vec![Advised { cause, remedy }]
}

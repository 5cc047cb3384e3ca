//! Answers to health checks.

use caskade_api::{Condition, Health, Nodes, Status};
use hyper::StatusCode;
use serde::Serialize;

use super::answer::{Answer, of_type, text};

/// Health of the node and of its cluster, as `/healthz` answers it.
#[derive(Serialize)]
struct Checked<'a> {
    #[serde(flatten)]
    cluster: Health,
    /// Whether the node should receive requests.
    ready: bool,
    /// The reason why it should not.
    #[serde(skip_serializing_if = "Option::is_none")]
    not_ready: Option<&'a str>,
    /// Warnings for the operator.
    warnings: Vec<String>,
}

/// Answers whether the node should receive requests.
pub(super) fn ready(not_ready: Option<&str>) -> Answer {
    match not_ready {
        None => text(StatusCode::OK, "ready\n"),
        Some(reason) => text(StatusCode::SERVICE_UNAVAILABLE, &format!("not ready: {reason}\n")),
    }
}

/// Answers whether the node serves a database that is kept together.
pub(super) fn primary(is_primary: bool) -> Answer {
    match is_primary {
        true => text(StatusCode::OK, "primary\n"),
        false => text(StatusCode::SERVICE_UNAVAILABLE, "not the primary of this database\n"),
    }
}

/// Answers the same as [`ready`], with the condition of the cluster, as JSON or as text. `permitted`: also
/// with all warnings, which say more about the machines than a stranger should know.
pub(super) fn describe(
    status: &Status,
    nodes: &Nodes,
    not_ready: Option<&str>,
    permitted: bool,
    json: bool,
) -> Answer {
    let code = if not_ready.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let cluster = if permitted { Health::of(status, nodes) } else { health_without_names(status, nodes) };
    let cluster = match cluster.condition {
        // The node may have a cluster in a directory that it has not opened yet.
        Condition::Starting => Health { text: "this node has not reached its cluster yet".into(), ..cluster },
        _ => cluster,
    };
    let warnings = if permitted { status.warnings.clone() } else { Vec::new() };
    let checked = Checked { cluster, ready: not_ready.is_none(), not_ready, warnings };
    if json && let Ok(body) = serde_json::to_string(&checked) {
        return of_type(code, "application/json", body);
    }
    let mut body = format!("{}: {}\n", checked.cluster.condition.word(), checked.cluster.text);
    let lines = not_ready.map(|reason| format!("this node is not ready: {reason}"));
    for line in lines.into_iter().chain(checked.warnings) {
        body.push_str(&format!("- {line}\n"));
    }
    text(code, &body)
}

/// Returns the health with ids in place of the nodes' names, which by default are their addresses.
fn health_without_names(status: &Status, nodes: &Nodes) -> Health {
    let (mut status, mut nodes) = (status.clone(), nodes.clone());
    status.members.iter_mut().for_each(|member| member.name.clear());
    nodes.nodes.iter_mut().for_each(|row| row.name.clear());
    Health::of(&status, &nodes)
}

/// Returns the reason why a load balancer should send this node no requests; `None` if there is no reason. A
/// node with a full disk stays ready: it still serves reads and deletes.
pub(super) fn not_ready(status: &Status) -> Option<&'static str> {
    let drained = status.members.iter().any(|member| member.id == status.node_id && member.draining);
    match status.state.as_str() {
        "serving" if drained => Some("it is drained"),
        "serving" => None,
        "stopping" => Some("it is stopping"),
        "no-lease" => Some(
            "it has no lease and serves none of its partitions until it reaches the coordinator, which needs \
             a majority of the voters; start the nodes that are down, and check the network",
        ),
        _ => Some("it is starting"),
    }
}

#[cfg(test)]
mod tests {
    use caskade_api::MemberStatus;

    use super::*;

    #[test]
    fn node_is_ready_while_it_serves_and_is_not_drained() {
        let status = |state: &str, draining| {
            let member = MemberStatus { id: "one".to_owned(), draining, ..MemberStatus::default() };
            Status {
                node_id: "one".to_owned(),
                state: state.to_owned(),
                members: vec![member],
                ..Status::default()
            }
        };
        assert_eq!(not_ready(&status("serving", false)), None);
        for (state, draining) in
            [("serving", true), ("stopping", false), ("no-lease", false), ("joining", false)]
        {
            assert!(not_ready(&status(state, draining)).is_some(), "{state} {draining}");
        }
    }
}

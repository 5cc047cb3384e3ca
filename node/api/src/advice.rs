//! The remedies that `caskctl doctor`, `health`, `wait` and the dashboard share.
//!
//! Invariant: each command stands in backticks and is complete, with the names and addresses of this cluster.
//! A remedy has one step in each line, and no full stop.

use std::net::SocketAddr;

use crate::sorting::IndexSort;
use crate::text::short;
use crate::{MemberStatus, NodeRow, Nodes, Status};

/// The warning in [`Status::warnings`] of a node that other machines reach without a cluster secret.
pub const NO_SECRET_WARNING: &str =
    "this node has no cluster secret: everyone who reaches its peer port is a peer";
/// The first words of each error of a node that has not finished its start. Cause and remedy follow.
pub const STILL_STARTING: &str = "this node is starting";
/// The remedy for a node without a lease.
pub const REGAIN_MAJORITY: &str = "start the voters that are down, and check the network between the nodes; \
    if a majority of the voters is lost for good, see docs/failures.md#loss-of-the-majority";
/// The remedy for partitions without a live primary.
pub const REGAIN_PRIMARIES: &str =
    "start the nodes that are down; if one is lost for good, see `caskctl partition give-up all`";
/// The remedy for damage that no reachable copy restores.
pub const REGAIN_RECORDS: &str =
    "start the nodes that have other copies, or accept the loss with `caskctl partition give-up all`";
/// The remedy for a disk that is low on space.
pub const FREE_SPACE: &str = "delete keys, enlarge the file system, or add a node";
/// The remedy for writes that have too few copies.
pub const MORE_COPIES: &str = "start the nodes that are down, add a witness (weight = 0), or accept one copy \
                               with min_replicas_to_write = 0";
/// The remedy for writes that would reach only one machine.
pub const OTHER_MACHINE: &str = "start a node or a witness (weight = 0) on another machine, or accept one \
                                 machine with min_replicas_to_write = 1";
/// The remedy for a wall clock that differs from cluster time.
pub const SET_CLOCK: &str =
    "correct the clock (NTP); expiry does not depend on one clock, but logs and certificates do";

/// The settings by which the replies to a client would depend on its node.
pub const SHARED_SETTINGS: [&str; 7] = [
    "redirect",
    "single_master",
    "databases",
    "sentinel_master",
    "atomic_keys",
    "notify_keyspace_events",
    "min_replicas_to_write",
];
/// Further settings that all nodes should share. Each has a check of its own.
pub const CHECKED_SETTINGS: [&str; 4] = ["sync", "index", "max_value_bytes", "request_timeout_ms"];

/// Distance from the port for clients to the port for HTTP, as in the defaults. Nodes do not announce the
/// latter.
const HTTP_PORT_OFFSET: u16 = 8;

/// Returns a word that a shell passes on unchanged.
pub fn quoted(word: &str) -> String {
    // No word of a shell can hold a zero byte.
    shlex::try_quote(word).map_or_else(|_| format!("{word:?}"), Into::into)
}

/// Returns the word by which a command names a member.
pub fn argument(member: &MemberStatus) -> String {
    // Such a name would be read as a flag.
    if member.label().starts_with('-') { short(&member.id).to_owned() } else { quoted(member.label()) }
}

/// Returns the steps that bring back a member that is down, or put another node in its place.
pub fn for_down_node(lost: &MemberStatus, status: &Status, nodes: &Nodes) -> String {
    // The name becomes ambiguous when the new node takes it.
    let old = short(&lost.id);
    let restart = "if its data directory exists, start it again as before: it fetches what it missed";
    let remove = format!("`caskctl plan remove {old} --commit`");
    if status.lacks_lease() {
        return format!("{restart}\nno node can take its place until a majority of the voters runs");
    }
    if let Some(new) = successor_of(lost, status) {
        return format!("node {} is taking its place: wait with `caskctl wait healthy`", new.label());
    }
    if lost.leaving {
        return format!("{restart}\nif it is lost for good, remove it: {remove}");
    }
    if lost.weight == 0 || lost.waiting {
        // It has no places in the ring that `plan replace` could pass on.
        let start = start_in_place_of(lost, lost.weight, status);
        return format!("{restart}\nif it is lost for good, remove it: {remove}\nthen {start}");
    }
    let replace = |new: &str| format!("`caskctl plan replace {old} {new} --commit`");
    if let Some(spare) = spare_for(lost, status, nodes) {
        let command = replace(&argument(spare));
        // The operator has started that node for this purpose, so the replacement is the likely remedy.
        return format!("if it is lost for good, give its place to the new node: {command}\n{restart}");
    }
    let start = start_in_place_of(lost, 0, status);
    let command = replace(&quoted(given_name(lost).unwrap_or(&lost.client_addr)));
    // Its former settings may name no peer, as those of a founder do. It would then not start.
    // A node that chooses its ports leaves those of every member, so it must name them.
    let ports: String = port_flags(lost)
        .map_or_else(String::new, |flags| format!("; if its settings name no ports, add{flags}"));
    let in_place = live_peer(status).map_or_else(String::new, |peer| {
        format!(
            "\nif only its disk is lost, start it with its settings, an empty data directory and --bootstrap \
             {}: it then takes its place without a command{ports}",
            quoted(&peer)
        )
    });
    let mut steps = format!(
        "{restart}{in_place}\nif it is lost for good, {start}\nwhen the new node is ready, give it the place \
         of the lost one: {command}"
    );
    if data_nodes(status) > usize::from(status.replication_factor) {
        steps.push_str(&format!("\nor continue with one node fewer: {remove}"));
    }
    steps
}

/// Returns the running node that is replacing a member at its address, unless keys wait for that member.
fn successor_of<'a>(lost: &MemberStatus, status: &'a Status) -> Option<&'a MemberStatus> {
    let is_replaced = lost.leaving && status.partitions_unavailable == 0;
    status.members.iter().find(|new| is_replaced && new.state == "up" && new.client_addr == lost.client_addr)
}

/// Returns the remedy if fewer members take data than each key should have copies.
pub fn for_too_few_nodes(status: &Status) -> Option<String> {
    let nodes = data_nodes(status);
    if nodes == 0 || nodes >= usize::from(status.replication_factor) {
        return None;
    }
    if status.members.iter().any(|member| member.waiting) {
        return Some("give the new nodes their data with `caskctl plan rebalance --commit`".to_owned());
    }
    Some(format!(
        "{}\nor accept fewer copies: `caskctl plan replicas {nodes} --commit`",
        start_further_node("", status)
    ))
}

/// Returns the step that adds a node with these flags, each after a blank.
pub(crate) fn start_further_node(flags: &str, status: &Status) -> String {
    // On loopback it chooses its ports.
    let shares_machine: bool = status.members.iter().any(|member| port_flags(member).is_some());
    let flags: String = format!("{flags} --data-dir caskade-data-{}", status.members.len() + 1);
    start(&flags, shares_machine.then_some(""), status)
}

/// Returns the step that starts an empty node with the name and zone of a lost one.
fn start_in_place_of(lost: &MemberStatus, weight: u32, status: &Status) -> String {
    let mut flags = format!(" --weight {weight}");
    if let Some(name) = given_name(lost) {
        flags.push_str(&format!(" --name={}", quoted(name)));
    }
    if !lost.zone.is_empty() {
        flags.push_str(&format!(" --zone={}", quoted(&lost.zone)));
    }
    flags.push_str(&format!(" --data-dir caskade-data-after-{}", short(&lost.id)));
    // With the addresses of the lost node, clients and the settings of other nodes stay valid.
    start(&flags, port_flags(lost).as_deref(), status)
}

/// Returns the peer address of a member that is up.
fn live_peer(status: &Status) -> Option<String> {
    let mut live: Vec<&MemberStatus> = status.members.iter().filter(|member| member.state == "up").collect();
    // The asked node runs for certain.
    live.index_sort_by_key(|member| member.id != status.node_id);
    live.into_iter().find_map(peer_address)
}

/// Returns the step that starts a node. `ports` has the flags for its ports; `None`: only the operator knows
/// its addresses.
fn start(flags: &str, ports: Option<&str>, status: &Status) -> String {
    let word = |flag: &str| flag.splitn(2, '=').map(quoted).collect::<Vec<_>>().join("=");
    let flags = status.shared_flags.iter().fold(flags.to_owned(), |all, flag| all + " " + &word(flag));
    let Some(peer) = live_peer(status) else {
        return format!("start a new node with a peer address of this cluster as --bootstrap, and{flags}");
    };
    let command = format!("`caskd --bootstrap {}{}{flags}`", quoted(&peer), ports.unwrap_or_default());
    // The answers of a node do not contain its secret or its passwords.
    match (status.lacks_secret, ports) {
        (true, Some(_)) => format!("start a new node: {command}"),
        (false, Some(_)) => format!("start a new node, and add your cluster secret and passwords: {command}"),
        (_, None) => {
            format!("start a new node, and add its addresses, cluster secret and passwords: {command}")
        }
    }
}

/// Returns a member without data that was started to replace a lost one. A witness has no data either, but
/// must stay a witness.
fn spare_for<'a>(lost: &MemberStatus, status: &'a Status, nodes: &Nodes) -> Option<&'a MemberStatus> {
    let row = |member: &MemberStatus| nodes.nodes.iter().find(|row| row.id == member.id);
    let silent_ms = row(lost).and_then(|row| row.report_age_ms).unwrap_or(0);
    let is_younger = |row: &NodeRow| row.report_age_ms.is_some() && row.uptime_s * 1000 < silent_ms;
    let is_twin = |member: &MemberStatus| {
        member.client_addr == lost.client_addr
            || given_name(member).is_some_and(|name| given_name(lost) == Some(name))
    };
    let is_new = |member: &MemberStatus| member.incarnation == 1 && row(member).is_some_and(is_younger);
    let empty = status.members.iter().filter(|member| member.weight == 0 || member.waiting);
    let usable = empty.filter(|member| member.state == "up" && !member.leaving);
    usable.filter(|it| it.waiting || is_twin(it) || is_new(it)).max_by_key(|member| is_twin(member))
}

/// Returns the number of members that take data, also those that are down.
fn data_nodes(status: &Status) -> usize {
    status.members.iter().filter(|member| member.weight > 0 && !member.waiting).count()
}

/// Returns the value of a member's setting `name`, if it has one.
fn given_name(member: &MemberStatus) -> Option<&str> {
    let name = member.name.split('@').next().unwrap_or_default();
    // A default name is an address.
    (!name.is_empty() && !name.contains(':')).then_some(name)
}

/// Returns `HOST:PORT` of a member's peer port, preferably one that other machines reach.
fn peer_address(member: &MemberStatus) -> Option<String> {
    peer_address_among(&member.peer_addrs)
}

/// Returns `HOST:PORT` of one of these multiaddrs, preferably one that other machines reach.
pub fn peer_address_among(multiaddrs: &[String]) -> Option<String> {
    let address = |multiaddr: &String| match multiaddr.split('/').collect::<Vec<_>>()[..] {
        ["", "ip6", host, "tcp", port, ..] => Some(format!("[{host}]:{port}")),
        ["", _, host, "tcp", port, ..] => Some(format!("{host}:{port}")),
        _ => None,
    };
    multiaddrs.iter().filter_map(address).min_by_key(|address| loopback(address).is_some())
}

fn loopback(address: &str) -> Option<SocketAddr> {
    address.parse().ok().filter(|address: &SocketAddr| address.ip().is_loopback())
}

/// Returns the flags that give a node the ports of a member on loopback, each after a blank.
fn port_flags(member: &MemberStatus) -> Option<String> {
    let clients: SocketAddr = loopback(&member.client_addr)?;
    let peers: SocketAddr = loopback(&peer_address(member)?)?;
    let http: SocketAddr = SocketAddr::new(clients.ip(), clients.port().saturating_add(HTTP_PORT_OFFSET));
    let [clients, peers, http]: [String; 3] =
        [clients, peers, http].map(|address| quoted(&address.to_string()));
    Some(format!(" --listen {clients} --peer-listen {peers} --http-listen {http}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns nodes with default settings on one machine. The first is asked.
    fn on_one_machine(count: u16) -> Status {
        let member = |at: u16| MemberStatus {
            id: format!("12D3KooWnode0{at}"),
            name: format!("127.0.0.1:79{at}0"),
            state: "up".into(),
            client_addr: format!("127.0.0.1:79{at}0"),
            peer_addrs: vec![format!("/ip4/127.0.0.1/tcp/79{at}1")],
            weight: 100,
            incarnation: 1,
            ..MemberStatus::default()
        };
        Status {
            node_id: member(0).id,
            members: (0..count).map(member).collect(),
            replication_factor: 2,
            lacks_secret: true,
            ..Status::default()
        }
    }

    fn commands(remedy: &str) -> Vec<String> {
        remedy.split('`').skip(1).step_by(2).map(str::to_owned).collect()
    }

    fn for_second(status: &mut Status, nodes: &Nodes) -> Vec<String> {
        status.members[1].state = "down".into();
        commands(&for_down_node(&status.members[1], status, nodes))
    }

    #[test]
    fn shell_words_are_quoted_where_they_must_be() {
        assert_eq!(quoted("/a/b-c_1.2:3"), "/a/b-c_1.2:3");
        assert_eq!(quoted("it's"), r#""it's""#);
        assert_eq!(quoted(""), "''");
    }

    #[test]
    fn lost_node_is_replaced_at_its_addresses_through_a_live_peer() {
        let steps = [
            "caskd --bootstrap 127.0.0.1:7901 --listen 127.0.0.1:7910 --peer-listen 127.0.0.1:7911 \
             --http-listen 127.0.0.1:7918 --weight 0 --data-dir caskade-data-after-node01",
            "caskctl plan replace node01 127.0.0.1:7910 --commit",
            "caskctl plan remove node01 --commit",
        ];
        assert_eq!(for_second(&mut on_one_machine(3), &Nodes::default()), steps);
        // A removal would leave each key with one copy.
        assert_eq!(for_second(&mut on_one_machine(2), &Nodes::default()), steps[..2]);
    }

    #[test]
    fn node_on_its_own_machine_passes_on_name_and_zone() {
        let mut status = Status { lacks_secret: false, ..on_one_machine(2) };
        status.members[0].peer_addrs.push("/ip6/fd00::1/tcp/7901".into());
        status.members[1].client_addr = "10.0.0.2:7900".into();
        status.members[1].name = "db2".into();
        status.members[1].zone = "b".into();
        let steps = [
            "caskd --bootstrap '[fd00::1]:7901' --weight 0 --name=db2 --zone=b --data-dir \
             caskade-data-after-node01",
            "caskctl plan replace node01 db2 --commit",
        ];
        assert_eq!(for_second(&mut status, &Nodes::default()), steps);
        assert!(for_down_node(&status.members[1], &status, &Nodes::default()).contains("cluster secret"));
    }

    #[test]
    fn node_that_was_started_after_the_loss_is_a_replacement_and_a_witness_is_none() {
        let mut status = on_one_machine(3);
        status.members[2].weight = 0;
        let mut first_step = |uptime_s, incarnation| {
            status.members[2].incarnation = incarnation;
            let row = |at: usize, age_ms| NodeRow {
                id: status.members[at].id.clone(),
                report_age_ms: Some(age_ms),
                uptime_s,
                ..NodeRow::default()
            };
            let nodes = Nodes { now_ms: 0, nodes: vec![row(1, 60_000), row(2, 100)] };
            for_second(&mut status, &nodes).remove(0)
        };
        assert_eq!(first_step(10, 1), "caskctl plan replace node01 127.0.0.1:7920 --commit");
        assert!(first_step(600, 1).starts_with("caskd ") && first_step(10, 2).starts_with("caskd "));
    }

    #[test]
    fn lost_witness_is_removed_before_a_new_one_starts() {
        let mut status = on_one_machine(3);
        status.members[1].weight = 0;
        let steps = for_second(&mut status, &Nodes::default());
        assert_eq!(steps[0], "caskctl plan remove node01 --commit");
        assert!(steps.len() == 2 && steps[1].contains("--weight 0"), "{steps:?}");
    }

    #[test]
    fn further_node_chooses_its_ports() {
        let steps = [
            "caskd --bootstrap 127.0.0.1:7901 --data-dir caskade-data-2",
            "caskctl plan replicas 1 --commit",
        ];
        assert_eq!(commands(&for_too_few_nodes(&on_one_machine(1)).unwrap()), steps);
        assert_eq!(for_too_few_nodes(&on_one_machine(2)), None);
    }

    #[test]
    fn founder_without_its_disk_is_told_to_join_a_live_peer() {
        let mut status = on_one_machine(3);
        status.members[0].state = "down".into();
        let steps = for_down_node(&status.members[0], &status, &Nodes::default());
        assert!(steps.contains("an empty data directory and --bootstrap 127.0.0.1:7911:"), "{steps}");
        assert!(steps.contains("add --listen 127.0.0.1:7900 --peer-listen 127.0.0.1:7901 "), "{steps}");
    }
}

//! Names of nodes for people (docs/design/cluster.md#names-of-nodes).
//!
//! A node has the name that its settings give it, or else `HOST:PORT` of its client port. Both follow from
//! its announcement, so every node knows the name of every member. A given name has no colon.
//!
//! Invariants: no two members are shown alike; those that share a name have the end of their id behind it. A
//! text that could mean several members is rejected. A name alone decides nothing.

use caskade_base::id::NodeId;

use super::{Announcement, ClusterState};

/// Separator of the version and the given name in [`Announcement::build`].
const NAME_MARK: &str = "+name.";

/// Returns [`Announcement::build`] for a version and a given name, which may be empty.
pub fn build_with_name(version: &str, name: &str) -> String {
    if name.is_empty() { version.to_owned() } else { format!("{version}{NAME_MARK}{name}") }
}

/// The parts of a name; they are compared without an allocation.
#[derive(PartialEq, Eq)]
enum Name<'a> {
    Given(&'a str),
    Place { host: &'a str, port: &'a str },
}

impl Announcement {
    /// Returns the version of the node's build.
    pub fn version(&self) -> &str {
        self.split_build().map_or(&self.build, |(version, _)| version)
    }

    /// Returns the name that the node's settings give it.
    pub fn given_name(&self) -> Option<&str> {
        self.split_build().map(|(_, name)| name)
    }

    /// Returns the version and the given name. It searches for a character, because a search for a text
    /// prepares a table first, and naming one node reads the names of all members.
    fn split_build(&self) -> Option<(&str, &str)> {
        self.build.match_indices('+').find_map(|(at, _)| {
            let (version, rest) = self.build.split_at(at);
            Some((version, rest.strip_prefix(NAME_MARK)?))
        })
    }

    /// Returns the node's name, which another node may have, too.
    pub fn name(&self) -> String {
        match self.name_parts() {
            None => self.node.short(),
            Some(Name::Given(name)) => name.to_owned(),
            Some(Name::Place { host, port }) if host.contains(':') => format!("[{host}]:{port}"),
            Some(Name::Place { host, port }) => format!("{host}:{port}"),
        }
    }

    fn name_parts(&self) -> Option<Name<'_>> {
        if let Some(name) = self.given_name() {
            return Some(Name::Given(name));
        }
        let (host, port) = self.client_addr.rsplit_once(':')?;
        let for_peers = self.peer_addrs.iter().filter_map(|addr| addr.split('/').nth(2));
        let mut hosts = [host.trim_matches(['[', ']'])].into_iter().chain(for_peers);
        // All addresses (no host) and loopback do not tell machines apart.
        let of_machine = hosts.clone().find(|host| !host.is_empty() && !is_loopback(host));
        let host = of_machine.or_else(|| hosts.find(|host| !host.is_empty()))?;
        Some(Name::Place { host: without_domain(host), port })
    }
}

fn is_loopback(host: &str) -> bool {
    host.starts_with("127.") || matches!(host, "::1" | "localhost")
}

/// Returns the first label of a host name; an IP address stays whole.
fn without_domain(host: &str) -> &str {
    let is_ip = host.contains(':') || host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    host.split_once('.').filter(|_| !is_ip).map_or(host, |(first, _)| first)
}

/// Returns `NAME@END_OF_ID`, which distinguishes nodes that share a name.
fn qualified(announcement: &Announcement) -> String {
    format!("{}@{}", announcement.name(), announcement.node.short())
}

impl ClusterState {
    /// Returns the name of a member; of any other node, the end of its id.
    pub fn name_of(&self, node: NodeId) -> String {
        self.member(node).map_or_else(|| node.short(), |member| self.name_among_members(&member.announcement))
    }

    /// Returns the name of a node that is a member or wants to become one.
    pub fn name_among_members(&self, announcement: &Announcement) -> String {
        let name = announcement.name_parts();
        let mut others = self.members.iter().filter(|(node, _)| **node != announcement.node);
        match name.is_some() && others.any(|(_, other)| other.announcement.name_parts() == name) {
            true => qualified(announcement),
            false => announcement.name(),
        }
    }

    /// Returns the name for a text that becomes a part of the state. Release 8164da6 writes the end of the id
    /// there, and all members must reach the same state.
    pub(super) fn stored_name_of(&self, node: NodeId) -> String {
        if self.uses_protocol_2() { self.name_of(node) } else { node.short() }
    }

    /// Puts a node's name in place of its id, in a text from code that has no committed state.
    pub fn with_name_of(&self, node: NodeId, text: &str) -> String {
        let name = self.name_of(node);
        let text = text.replace(&format!("node {}", node.short()), &format!("node {name}"));
        if self.member(node).is_some() { text.replace(&node.to_string(), &name) } else { text }
    }

    /// Returns the announcement of the member that an operator means: by its name, its id, or the end of its
    /// id.
    ///
    /// # Errors
    /// The text means no member, or several.
    pub fn find_member(&self, text: &str) -> Result<&Announcement, String> {
        let members = self.members.values().map(|member| &member.announcement);
        // A short name, also a mistyped or former one, may by chance be the end of another node's id.
        let has_names = members.clone().any(|member| member.given_name().is_some());
        let ends_id = |node: NodeId| {
            let bytes_min = if has_names { node.short().len() } else { 1 };
            text.len() >= bytes_min && node.to_string().ends_with(text)
        };
        let is_meant = |member: &&Announcement| {
            member.name() == text || qualified(member) == text || ends_id(member.node)
        };
        match members.filter(is_meant).collect::<Vec<_>>()[..] {
            [member] => Ok(member),
            [] => Err(format!(
                "no member is named '{text}', or has such an id; nothing was changed; `caskctl nodes` lists \
                 the members"
            )),
            [one, other, ..] => Err(format!(
                "'{text}' means several members; nothing was changed; name one, such as {} or {}",
                qualified(one),
                qualified(other)
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::operations::AdminOperation;
    use super::super::samples::{after, announcement, cluster_of, converged, node, without};
    use super::*;
    use crate::state::Change;

    fn named(number: u8, incarnation: u64, name: &str) -> Announcement {
        Announcement { build: build_with_name("0.1.0", name), ..announcement(number, incarnation) }
    }

    fn found(state: &ClusterState, text: &str) -> Result<NodeId, String> {
        state.find_member(text).map(|member| member.node)
    }

    #[test]
    fn default_name_has_a_host_that_tells_machines_apart() {
        for (client_addr, peer_addr, name) in [
            ("10.0.0.1:7900", "/ip4/10.9.9.9/tcp/7901", "10.0.0.1:7900"),
            ("127.0.0.1:7900", "/ip4/127.0.0.2/tcp/7901", "127.0.0.1:7900"),
            ("127.0.0.1:7900", "/ip4/10.0.0.2/tcp/7901", "10.0.0.2:7900"),
            (":7900", "/ip4/10.0.0.3/tcp/7901", "10.0.0.3:7900"),
            (":7900", "/ip4/127.0.0.1/tcp/7901", "127.0.0.1:7900"),
            (":7900", "/ip6/fd00::1/tcp/7901", "[fd00::1]:7900"),
            ("[::1]:7900", "/ip6/::1/tcp/7901", "[::1]:7900"),
            (":7900", "/dns/db1.example/tcp/7901", "db1:7900"),
            ("caskade-0.caskade.default.svc:7900", "", "caskade-0:7900"),
            ("", "", &node(1).short()),
        ] {
            let (client_addr, peer_addrs) = (client_addr.to_owned(), vec![peer_addr.to_owned()]);
            assert_eq!(Announcement { client_addr, peer_addrs, ..announcement(1, 1) }.name(), name);
        }
    }

    #[test]
    fn given_name_lasts_until_the_next_start_and_leaves_the_version_alone() {
        let state = without(&after(&cluster_of(3), [Change::Register(named(2, 2, "oak"))]), 2);
        assert_eq!((state.name_of(node(2)), found(&state, "oak")), ("oak".to_owned(), Ok(node(2))));
        assert_eq!(state.find_member("oak").unwrap().version(), "0.1.0");
        let state = after(&state, [Change::Register(named(2, 3, ""))]);
        assert_eq!(state.name_of(node(2)), "127.0.0.1:2");
        assert!(found(&state, "oak").unwrap_err().contains("no member is named 'oak'"));
    }

    #[test]
    fn text_that_could_mean_two_members_means_none() {
        let twins = after(&cluster_of(3), [1, 2].map(|number| Change::Register(named(number, 2, "oak"))));
        for id in [1, 2].map(node) {
            assert_eq!(twins.name_of(id), format!("oak@{}", id.short()));
            assert!(found(&twins, "oak").unwrap_err().contains(&twins.name_of(id)));
            for text in [twins.name_of(id), id.to_string(), id.short()] {
                assert_eq!(found(&twins, &text), Ok(id), "{text}");
            }
        }
        let like_an_id = after(&cluster_of(3), [Change::Register(named(1, 2, &node(2).short()))]);
        assert!(found(&like_an_id, &node(2).short()).unwrap_err().contains("several members"));
    }

    #[test]
    fn short_end_of_an_id_counts_only_where_no_node_has_a_given_name() {
        let (plain, end) = (cluster_of(3), node(2).short().split_off(2));
        assert_eq!(found(&plain, &end), Ok(node(2)));
        assert!(found(&plain, "").is_err());
        assert!(found(&after(&plain, [Change::Register(named(1, 2, "oak"))]), &end).is_err());
        assert_eq!(found(&after(&plain, [Change::Register(named(1, 2, &end))]), &end), Ok(node(1)));
    }

    #[test]
    fn cause_of_a_plan_has_names_from_version_2_on_also_that_of_a_removed_node() {
        let cause = |state: &ClusterState| state.plans.running.as_ref().unwrap().cause.clone();
        let join = || [Change::Register(Announcement { protocol: 2, ..named(4, 1, "oak") })];
        assert_eq!(cause(&after(&cluster_of(3), join())), format!("node {} joined", node(4).short()));
        let joined = after(&ClusterState { protocol_version: 2, ..cluster_of(3) }, join());
        assert_eq!(cause(&joined), "node oak joined");
        let operations = vec![AdminOperation::Remove { node: node(4), incarnation: 1, accept_loss: false }];
        let removed = after(&without(&converged(&joined), 4), [Change::Operate { operations, basis: None }]);
        assert_eq!(cause(&removed), "node oak was removed");
    }
}

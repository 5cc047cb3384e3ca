//! The message `+switch-master` of Sentinel, for each subscriber whose master has changed.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use caskade_base::channels::Topic;
use caskade_config::Source;

use super::context::Context;
use super::sentinel::{Described, database_of, listed_names};
use crate::node::masters::{Candidate, Candidates, Fitness, Roster};
use crate::resp::state::ServerState;

static SWITCH_MASTER: Bytes = Bytes::from_static(b"+switch-master");

/// Publishes the switch that a client has missed between its question for the master and its subscription.
/// Jedis asks first, and would keep the outdated answer.
pub(super) fn announce_missed(context: &mut Context<'_>) {
    let Some(subscriber) =
        context.client.subscriber.as_ref().filter(|_| context.client.named_master.is_some())
    else {
        return;
    };
    if !subscriber.topics().contains(&Topic::Channel(SWITCH_MASTER.clone())) {
        return;
    }
    let (Some(named), own) = (context.client.named_master.take(), context.client.id) else { return };
    let (name, old) = &*named;
    let cluster = Described::to(context).within_reach();
    let new = cluster.master(name).filter(|new| cluster.serves() && new.fitness > Fitness::Down);
    if let Some((old, new)) =
        old.get().zip(new).filter(|(old, new)| old.id != new.id || old.place != new.place)
    {
        let text_for = |id, by_pattern: bool| (id == own && !by_pattern).then(|| message(name, old, new));
        context.server.plane.channels().deliver_each(&SWITCH_MASTER, text_for);
    }
}

fn message(name: &[u8], old: &Candidate, new: &Candidate) -> Bytes {
    // Clients split at blanks, so an unknown host must not be empty.
    let old_host = Some(old.place.host()).filter(|host| !host.is_empty()).unwrap_or("0.0.0.0");
    let addresses = format!(" {old_host} {} {} {}", old.place.port, new.place.host(), new.place.port);
    [name, addresses.as_bytes()].concat().into()
}

/// Publishes the switches up to the present state, and returns its epoch; `None` if the node has no lease.
///
/// An answer to a client needs this too: otherwise a state that passes between two announcements would name a
/// master that no message ever revokes.
pub(super) fn announce_present(server: &ServerState) -> Option<u64> {
    // Without a lease the state may be stale, and a client follows the last message of any node.
    let epoch = server.node.leased_epoch()?;
    let mut announced = server.referrals.announced.0.lock();
    let present = server.node.roster();
    announced.iter().for_each(|before| announce(server, before, &present));
    *announced = Some(present);
    Some(epoch)
}

/// Publishes `+switch-master` to the subscribers on this node whose master differs between two states.
fn announce(server: &ServerState, before: &Roster, after: &Roster) {
    let settings = server.front_end.configured.borrow().node.clone();
    let channels = server.plane.channels();
    if !settings.sentinel && settings.sentinel_listen.is_none()
        || channels.receivers(false, &SWITCH_MASTER) == 0
    {
        return;
    }
    let change_at = |local| Change { before: before(local), after: after(local) };
    let change = change_at(None);
    if change.before.nodes == change.after.nodes && change.before.primaries == change.after.primaries {
        return;
    }
    let mut names = server.referrals.names();
    names.extend(listed_names(&settings.sentinel_master, &change.after));
    // A program that subscribes to `*` and does not use Sentinel expects only its own messages.
    let is_configured = settings.source("sentinel_master").is_some_and(|source| *source != Source::Default);
    // The addresses of nodes that listen on all of theirs depend on the one that the client has used.
    let mut changes = BTreeMap::new();
    let mut clients = BTreeMap::new();
    for client in server.clients.all() {
        let local = client.local_ip();
        changes.entry(local).or_insert_with(|| change_at(local));
        clients.insert(client.id, (client.peer.ip(), local));
    }
    for name in names {
        let database = database_of(&name, &settings.sentinel_master);
        channels.deliver_each(&SWITCH_MASTER, |id, by_pattern| {
            let (host, local) = clients.get(&id)?;
            if by_pattern && !is_configured && !server.referrals.has(*host) {
                return None;
            }
            let change = changes.get(local).filter(|_| !server.referrals.arrivals.is_stranded(*host))?;
            let (old, new) = change.switch(*host, database)?;
            server.referrals.note_host(*host, Some(new.id) != change.after.own);
            Some(message(&name, old, new))
        });
    }
}

/// The candidates of a client in two states.
struct Change {
    before: Candidates,
    after: Candidates,
}

impl Change {
    /// Returns the node that the clients on a host must leave, and their new master; `None` if they stay.
    fn switch(&self, host: IpAddr, database: u16) -> Option<(&Candidate, &Candidate)> {
        let new = self.after.master(host, database).filter(|new| new.fitness > Fitness::Down)?;
        let moved =
            self.before.master(host, database).filter(|old| old.id != new.id || old.place != new.place);
        // The client may have asked a node that named itself, and is gone now.
        let is_gone = |node: &&Candidate| {
            node.may_name_itself && node.fitness > Fitness::Down && !self.after.is_up(node.id)
        };
        Some((moved.or_else(|| self.before.nodes.iter().find(is_gone))?, new))
    }
}

#[cfg(test)]
mod tests {
    use caskade_base::id::NodeId;

    use super::*;
    use crate::node::ClientPlace;

    #[test]
    fn client_leaves_a_dead_node_that_may_have_named_itself() {
        let node = |number: u8, fitness, may_name_itself| Candidate {
            id: NodeId::from_bytes([number; 32]),
            place: ClientPlace { ip: format!("10.0.0.{number}"), hostname: None, port: 7900 },
            fitness,
            is_reachable: true,
            may_name_itself,
        };
        let own = node(1, Fitness::Healthy, false);
        let with = |other| Candidates {
            own: Some(own.id),
            nodes: vec![own.clone(), other],
            primaries: [(0, Some(own.id))].into(),
            ..Candidates::default()
        };
        let published = |may_name_itself| {
            let before = with(node(2, Fitness::Healthy, may_name_itself));
            let change = Change { before, after: with(node(2, Fitness::Down, may_name_itself)) };
            change.switch([10, 0, 1, 1].into(), 0).map(|(old, new)| message(b"jobs", old, new))
        };
        assert_eq!(published(false), None);
        assert_eq!(published(true), Some(Bytes::from("jobs 10.0.0.2 7900 10.0.0.1 7900")));
    }
}

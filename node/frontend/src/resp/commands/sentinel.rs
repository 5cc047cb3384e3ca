//! `SENTINEL`: the questions by which clients find a master.
//!
//! Every node is a sentinel, and all name the same master to a client. The name `NAME-3` asks for that of
//! database 3, where `NAME` is the setting `sentinel_master`; any other name means database 0. A node that is
//! cut off from the majority names no master. `failover` reaches the clients that do not ask again.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use caskade_base::id::NodeId;
use caskade_kv::parse_integer;
use futures::future::{join, join_all};
use tokio::time::timeout;

use super::arrivals::{self, PEERS_TIMEOUT};
use super::cluster::redis_id;
use super::command::run_subcommand;
use super::context::{Context, Handled, Reply, later};
use super::errors::unknown_command;
use super::other_nodes::ask_others;
use crate::node::masters::{Candidate, Candidates, Fitness};
use crate::resp::encoder::Encoder;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;
use crate::resp::state::ServerState;

pub(super) const NO_MEMBER: &str = "ERR this node is no member of a cluster; ask another node";
/// The name of StackExchange.Redis. It sends no write to a replica, and needs no replica to say that it is
/// one.
pub(super) const STACK_EXCHANGE: &str = "SE.Redis";
/// The spelling of the clients that keep asking for the replicas on one connection: Redisson, Lettuce and
/// redis-py. They check no role. Those that do so write it in lower case, or send REPLICAS.
const POLLED: &[u8] = b"SLAVES";

/// `SENTINEL subcommand ...`
pub(super) fn if_enabled(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if !context.server.front_end.configured.borrow().node.sentinel && !context.client.is_of_sentinel {
        return Err(unknown_command(args));
    }
    run_subcommand(context, args)
}

/// The cluster as this node describes it to one host.
pub(super) struct Described {
    server: Arc<ServerState>,
    host: IpAddr,
    local: Option<IpAddr>,
    pub(super) candidates: Candidates,
    pub(super) usual: String,
    /// The nodes to which a link of this node has just failed.
    disconnected: BTreeSet<NodeId>,
}

impl Described {
    /// Returns the cluster as far as addresses show which nodes the client can reach.
    pub(super) fn to(context: &Context<'_>) -> Self {
        Self::to_host(context.server, context.client.peer.ip(), context.client.local)
    }

    /// Returns the same for a host that has connected to the address `local`.
    pub(super) fn to_host(server: &Arc<ServerState>, host: IpAddr, local: Option<IpAddr>) -> Self {
        let usual = server.front_end.configured.borrow().node.sentinel_master.clone();
        let candidates = server.node.roster()(local);
        Self { server: Arc::clone(server), host, local, candidates, usual, disconnected: BTreeSet::new() }
    }

    /// Finds those of these nodes whose link is broken. A client may learn of a crash before this node does,
    /// so only a call shows it. As in Redis, a node that is merely silent counts as connected.
    async fn probing(mut self, nodes: Vec<NodeId>) -> Self {
        let front_ends = self.server.plane.front_ends();
        let if_broken = async |node: NodeId| {
            let answer = timeout(PEERS_TIMEOUT, front_ends.ask_node(node, vec!["sentinel-port".into()]));
            answer.await.is_ok_and(|answer| answer.is_none()).then_some(node)
        };
        let others = nodes.into_iter().filter(|node| Some(*node) != self.candidates.own);
        self.disconnected = join_all(others.map(if_broken)).await.into_iter().flatten().collect();
        self
    }

    /// Prepares the description of the masters of these names.
    async fn describing(self, names: Vec<Bytes>) -> Result<Self, Refusal> {
        let described = self.referring(names.clone()).await?;
        let masters = BTreeSet::from_iter(names.iter().filter_map(|name| Some(described.master(name)?.id)));
        Ok(described.probing(Vec::from_iter(masters)).await)
    }

    /// Returns the flags of a node that has this role. node-redis waits forever for a dead node without them.
    fn flags(&self, role: &str, node: &Candidate) -> String {
        if !self.serves() {
            format!("{role},s_down,o_down")
        } else if self.disconnected.contains(&node.id) {
            format!("{role},disconnected")
        } else {
            role.to_owned()
        }
    }

    /// Leaves only this node to a stranded host.
    pub(super) fn within_reach(mut self) -> Self {
        if self.server.referrals.arrivals.is_stranded(self.host) {
            self.candidates
                .nodes
                .iter_mut()
                .for_each(|node| node.is_reachable = Some(node.id) == self.candidates.own);
        }
        self
    }

    /// Prepares the referral to the masters of these names.
    async fn referring(mut self, names: Vec<Bytes>) -> Result<Self, Refusal> {
        let masters = names.iter().filter_map(|name| self.master(name)).map(|master| master.id);
        let others = masters.filter(|id| Some(*id) != self.candidates.own && self.serves()).collect();
        arrivals::check(&self.server.referrals.arrivals, self.server.plane.front_ends(), self.host, others)
            .await;
        super::switch::announce_present(&self.server);
        self.candidates = self.server.node.roster()(self.local);
        let described = self.within_reach();
        for master in names.iter().filter_map(|name| described.master(name)) {
            described.server.referrals.note_host(described.host, Some(master.id) != described.candidates.own);
        }
        Ok(described)
    }

    pub(super) fn serves(&self) -> bool {
        self.server.node.leased_epoch().is_some() || self.server.referrals.has_recent_lease()
    }

    pub(super) fn master(&self, name: &[u8]) -> Option<&Candidate> {
        self.candidates.master(self.host, database_of(name, &self.usual))
    }

    /// Returns whether a healthy node can replace the master of this name. For a database that is kept
    /// together, that node needs a complete copy.
    pub(super) fn has_successor(&self, name: &[u8]) -> bool {
        let database = if self.candidates.has_single_master { 0 } else { database_of(name, &self.usual) };
        let holders = self.candidates.holders.get(&database);
        let master = self.master(name).map(|master| master.id);
        let mut others = self.candidates.nodes.iter().filter(|it| it.is_reachable && Some(it.id) != master);
        others.any(|it| it.fitness == Fitness::Healthy && holders.is_none_or(|all| all.contains(&it.id)))
    }

    /// Returns whether a node is the host's master under any name.
    pub(super) fn is_any_master(&self, node: NodeId) -> bool {
        let names =
            self.server.referrals.names().into_iter().chain(listed_names(&self.usual, &self.candidates));
        names.filter_map(|name| self.master(&name)).any(|master| master.id == node)
    }

    /// Returns the healthy nodes besides the master. Prefers those that can report the role of a replica.
    pub(super) fn replicas(&self, name: &[u8]) -> Vec<&Candidate> {
        let master = self.master(name).map(|master| master.id);
        let others = self
            .candidates
            .nodes
            .iter()
            .filter(|it| it.is_reachable && it.fitness > Fitness::Departing && Some(it.id) != master);
        let plain = Vec::from_iter(others.clone().filter(|node| !self.is_any_master(node.id)));
        if plain.is_empty() { others.collect() } else { plain }
    }

    fn write_master(&self, name: &[u8], to: &mut Encoder<'_>) {
        match self.master(name) {
            Some(master) => describe(
                &self.candidates,
                master,
                (name, &self.flags("master", master)),
                &[("num-slaves", self.replicas(name).len().to_string())],
                to,
            ),
            None => to.null_array(),
        }
    }
}

/// `SENTINEL GET-MASTER-ADDR-BY-NAME name`
pub(super) fn address(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let name = args.bytes(2);
    context.client.has_asked_sentinel = true;
    context.server.referrals.note_name(&name);
    let named = Arc::clone(context.client.named_master.insert(Arc::new((name.clone(), OnceLock::new()))));
    later(context, Described::to(context).referring(vec![name.clone()]), move |cluster, to| {
        let Some(master) = cluster.master(&name).filter(|_| cluster.serves()) else { return to.null_array() };
        named.1.get_or_init(|| master.clone());
        to.array(2);
        to.bulk(master.place.host().as_bytes());
        to.bulk(master.place.port.to_string().as_bytes());
    })
}

/// `SENTINEL MASTER name`
pub(super) fn master(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let name = args.bytes(2);
    context.client.has_asked_sentinel = true;
    context.server.referrals.note_name(&name);
    let cluster = Described::to(context);
    cluster.master(&name).ok_or(NO_MEMBER)?;
    later(context, cluster.describing(vec![name.clone()]), move |cluster, to| cluster.write_master(&name, to))
}

/// `SENTINEL MASTERS`
pub(super) fn masters(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let cluster = Described::to(context);
    let mut names = listed_names(&cluster.usual, &cluster.candidates);
    // This library asks every server in its greeting, and does not follow the answer.
    let is_greeting = context.client.library.starts_with(STACK_EXCHANGE);
    let asked = names.clone();
    let described =
        async move { if is_greeting { Ok(cluster.within_reach()) } else { cluster.describing(asked).await } };
    later(context, described, move |cluster, to| {
        names.retain(|name| cluster.master(name).is_some());
        to.array(names.len());
        names.iter().for_each(|name| cluster.write_master(name, to));
    })
}

/// `SENTINEL REPLICAS name`
pub(super) fn replicas(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let name = args.bytes(2);
    let cluster = Described::to(context).within_reach();
    let is_polling = std::mem::replace(&mut context.client.has_asked_sentinel, true) && args.get(1) == POLLED;
    let may_check_role = !is_polling && !cluster.candidates.has_single_master;
    let listed = Vec::from_iter(cluster.replicas(&name).iter().map(|node| node.id));
    let announced = async move {
        let host = Bytes::from(cluster.host.to_string());
        cluster.server.referrals.note_host(cluster.host, true);
        let server = Arc::clone(&cluster.server);
        let announce = async {
            if may_check_role {
                server.referrals.note_reader(&host);
                // The client checks the role as soon as it has the reply.
                drop(timeout(PEERS_TIMEOUT, ask_others(&server, vec!["reader".into(), host])).await);
            }
        };
        Ok(join(cluster.probing(listed), announce).await.0)
    };
    later(context, announced, move |cluster, to| {
        let Some(master) = cluster.master(&name).filter(|_| cluster.serves()) else { return to.array(0) };
        let link = [
            ("master-link-down-time", "0".to_owned()),
            ("master-link-status", "ok".to_owned()),
            ("master-host", master.place.host().to_owned()),
            ("master-port", master.place.port.to_string()),
            ("slave-priority", "100".to_owned()),
        ];
        let replicas = cluster.replicas(&name);
        to.array(replicas.len());
        for node in replicas {
            let name = format!("{}:{}", node.place.host(), node.place.port);
            describe(&cluster.candidates, node, (name.as_bytes(), &cluster.flags("slave", node)), &link, to);
        }
    })
}

/// `SENTINEL SENTINELS name`. The port that is only a sentinel names the like ports of the others.
pub(super) fn sentinels(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let (Described { server, candidates, .. }, is_apart) =
        (Described::to(context), context.client.is_of_sentinel);
    let mut others = candidates.nodes.clone();
    others.retain(|node| node.fitness > Fitness::Down && Some(node.id) != candidates.own);
    let listed = async move {
        if !is_apart {
            return Ok(others);
        }
        let front_ends = server.plane.front_ends();
        let with_port = async |mut node: Candidate| {
            let asked = timeout(PEERS_TIMEOUT, front_ends.ask_node(node.id, vec!["sentinel-port".into()]));
            node.place.port = parse_integer(asked.await.ok()??.first()?)?.try_into().ok()?;
            Some(node)
        };
        Ok(join_all(others.into_iter().map(with_port)).await.into_iter().flatten().collect())
    };
    later(context, listed, move |others: Vec<Candidate>, to| {
        to.array(others.len());
        for node in &others {
            let more = [("num-slaves", "0".to_owned())];
            describe(&candidates, node, (redis_id(node.id).as_bytes(), "sentinel"), &more, to);
        }
    })
}

/// `SENTINEL CKQUORUM name`
pub(super) fn check_quorum(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let cluster = Described::to(context);
    if !cluster.serves() {
        return Err("NOQUORUM this node reaches no majority of the voters; see `caskctl doctor`".into());
    }
    let up = cluster.candidates.nodes.iter().filter(|node| node.fitness > Fitness::Down).count();
    context.to.status(&format!("OK {up} usable Sentinels. This node reaches a majority of the voters"));
    Ok(Reply::Written)
}

/// `SENTINEL MYID`
pub(super) fn own_id(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let own = Described::to(context).candidates.own.ok_or(NO_MEMBER)?;
    context.to.bulk(redis_id(own).as_bytes());
    Ok(Reply::Written)
}

/// Returns the usual name of the master, and the name of each database that is kept together.
pub(super) fn listed_names(usual: &str, candidates: &Candidates) -> Vec<Bytes> {
    let own_names = candidates.primaries.keys().map(|number| format!("{usual}-{number}"));
    std::iter::once(usual.to_owned()).chain(own_names).map(Bytes::from).collect()
}

/// Returns the number of the database that the name of a master stands for.
pub(super) fn database_of(name: &[u8], usual: &str) -> u16 {
    let number = str::from_utf8(name).ok().and_then(|name| name.strip_prefix(usual)?.strip_prefix('-'));
    number.and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Writes the fields of a node. The first of the `flags` is its role.
fn describe(
    cluster: &Candidates,
    node: &Candidate,
    (name, flags): (&[u8], &str),
    more: &[(&str, String)],
    to: &mut Encoder<'_>,
) {
    let fields = [
        ("ip", node.place.host().to_owned()),
        ("port", node.place.port.to_string()),
        ("runid", redis_id(node.id)),
        ("flags", flags.to_owned()),
        ("role-reported", flags.split(',').next().unwrap_or(flags).to_owned()),
        ("config-epoch", cluster.epoch.to_string()),
        ("num-other-sentinels", cluster.nodes.len().saturating_sub(1).to_string()),
        ("quorum", "1".to_owned()),
    ];
    to.map(1 + fields.len() + more.len());
    to.name("name");
    to.bulk(name);
    for (field, value) in fields.iter().chain(more) {
        to.name(field);
        to.bulk(value.as_bytes());
    }
}

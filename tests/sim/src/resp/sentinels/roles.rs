//! The models of the libraries that ask a node for its role.

use std::net::IpAddr;

use futures::future::{join, join_all};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{Client, POLL, Pool, RECONNECT, STRANGER, Scene};
use crate::resp::reply::lines;
use crate::resp::stage::demand;
use crate::resp::wire::Wire;

/// A host that connects to only one node.
const TUNNEL: [u8; 4] = [10, 9, 9, 8];

/// Returns whether the reply to INFO with this section has a line.
async fn reports(wire: &mut Wire, section: &str, line: &str) -> bool {
    let info = timeout(POLL, wire.ask(&format!("INFO {section}"))).await.ok().flatten();
    info.is_some_and(|info| info.texts().concat().lines().any(|it| it == line))
}

impl Scene {
    fn has_single_master(&self) -> bool {
        self.site.world.lock().settings.single_master
    }

    /// Returns the nodes that tell a host that they are a master.
    async fn masters_for(&self, host: IpAddr) -> Vec<usize> {
        let if_master = async |node| {
            reports(&mut self.connect(host, node)?, "replication", "role:master").await.then_some(node)
        };
        join_all((0..self.nodes).map(if_master)).await.into_iter().flatten().collect()
    }

    /// Checks that a single master is the only node with that role, and the master of all clients.
    pub(super) async fn check_roles(&self, masters: &[usize]) -> Result<(), String> {
        if !self.has_single_master() {
            return Ok(());
        }
        let found = self.masters_for(STRANGER.into()).await;
        demand(masters.iter().all(|master| found == [*master]), || {
            format!("the nodes {found:?} have the role of a master, and the sentinels name {masters:?}")
        })
    }

    /// Checks a host that reaches only a node that is not the single master. Its greetings must not mislead
    /// that node. Once the node names itself to the host, it must report the role of a master.
    pub(super) async fn check_tunnel(&self, master: usize) -> Result<(), String> {
        if !self.has_single_master() {
            return Ok(());
        }
        let node = (master + 1) % self.nodes;
        let client = Client::new(TUNNEL.into(), "mymaster", 0);
        let connect = || self.connect(client.host, node).ok_or("a node does not listen");
        for _ in 0..2 {
            let mut wire = connect()?;
            wire.ask("CLIENT SETINFO lib-name SE.Redis").await;
            wire.ask("SENTINEL MASTERS").await;
        }
        let first = self.ask(&client, node).await;
        demand(first == Some(master), || format!("after two greetings, node {node} names {first:?}"))?;
        let second = self.ask(&client, node).await;
        let is_master = reports(&mut connect()?, "replication", "role:master").await;
        demand(second == Some(node) && is_master, || {
            format!("node {node} names {second:?} through a tunnel, and is a master there: {is_master}")
        })
    }

    /// Asks all nodes for their roles each second, and moves to each one that is a master.
    pub(super) async fn scan_as_redisson(&self, client: &Client) {
        *client.replicated.lock() = self.has_single_master().then(Pool::default);
        while self.has_single_master() {
            for master in self.masters_for(client.host).await {
                client.replicated.lock().get_or_insert_default().adopt(master);
            }
            sleep(POLL).await;
        }
    }

    /// Follows as the library does with one master. It keeps a connection to each node, learns the role only
    /// in the greeting, and ignores a switch to a node that it knows.
    async fn greet_as_stack_exchange(&self, client: &Client) {
        let masters = Mutex::new(Vec::new());
        let keep = async |node| loop {
            if let Some(mut wire) = self.connect(client.host, node) {
                wire.ask("CLIENT SETINFO lib-name SE.Redis").await;
                wire.ask("SENTINEL MASTERS").await;
                let info = wire.ask("INFO replication").await;
                if info.is_some_and(|info| info.texts().concat().contains("role:master")) {
                    masters.lock().push(node);
                    client.stack_exchange.lock().adopt(node);
                }
                while wire.read().await.is_some() {}
                let mut masters = masters.lock();
                masters.retain(|master| *master != node);
                masters.last().into_iter().for_each(|master| client.stack_exchange.lock().adopt(*master));
            }
            sleep(POLL).await;
        };
        join_all((0..self.nodes).map(keep)).await;
    }

    /// Asks again after each message or return of a sentinel, and while it has no master that answers.
    pub(super) async fn follow_as_stack_exchange(&self, client: &Client) {
        if self.has_single_master() {
            return self.greet_as_stack_exchange(client).await;
        }
        let doubt = Notify::new();
        let listen = async |node| loop {
            if let Some(mut wire) = self.sentinel(client, node).await {
                wire.send(&lines("SUBSCRIBE +switch-master"));
                while wire.read().await.is_some() {
                    doubt.notify_one();
                }
            }
            sleep(RECONNECT).await;
        };
        let follow = async {
            loop {
                let Some(mut master) = self.verified_master(client).await else {
                    sleep(POLL).await;
                    continue;
                };
                client.stack_exchange.lock().adopt(master.node);
                while timeout(POLL, doubt.notified()).await.is_err()
                    && reports(&mut master, "replication", "role:master").await
                {}
            }
        };
        join(join_all((0..self.nodes).map(listen)), follow).await;
    }

    /// Connects to a sentinel that reports this mode.
    async fn sentinel(&self, client: &Client, node: usize) -> Option<Wire> {
        let mut wire = self.connect(client.host, node)?;
        wire.socket.lead_to_sentinel();
        reports(&mut wire, "server", "redis_mode:sentinel").await.then_some(wire)
    }

    /// Connects to the master of the first sentinel that names one. The library asks for the replicas, too.
    async fn verified_master(&self, client: &Client) -> Option<Wire> {
        for node in 0..self.nodes {
            let Some(mut sentinel) = self.sentinel(client, node).await else { continue };
            let Some(master) = client.ask(&mut sentinel).await else { continue };
            timeout(POLL, sentinel.ask(&format!("SENTINEL REPLICAS {}", client.name))).await.ok()?;
            let mut wire = self.connect(client.host, master)?;
            timeout(POLL, wire.ask("CLIENT SETINFO lib-name SE.Redis")).await.ok()?;
            return reports(&mut wire, "replication", "role:master").await.then_some(wire);
        }
        None
    }
}
